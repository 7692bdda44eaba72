//! PURE: fees that brokers charge, and the trades that they are for.

use std::collections::HashMap;

use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};

use crate::ledger::{Ledger, Trade};

/// What a broker tells of a trade has happened before the trade was heard of, but for so long: clocks differ. In ms.
const AHEAD: u64 = 3_600_000;
/// What is charged for a day is there so long after its trades, in ms: Alpaca books it in the evening or on the next day.
const BOOKED: u64 = 2 * 24 * 3_600_000;

/// Something that a broker charges, as it tells it.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct Charge {
    /// The broker's name for it: what is said later under the same name counts.
    pub(crate) id: String,
    /// When the shares were traded, or noon of the day that it is for, in ms since 1970.
    pub(crate) at: u64,
    /// What the account has paid; below 0, if it was paid. None, while the broker does not say it.
    pub(crate) fee: Option<Decimal>,
    #[serde(rename = "for")]
    pub(crate) reason: Reason,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Reason {
    /// Shares of one order that changed hands at once.
    Shares {
        /// The broker's name for the order.
        order: Option<String>,
        /// The name that its maker has given it.
        name: Option<String>,
        quantity: Decimal,
    },
    /// No trade by itself, but a day of trades, say.
    Account {
        /// As the broker calls it.
        kind: String,
        symbol: Option<String>,
    },
}

/// What is known of the fees of an account.
#[derive(Clone, Debug, Default)]
pub(crate) struct KnownFees {
    pub(crate) charges: Vec<Charge>,
    /// When the broker was asked last, if it charges days and not trades.
    pub(crate) by_day: Option<u64>,
}

/// What a trade has cost beside its price.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Fee {
    /// Nobody knows it, or not yet.
    #[default]
    Unknown,
    Told(Decimal),
    /// It is in what was charged for the day.
    InDay,
}

impl Fee {
    /// What is to be counted for the trade itself.
    pub(crate) fn own(self) -> Option<Decimal> {
        match self {
            Self::Unknown => None,
            Self::Told(fee) => Some(fee),
            Self::InDay => Some(Decimal::ZERO),
        }
    }
}

/// A part of an order that was traded at once.
struct Part<'a> {
    at: u64,
    id: &'a str,
    quantity: Decimal,
    fee: Option<Decimal>,
}

/// Gives each trade its fee.
///
/// Brokers tell parts of an order, and trades may be several of these, or a piece of one: both lie one behind the other
/// from 0 to what is filled. A fee that is for several trades is divided by their shares.
pub(crate) fn assign(ledger: &mut Ledger, known: &KnownFees) {
    if let Some(asked) = known.by_day {
        for trade in &mut ledger.trades {
            trade.fee = match trade.at + BOOKED <= asked {
                true => Fee::InDay,
                false => Fee::Unknown,
            };
        }
        return;
    }
    // By whether an order was made elsewhere, and its name in the ledger.
    let mut parts: HashMap<(bool, &str), Vec<Part<'_>>> = HashMap::new();
    for charge in &known.charges {
        let Reason::Shares {
            order,
            name,
            quantity,
        } = &charge.reason
        else {
            continue;
        };
        let part = || Part {
            at: charge.at,
            id: &charge.id,
            quantity: *quantity,
            fee: charge.fee,
        };
        let theirs = order.as_deref();
        let known = theirs.and_then(|order| ledger.orders.get(order));
        // An order in the place of another has its name, a slash and a number.
        let name = name.as_deref().and_then(|name| name.split('/').next());
        if let Some(ours) = known.map(String::as_str).or(name) {
            parts.entry((false, ours)).or_default().push(part());
        }
        // Other programs give names, too.
        if let Some(theirs) = theirs.filter(|_| known.is_none()) {
            parts.entry((true, theirs)).or_default().push(part());
        }
    }
    for its in parts.values_mut() {
        its.sort_by_key(|part| (part.at, part.id));
    }
    for trade in &mut ledger.trades {
        let fee = parts.get(&(trade.elsewhere, &*trade.order));
        let fee = fee.and_then(|its| self::fee(trade, its));
        trade.fee = fee.map_or(Fee::Unknown, Fee::Told);
    }
}

