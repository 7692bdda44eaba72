//! PURE: when a position is closed, and when it is left as it is.

use crate::{
    broker::Position,
    order::{Order, OrderState},
};

/// The broker's positions may be so far behind its fills, in ms.
const POSITION_LAG_MS: u64 = 10_000;
/// An order that the broker has rejected is sent so often in all: shares are free a moment after a cancel.
const MAX_CLOSE_ATTEMPTS: u32 = 4;

/// What is to be done about a position.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum CloseDecision {
    /// Sends the order of this number.
    Close(u32),
    Wait(String),
    /// It stays.
    KeepOpen(String),
}

/// The id of an order that closes a position.
pub(super) fn closing_order_id(prefix: &str, symbol: &str, attempt: u32) -> String {
    match attempt {
        1 => format!("{prefix}{symbol}"),
        attempt => format!("{prefix}{symbol}-{attempt}"),
    }
}

/// Decides about a position in whose symbol nothing else is open; `orders` are all of that symbol.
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
            "whether the broker counts the fills of {} in {symbol}",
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
        // The broker's word that nothing was done.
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

    /// An order for ten shares that was sent at 0, and what the broker said of it at 1.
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
        // Its positions are behind.
        assert!(matches!(
            decide_with(&close(filled(10)), POSITION_LAG_MS),
            CloseDecision::Wait(_)
        ));
        assert!(matches!(
            decide_with(&close(filled(10)), POSITION_LAG_MS + 1),
            CloseDecision::KeepOpen(_)
        ));
        // Nobody knows whether it is there.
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
