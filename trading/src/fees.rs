//! PURE: fees that brokers charge, and the trades that they are for.

use std::collections::HashMap;

use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};

use crate::ledger::{Ledger, Trade};

/// What a broker tells of a trade has happened before the trade was heard of, but for so long: clocks differ. In ms.
const MAX_CLOCK_SKEW_MS: u64 = 3_600_000;
/// What is charged for a day is there so long after its trades, in ms: Alpaca books it in the evening or on the next day.
const DAILY_FEE_DELAY_MS: u64 = 2 * 24 * 3_600_000;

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
    pub(crate) reason: ChargeKind,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ChargeKind {
    /// Shares of one order that changed hands at once.
    #[serde(rename = "shares")]
    Execution {
        /// The broker's name for the order.
        order: Option<String>,
        /// The name that its maker has given it.
        #[serde(rename = "name")]
        client_id: Option<String>,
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
    pub(crate) daily_fees_polled_at: Option<u64>,
}

/// What a trade has cost beside its price.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Fee {
    /// Nobody knows it, or not yet.
    #[default]
    Unknown,
    Reported(Decimal),
    /// It is in what was charged for the day.
    InDailyCharge,
}

impl Fee {
    /// What is to be counted for the trade itself.
    pub(crate) fn trade_amount(self) -> Option<Decimal> {
        match self {
            Self::Unknown => None,
            Self::Reported(fee) => Some(fee),
            Self::InDailyCharge => Some(Decimal::ZERO),
        }
    }
}

/// A part of an order that was traded at once.
struct ExecutionFee<'a> {
    at: u64,
    id: &'a str,
    quantity: Decimal,
    fee: Option<Decimal>,
}

/// Gives each trade its fee.
///
/// Brokers tell parts of an order, and trades may be several of these, or a piece of one: both lie one behind the other
/// from 0 to what is filled. A fee that is for several trades is divided by their shares.
pub(crate) fn assign_fees(ledger: &mut Ledger, known: &KnownFees) {
    if let Some(polled_at) = known.daily_fees_polled_at {
        for trade in &mut ledger.trades {
            trade.fee = match trade.at + DAILY_FEE_DELAY_MS <= polled_at {
                true => Fee::InDailyCharge,
                false => Fee::Unknown,
            };
        }
        return;
    }
    // By whether an order was made elsewhere, and its name in the ledger.
    let mut parts: HashMap<(bool, &str), Vec<ExecutionFee<'_>>> = HashMap::new();
    for charge in &known.charges {
        let ChargeKind::Execution {
            order,
            client_id,
            quantity,
        } = &charge.reason
        else {
            continue;
        };
        let part = || ExecutionFee {
            at: charge.at,
            id: &charge.id,
            quantity: *quantity,
            fee: charge.fee,
        };
        let broker_id = order.as_deref();
        let known = broker_id.and_then(|order| ledger.order_ids_by_broker_id.get(order));
        // An order in the place of another has its name, a slash and a number.
        let name = client_id.as_deref().and_then(|name| name.split('/').next());
        if let Some(order_id) = known.map(String::as_str).or(name) {
            parts.entry((false, order_id)).or_default().push(part());
        }
        // Other programs give names, too.
        if let Some(broker_id) = broker_id.filter(|_| known.is_none()) {
            parts.entry((true, broker_id)).or_default().push(part());
        }
    }
    for order_parts in parts.values_mut() {
        order_parts.sort_by_key(|part| (part.at, part.id));
    }
    for trade in &mut ledger.trades {
        let fee = parts.get(&(trade.is_external, &*trade.order));
        let fee = fee.and_then(|order_parts| self::fee(trade, order_parts));
        trade.fee = fee.map_or(Fee::Unknown, Fee::Reported);
    }
}

