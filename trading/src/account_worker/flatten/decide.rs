//! PURE: when a position is closed, and when it is left as it is.

use crate::{
    broker::Position,
    order::{Order, State},
};

/// The broker's positions may be so far behind its fills, in ms.
const LAG: u64 = 10_000;
/// An order that the broker has rejected is sent so often in all: shares are free a moment after a cancel.
const TRIES: u32 = 4;

/// What is to be done about a position.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Act {
    /// Sends the order of this number.
    Close(u32),
    Wait(String),
    /// It stays.
    Leave(String),
}

/// The id of an order that closes a position.
pub(super) fn name(prefix: &str, symbol: &str, number: u32) -> String {
    match number {
        1 => format!("{prefix}{symbol}"),
        number => format!("{prefix}{symbol}-{number}"),
    }
}

/// Decides about a position in whose symbol nothing else is open; `orders` are all of that symbol.
pub(super) fn decide(held: &Position, orders: &[Order], prefix: &str, now: u64) -> Act {
    let (symbol, quantity) = (&held.symbol, held.quantity.normalize());
    let its = |number: u32| {
        let id = name(prefix, symbol, number);
        orders.iter().find(move |order| order.id == id)
    };
    let is_new = |order: &&Order| !order.filled.is_zero() && now < order.updated + LAG;
    if let Some(order) = orders.iter().find(is_new) {
        return Act::Wait(format!(
            "whether the broker counts the fills of {} in {symbol}",
            order.id
        ));
    }
    let number = (1..=TRIES)
        .take_while(|number| its(*number).is_some())
        .last();
    let Some((number, last)) = number.and_then(|number| Some((number, its(number)?))) else {
        return Act::Close(1);
    };
    let why = last.reason.as_deref().unwrap_or_default();
    match last.state {
        state if !state.is_final() => Act::Wait(format!("order {} is not filled yet", last.id)),
        // The broker's word that nothing was done.
        State::Rejected if last.filled.is_zero() && number < TRIES => Act::Close(number + 1),
        State::Filled => Act::Leave(format!("{quantity} {symbol} are still held")),
        _ => Act::Leave(format!("{quantity} {symbol} are still held: {why}")),
    }
}

#[cfg(test)]
mod tests {
    use rust_decimal::Decimal;

    use super::*;
    use crate::{
        order::{Event, Standing, View, Wish},
        order_types::{Kind, Side},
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
    fn order(id: &str, said: Option<Event>) -> Order {
        let wish = Wish::new("AAPL", Side::Sell, Kind::Market, 10);
        let mut order = Order::new(id, wish, 0);
        order.apply(&Event::Sending, 0);
        if let Some(said) = said {
            order.apply(&said, 1);
        }
        order
    }

    fn filled(quantity: i64) -> Option<Event> {
        Some(Event::Seen(View {
            id: "1".into(),
            standing: match quantity {
                10 => Standing::Filled,
                _ => Standing::Canceled,
            },
            filled: quantity.into(),
            cost: quantity.into(),
            ..View::default()
        }))
    }

    fn after(orders: &[Order], now: u64) -> Act {
        decide(&held(10), orders, PREFIX, now)
    }

    #[test]
    fn a_position_is_closed_once_whatever_the_broker_says_of_it_later() {
        assert_eq!(after(&[], 0), Act::Close(1));
        let close = |said| [order("exit-1-AAPL", said)];
        assert!(matches!(after(&close(None), 60_000), Act::Wait(_)));
        // Its positions are behind.
        assert!(matches!(after(&close(filled(10)), LAG), Act::Wait(_)));
        assert!(matches!(after(&close(filled(10)), LAG + 1), Act::Leave(_)));
        // Nobody knows whether it is there.
        assert!(matches!(
            after(&close(Some(Event::NotPlaced)), LAG + 1),
            Act::Leave(_)
        ));
    }

    #[test]
    fn only_what_the_broker_has_rejected_is_sent_again() {
        let rejected = || Some(Event::Rejected("no shares are free".into()));
        let mut orders = vec![order("exit-1-AAPL", rejected())];
        assert_eq!(after(&orders, 2), Act::Close(2));
        for number in 2..=TRIES {
            orders.push(order(&format!("exit-1-AAPL-{number}"), rejected()));
        }
        let left = "10 AAPL are still held: no shares are free";
        assert_eq!(after(&orders, 2), Act::Leave(left.into()));
    }

    #[test]
    fn what_was_filled_a_moment_ago_is_no_position_yet() {
        let others = [order("mine", filled(4))];
        assert!(matches!(after(&others, LAG), Act::Wait(_)));
        assert_eq!(after(&others, LAG + 1), Act::Close(1));
    }
}
