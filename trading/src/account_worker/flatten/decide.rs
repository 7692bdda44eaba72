//! PURE: decides whether a flatten job closes a position, waits, or leaves it open.

use crate::{
    broker::Position,
    order::{Order, OrderState},
};

/// Time for which the broker's positions may lag behind its fills.
const POSITION_LAG_MS: u64 = 10_000;
/// Maximum attempts at a closing order that the broker rejects. Shares are released only shortly
/// after a cancel.
const MAX_CLOSE_ATTEMPTS: u32 = 4;

/// Next step for one position.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum CloseDecision {
    /// Send the closing order with this attempt number.
    Close(u32),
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

/// Decides the next step for a position that has no other open orders. `orders` holds all orders
/// for its symbol.
pub(super) fn decide(
    position: &Position,
    orders: &[Order],
    prefix: &str,
    now: u64,
) -> CloseDecision {
    let (symbol, quantity) = (&position.symbol, position.quantity.normalize());
    let order_for = |attempt: u32| {
        let id = closing_order_id(prefix, symbol, attempt);
        orders.iter().find(move |order| order.id == id)
    };
    let is_new =
        |order: &&Order| !order.filled.is_zero() && now < order.updated_at + POSITION_LAG_MS;
    if let Some(order) = orders.iter().find(is_new) {
        return CloseDecision::Wait(format!(
            "waiting for the position to include the fills of {} in {symbol}",
            order.id
        ));
    }
    let attempt = (1..=MAX_CLOSE_ATTEMPTS)
        .take_while(|attempt| order_for(*attempt).is_some())
        .last();
    let Some((attempt, last)) = attempt.and_then(|attempt| Some((attempt, order_for(attempt)?)))
    else {
        return CloseDecision::Close(1);
    };
    let reason = last.reason.as_deref().unwrap_or_default();
    match last.state {
        state if !state.is_final() => {
            CloseDecision::Wait(format!("order {} is not filled yet", last.id))
        }
        // Retry only after a definite rejection.
        OrderState::Rejected if last.filled.is_zero() && attempt < MAX_CLOSE_ATTEMPTS => {
            CloseDecision::Close(attempt + 1)
        }
        OrderState::Filled => {
            CloseDecision::KeepOpen(format!("{quantity} {symbol} are still held"))
        }
        _ => CloseDecision::KeepOpen(format!("{quantity} {symbol} are still held: {reason}")),
    }
}

#[cfg(test)]
mod tests {
    use rust_decimal::Decimal;

    use super::*;
    use crate::{
        order::{BrokerStatus, OrderEvent, OrderReport, OrderRequest},
        order_types::{OrderType, Side},
    };

    const PREFIX: &str = "exit-1-";

    fn held(quantity: i64) -> Position {
        Position {
            symbol: "AAPL".into(),
            quantity: quantity.into(),
            price: Decimal::ONE,
            value: quantity.into(),
            ..Position::default()
        }
    }

    /// Builds an order for ten shares that was sent at time 0, with `event` applied at time 1.
    fn order(id: &str, event: Option<OrderEvent>) -> Order {
        let request = OrderRequest::new("AAPL", Side::Sell, OrderType::Market, 10);
        let mut order = Order::new(id, request, 0);
        order.apply(&OrderEvent::Sending, 0);
        if let Some(event) = event {
            order.apply(&event, 1);
        }
        order
    }

    fn filled(quantity: i64) -> Option<OrderEvent> {
        Some(OrderEvent::Reported(OrderReport {
            id: "1".into(),
            status: match quantity {
                10 => BrokerStatus::Filled,
                _ => BrokerStatus::Canceled,
            },
            filled: quantity.into(),
            cost: quantity.into(),
            ..OrderReport::default()
        }))
    }

    fn decide_with(orders: &[Order], now: u64) -> CloseDecision {
        decide(&held(10), orders, PREFIX, now)
    }

    #[test]
    fn position_is_closed_at_most_once() {
        assert_eq!(decide_with(&[], 0), CloseDecision::Close(1));
        let close = |event| [order("exit-1-AAPL", event)];
        assert!(matches!(
            decide_with(&close(None), 60_000),
            CloseDecision::Wait(_)
        ));
        // The broker's positions lag behind.
        assert!(matches!(
            decide_with(&close(filled(10)), POSITION_LAG_MS),
            CloseDecision::Wait(_)
        ));
        assert!(matches!(
            decide_with(&close(filled(10)), POSITION_LAG_MS + 1),
            CloseDecision::KeepOpen(_)
        ));
        // The order might still exist at the broker.
        assert!(matches!(
            decide_with(&close(Some(OrderEvent::NotPlaced)), POSITION_LAG_MS + 1),
            CloseDecision::KeepOpen(_)
        ));
    }

    #[test]
    fn only_rejected_close_orders_are_retried() {
        let rejected = || Some(OrderEvent::Rejected("no shares are free".into()));
        let mut orders = vec![order("exit-1-AAPL", rejected())];
        assert_eq!(decide_with(&orders, 2), CloseDecision::Close(2));
        for attempt in 2..=MAX_CLOSE_ATTEMPTS {
            orders.push(order(&format!("exit-1-AAPL-{attempt}"), rejected()));
        }
        let left = "10 AAPL are still held: no shares are free";
        assert_eq!(
            decide_with(&orders, 2),
            CloseDecision::KeepOpen(left.into())
        );
    }

    #[test]
    fn waits_for_recent_fills_to_reach_positions() {
        let others = [order("mine", filled(4))];
        assert!(matches!(
            decide_with(&others, POSITION_LAG_MS),
            CloseDecision::Wait(_)
        ));
        assert_eq!(
            decide_with(&others, POSITION_LAG_MS + 1),
            CloseDecision::Close(1)
        );
    }
}
