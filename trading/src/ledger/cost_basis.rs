//! PURE: detects where the cost basis is unknown. Shares that were already held, split, transferred
//! or assigned arrive without a trade, so the broker's position differs from the sum of the trades.
//! Brokers report such events inconsistently or not at all, but all of them report positions.

use std::collections::{BTreeMap, BTreeSet};

use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};

use super::{Trade, UnknownPnlReason};

/// Maximum time for which a position may lag behind a trade.
pub(crate) const POSITION_LAG_MS: u64 = 120_000;
/// Maximum time by which a broker's clock may be ahead.
const CLOCK_SKEW_MS: u64 = 60_000;

/// US stock positions reported by the broker at one time.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct Holdings {
    /// Local Unix time in ms.
    pub(crate) at: u64,
    /// If `true`, missing symbols are not held. Otherwise they are unchanged.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_complete: bool,
    pub(crate) shares: BTreeMap<String, Decimal>,
}

impl Holdings {
    pub(crate) fn changes_since(&self, before: &Self) -> Self {
        let symbols: BTreeSet<&String> = self.shares.keys().chain(before.shares.keys()).collect();
        let changed = symbols.into_iter().filter_map(|symbol| {
            let held = self.shares_of(symbol)?;
            (before.shares_of(symbol) != Some(held)).then(|| (symbol.clone(), held))
        });
        Self {
            at: self.at,
            is_complete: false,
            shares: changed.collect(),
        }
    }

    fn shares_of(&self, symbol: &str) -> Option<Decimal> {
        let none = self.is_complete.then_some(Decimal::ZERO);
        self.shares.get(symbol).copied().or(none)
    }
}

/// A position that the trades do not explain. Indices refer to the symbol's trades.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Discrepancy {
    /// Index of the first trade not confirmed by a position.
    pub(super) verified: usize,
    /// Index of the first trade after the position was reported.
    pub(super) next: usize,
    pub(super) held: Decimal,
    pub(super) reason: UnknownPnlReason,
}

/// Compares one symbol's trades, oldest first, with its reported positions.
pub(super) fn find_discrepancies(trades: &[&Trade], holdings: &[Holdings]) -> Vec<Discrepancy> {
    let Some(symbol) = trades.first().map(|trade| &trade.symbol) else {
        return Vec::new();
    };
    // Prefix sums of the trades, and the time by which each prefix had happened.
    let (mut sums, mut times) = (vec![Decimal::ZERO], Vec::<u64>::new());
    for trade in trades {
        sums.push(sums[sums.len() - 1] + trade.signed_quantity());
        times.push(trade.local_time().max(times.last().copied().unwrap_or(0)));
    }
    let count_until = |ms: u64| times.partition_point(|at| *at <= ms);
    let (mut found, mut offset, mut verified) = (Vec::new(), Decimal::ZERO, 0);
    let positions = holdings
        .iter()
        .filter_map(|it| Some((it.at, it.shares_of(symbol)?)));
    let mut positions = positions.enumerate().peekable();
    while let Some((index, (at, held))) = positions.next() {
        let earliest = count_until(at.saturating_sub(POSITION_LAG_MS));
        let (next, skewed) = (count_until(at), count_until(at + CLOCK_SKEW_MS));
        // Regardless of clock skew, a position cannot include an order sent later.
        let was_sent = |trade: &&&Trade| trade.local_bounds.is_none_or(|(sent, _)| sent <= at);
        let latest = next + trades[next..skewed].iter().take_while(was_sent).count();
        let mut candidates = (next..=latest).chain((earliest..next).rev());
        let matched = candidates.find(|count| sums[*count] + offset == held);
        // A trade may consist of several fills, and the position may be from between them.
        let is_within = |pair: &[Decimal]| (pair[0] + offset < held) != (pair[1] + offset < held);
        let may_lag = matched.is_some() || sums[earliest..=latest].windows(2).any(is_within);
        // Lag is indistinguishable from a split until a later position catches up.
        let is_last = positions.peek().is_none();
        if matched.is_some_and(|count| count >= next) || may_lag && !is_last {
            verified = verified.max(matched.unwrap_or(0).min(next));
            continue;
        }
        found.push(Discrepancy {
            verified: verified.min(next),
            next,
            held,
            reason: match index {
                _ if may_lag => UnknownPnlReason::Unconfirmed,
                0 => UnknownPnlReason::HeldBefore,
                _ => UnknownPnlReason::PositionChanged,
            },
        });
        (offset, verified) = (held - sums[next], next);
    }
    found
}

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::Samples;

    use super::*;

    #[test]
    fn stored_format_is_unchanged() {
        Samples::load("trader", "holdings").assert_round_trip::<Holdings>();
    }
}