/// The fee of a trade; none, if the broker has not told it for all of its shares.
fn fee(trade: &Trade, parts: &[ExecutionFee<'_>]) -> Option<Decimal> {
    let (begin, end) = (trade.filled - trade.quantity, trade.filled);
    let (mut from, mut covered, mut sum) = (Decimal::ZERO, Decimal::ZERO, Decimal::ZERO);
    for part in parts {
        let to = from + part.quantity;
        let common = to.min(end) - from.max(begin);
        if common > Decimal::ZERO {
            // What was traded later belongs to a later trade: an earlier part was never told.
            let fee = part
                .fee
                .filter(|_| part.at <= trade.at + MAX_CLOCK_SKEW_MS)?;
            covered += common;
            sum += match common == part.quantity {
                true => fee,
                false => fee * common / part.quantity,
            };
        }
        from = to;
    }
    (covered == trade.quantity).then(|| sum.round_dp(6).normalize())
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
            reason: ChargeKind::Execution {
                order: Some(order.into()),
                client_id: None,
                quantity: quantity.into(),
            },
        }
    }

    fn cents(trades: Vec<Trade>, charges: Vec<Charge>) -> Vec<Option<Decimal>> {
        let orders = [("17", "one"), ("18", "one")];
        let orders =
            orders.map(|(broker_id, order_id)| (broker_id.to_owned(), order_id.to_owned()));
        let mut ledger = Ledger {
            trades,
            order_ids_by_broker_id: orders.into(),
        };
        let daily_fees_polled_at = None;
        assign_fees(
            &mut ledger,
            &KnownFees {
                charges,
                daily_fees_polled_at,
            },
        );
        let fees = ledger.trades.iter().map(|trade| trade.fee.trade_amount());
        fees.map(|fee| fee.map(|fee| fee * Decimal::ONE_HUNDRED))
            .collect()
    }

    fn known<const N: usize>(cents: [i64; N]) -> [Option<Decimal>; N] {
        cents.map(|cents| Some(cents.into()))
    }

    #[test]
    fn execution_fees_are_allocated_to_trades() {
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
    fn missing_execution_fee_is_not_taken_from_later_trade() {
        let week = 7 * 24 * 3_600_000;
        let trades = vec![trade(10, "one", 3, 3), trade(week, "one", 3, 6)];
        let parts = vec![part(week, "17", 3, Some(100))];
        assert_eq!(cents(trades, parts), [None, None]);
    }

    #[test]
    fn fees_match_orders_by_broker_id_or_client_id() {
        let mut named = part(1, "99", 2, Some(7));
        let ChargeKind::Execution { client_id, .. } = &mut named.reason else {
            unreachable!("it is a part");
        };
        *client_id = Some("two/3".into());
        // Of an order that was made elsewhere, the broker's own name is known; it had filled one before anybody looked.
        let mut trades = vec![
            trade(5, "two", 2, 2),
            trade(5, "99", 1, 2),
            trade(5, "98", 1, 1),
        ];
        trades[1].is_external = true;
        trades[2].is_external = true;
        let fees = cents(trades, vec![named]);
        assert_eq!(fees[0], known([7])[0]);
        assert_eq!(fees[1], Some(Decimal::new(35, 1)));
        assert_eq!(fees[2], None);
    }

    #[test]
    fn daily_fees_are_complete_after_two_days() {
        let fees = |polled_at| {
            let trades = vec![trade(5, "one", 1, 1)];
            let order_ids_by_broker_id = HashMap::new();
            let mut ledger = Ledger {
                trades,
                order_ids_by_broker_id,
            };
            let known = KnownFees {
                daily_fees_polled_at: Some(polled_at),
                ..KnownFees::default()
            };
            assign_fees(&mut ledger, &known);
            ledger.trades[0].fee
        };
        assert_eq!(
            [fees(DAILY_FEE_DELAY_MS), fees(5 + DAILY_FEE_DELAY_MS)],
            [Fee::Unknown, Fee::InDailyCharge]
        );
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
            .assert_covers::<ChargeKind>();
    }
}
