//! PURE: decides whether a flatten job closes a position, waits, or leaves it open.

use crate::{
    broker::Position,
    order::{Order, OrderState},
};

/// Time for which the broker's positions may lag behind its fills.
const MAX_POSITION_UPDATE_LAG_MS: u64 = 10_000;
/// Maximum attempts at a closing order that the broker rejects. Shares are released only shortly
/// after a cancel.
const MAX_CLOSE_ATTEMPTS: u32 = 4;

/// Next step of a flatten job for one position.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum PositionCloseDecision {
    /// Send the closing order with this attempt number.
    SendClosingOrder(u32),
    Wait(String),
    /// Give up on the position, for this reason.
    KeepOpen(String),
}

/// Returns the deterministic id of a closing order.
pub(super) fn closing_order_id(prefix: &str, symbol: &str, attempt: u32) -> String {
    match attempt {
        1 => format!("{prefix}{symbol}"),
        attempt => format!("{prefix}{symbol}-{attempt}"),
    }
}

/// Returns whether the broker's positions may not include an order's fills yet.
pub(super) fn has_recent_fill(order: &Order, now: u64) -> bool {
    !order.filled_quantity.is_zero() && now < order.updated_at + MAX_POSITION_UPDATE_LAG_MS
}

/// Decides the next step for a position that has no other open orders. `orders` holds all orders
/// for its symbol.
pub(super) fn decide_position_close(
    position: &Position,
    orders: &[Order],
    prefix: &str,
    now: u64,
) -> PositionCloseDecision {
    let (symbol, quantity) = (&position.symbol, position.quantity.normalize());
    let order_for = |attempt: u32| {
        let id = closing_order_id(prefix, symbol, attempt);
        orders.iter().find(move |order| order.id == id)
    };
    if let Some(order) = orders.iter().find(|it| has_recent_fill(it, now)) {
        return PositionCloseDecision::Wait(format!(
            "waiting for the position to include the fills of {} in {symbol}",
            order.id
        ));
    }
    let attempt = (1..=MAX_CLOSE_ATTEMPTS)
        .take_while(|attempt| order_for(*attempt).is_some())
        .last();
    let Some((attempt, last)) = attempt.and_then(|attempt| Some((attempt, order_for(attempt)?)))
    else {
        return PositionCloseDecision::SendClosingOrder(1);
    };
    let reason = last.failure_reason.as_deref().unwrap_or_default();
    match last.state {
        state if !state.is_final() => {
            PositionCloseDecision::Wait(format!("order {} is not filled yet", last.id))
        }
        // Retry only after a definite rejection.
        OrderState::RejectedByBroker
            if last.filled_quantity.is_zero() && attempt < MAX_CLOSE_ATTEMPTS =>
        {
            PositionCloseDecision::SendClosingOrder(attempt + 1)
        }
        OrderState::Filled => {
            PositionCloseDecision::KeepOpen(format!("{quantity} {symbol} are still held"))
        }
        _ => {
            PositionCloseDecision::KeepOpen(format!("{quantity} {symbol} are still held: {reason}"))
        }
    }
}

#[cfg(test)]
mod tests {

    use tidings_trading_common::order_types::{OrderType, Side};

    use super::*;
    use crate::order::{BrokerOrderStatus, OrderEvent, OrderReport, OrderRequest};

    const ORDER_ID_PREFIX: &str = "exit-1-";

    fn build_position(quantity: i64) -> Position {
        Position {
            symbol: "AAPL".into(),
            quantity: quantity.into(),
            ..Position::default()
        }
    }

    /// Builds an order for ten shares that was sent at time 0, with `event` applied at time 1.
    fn build_sent_order(id: &str, event: Option<OrderEvent>) -> Order {
        let request = OrderRequest::new("AAPL", Side::Sell, OrderType::Market, 10);
        let mut order = Order::new(id, request, 0);
        order.apply_event(&OrderEvent::AboutToSend, 0);
        if let Some(event) = event {
            order.apply_event(&event, 1);
        }
        order
    }

    fn build_fill_event(quantity: i64) -> Option<OrderEvent> {
        Some(OrderEvent::ReportedByBroker(OrderReport {
            id: "1".into(),
            status: match quantity {
                10 => BrokerOrderStatus::Filled,
                _ => BrokerOrderStatus::Canceled,
            },
            filled_quantity: quantity.into(),
            filled_cost: quantity.into(),
            ..OrderReport::default()
        }))
    }

    fn decide_close_of_ten_shares(orders: &[Order], now: u64) -> PositionCloseDecision {
        decide_position_close(&build_position(10), orders, ORDER_ID_PREFIX, now)
    }

    #[test]
    fn position_is_closed_at_most_once() {
        assert_eq!(
            decide_close_of_ten_shares(&[], 0),
            PositionCloseDecision::SendClosingOrder(1)
        );
        let close = |event| [build_sent_order("exit-1-AAPL", event)];
        assert!(matches!(
            decide_close_of_ten_shares(&close(None), 60_000),
            PositionCloseDecision::Wait(_)
        ));
        // The broker's positions lag behind.
        assert!(matches!(
            decide_close_of_ten_shares(&close(build_fill_event(10)), MAX_POSITION_UPDATE_LAG_MS),
            PositionCloseDecision::Wait(_)
        ));
        assert!(matches!(
            decide_close_of_ten_shares(
                &close(build_fill_event(10)),
                MAX_POSITION_UPDATE_LAG_MS + 1
            ),
            PositionCloseDecision::KeepOpen(_)
        ));
        // The order might still exist at the broker.
        assert!(matches!(
            decide_close_of_ten_shares(
                &close(Some(OrderEvent::NotPlaced)),
                MAX_POSITION_UPDATE_LAG_MS + 1
            ),
            PositionCloseDecision::KeepOpen(_)
        ));
    }

    #[test]
    fn only_rejected_close_orders_are_retried() {
        let rejected = || Some(OrderEvent::RejectedByBroker("no shares are free".into()));
        let mut orders = vec![build_sent_order("exit-1-AAPL", rejected())];
        assert_eq!(
            decide_close_of_ten_shares(&orders, 2),
            PositionCloseDecision::SendClosingOrder(2)
        );
        for attempt in 2..=MAX_CLOSE_ATTEMPTS {
            orders.push(build_sent_order(
                &format!("exit-1-AAPL-{attempt}"),
                rejected(),
            ));
        }
        let left = "10 AAPL are still held: no shares are free";
        assert_eq!(
            decide_close_of_ten_shares(&orders, 2),
            PositionCloseDecision::KeepOpen(left.into())
        );
    }

    #[test]
    fn waits_for_recent_fills_to_reach_positions() {
        let others = [build_sent_order("mine", build_fill_event(4))];
        assert!(matches!(
            decide_close_of_ten_shares(&others, MAX_POSITION_UPDATE_LAG_MS),
            PositionCloseDecision::Wait(_)
        ));
        assert_eq!(
            decide_close_of_ten_shares(&others, MAX_POSITION_UPDATE_LAG_MS + 1),
            PositionCloseDecision::SendClosingOrder(1)
        );
    }
}