/// The fee of a trade; none, if the broker has not told it for all of its shares.
fn fee(trade: &Trade, parts: &[Part<'_>]) -> Option<Decimal> {
    let (begin, end) = (trade.filled - trade.quantity, trade.filled);
    let (mut from, mut told, mut sum) = (Decimal::ZERO, Decimal::ZERO, Decimal::ZERO);
    for part in parts {
        let to = from + part.quantity;
        let common = to.min(end) - from.max(begin);
        if common > Decimal::ZERO {
            // What was traded later belongs to a later trade: an earlier part was never told.
            let fee = part.fee.filter(|_| part.at <= trade.at + AHEAD)?;
            told += common;
            sum += match common == part.quantity {
                true => fee,
                false => fee * common / part.quantity,
            };
        }
        from = to;
    }
    (told == trade.quantity).then(|| sum.round_dp(6).normalize())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ledger, order_types::Side};

    fn trade(at: u64, order: &str, quantity: i64, filled: i64) -> Trade {
        Trade {
            order: order.into(),
            filled: filled.into(),
            ..ledger::tests::trade(at, Side::Buy, quantity, 100)
        }
    }

    fn part(at: u64, order: &str, quantity: i64, cents: Option<i64>) -> Charge {
        Charge {
            id: format!("{order} {at}"),
            at,
            fee: cents.map(|cents| Decimal::new(cents, 2)),
            reason: Reason::Shares {
                order: Some(order.into()),
                name: None,
                quantity: quantity.into(),
            },
        }
    }

    fn cents(trades: Vec<Trade>, charges: Vec<Charge>) -> Vec<Option<Decimal>> {
        let orders = [("17", "one"), ("18", "one")];
        let orders = orders.map(|(theirs, ours)| (theirs.to_owned(), ours.to_owned()));
        let mut ledger = Ledger {
            trades,
            orders: orders.into(),
        };
        let by_day = None;
        assign(&mut ledger, &KnownFees { charges, by_day });
        let fees = ledger.trades.iter().map(|trade| trade.fee.own());
        fees.map(|fee| fee.map(|fee| fee * Decimal::ONE_HUNDRED))
            .collect()
    }

    fn known<const N: usize>(cents: [i64; N]) -> [Option<Decimal>; N] {
        cents.map(|cents| Some(cents.into()))
    }

    #[test]
    fn trades_have_the_fees_of_their_parts() {
        // The second trade is two parts, of which one was filled after the order was replaced.
        let trades = || vec![trade(10, "one", 3, 3), trade(30, "one", 5, 8)];
        let mut parts = vec![
            part(29, "18", 4, Some(20)),
            part(9, "17", 3, Some(100)),
            part(20, "17", 1, Some(0)),
        ];
        assert_eq!(cents(trades(), parts.clone()), known([100, 20]));
        // One part for both: each share has cost the same.
        let whole = vec![part(9, "17", 8, Some(80))];
        assert_eq!(cents(trades(), whole), known([30, 50]));
        // It is not said yet for one share.
        parts[2].fee = None;
        assert_eq!(cents(trades(), parts.clone()), [known([100])[0], None]);
        parts.remove(2);
        assert_eq!(cents(trades(), parts), [known([100])[0], None]);
    }

    #[test]
    fn a_part_that_was_never_told_is_no_other_trades() {
        let week = 7 * 24 * 3_600_000;
        let trades = vec![trade(10, "one", 3, 3), trade(week, "one", 3, 6)];
        let parts = vec![part(week, "17", 3, Some(100))];
        assert_eq!(cents(trades, parts), [None, None]);
    }

    #[test]
    fn orders_are_known_by_either_name() {
        let mut named = part(1, "99", 2, Some(7));
        let Reason::Shares { name, .. } = &mut named.reason else {
            unreachable!("it is a part");
        };
        *name = Some("two/3".into());
        // Of an order that was made elsewhere, the broker's own name is known; it had filled one before anybody looked.
        let mut trades = vec![
            trade(5, "two", 2, 2),
            trade(5, "99", 1, 2),
            trade(5, "98", 1, 1),
        ];
        trades[1].elsewhere = true;
        trades[2].elsewhere = true;
        let fees = cents(trades, vec![named]);
        assert_eq!(fees[0], known([7])[0]);
        assert_eq!(fees[1], Some(Decimal::new(35, 1)));
        assert_eq!(fees[2], None);
    }

    #[test]
    fn what_is_charged_for_a_day_is_there_two_days_later() {
        let fees = |asked| {
            let trades = vec![trade(5, "one", 1, 1)];
            let orders = HashMap::new();
            let mut ledger = Ledger { trades, orders };
            let known = KnownFees {
                by_day: Some(asked),
                ..KnownFees::default()
            };
            assign(&mut ledger, &known);
            ledger.trades[0].fee
        };
        assert_eq!([fees(BOOKED), fees(5 + BOOKED)], [Fee::Unknown, Fee::InDay]);
    }
}

#[cfg(test)]
mod golden {
    use tidings_bounds::golden::Samples;

    use super::*;

    #[test]
    fn stored_format_is_unchanged() {
        Samples::load("trader", "fee")
            .assert_round_trip::<Charge>()
            .assert_covers::<Reason>();
    }
}
