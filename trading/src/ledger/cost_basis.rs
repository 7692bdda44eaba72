//! PURE: detects where the cost basis is unknown. Shares that were already held, split, transferred
//! or assigned arrive without a trade, so the broker's position differs from the sum of the trades.
//! Brokers report such events inconsistently or not at all, but all of them report positions.

use std::collections::{BTreeMap, BTreeSet};

use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};

use super::{Trade, UnknownPnlReason};

/// Maximum time for which a position may lag behind a trade.
pub(crate) const MAX_POSITION_LAG_MS: u64 = 120_000;
/// Maximum time by which a broker's clock may be ahead.
const MAX_CLOCK_SKEW_MS: u64 = 60_000;

/// US stock positions reported by the broker at one time.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct HoldingsSnapshot {
    /// Local Unix time in ms.
    #[serde(rename = "at")]
    pub(crate) reported_at: u64,
    /// Whether the snapshot lists every position, so that missing symbols are not held. Otherwise,
    /// missing symbols are unchanged.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "is_complete")]
    pub(crate) lists_all_positions: bool,
    #[serde(rename = "shares")]
    pub(crate) shares_by_symbol: BTreeMap<String, Decimal>,
}

impl HoldingsSnapshot {
    pub(crate) fn changes_since(&self, before: &Self) -> Self {
        let symbols: BTreeSet<&String> = self
            .shares_by_symbol
            .keys()
            .chain(before.shares_by_symbol.keys())
            .collect();
        let changed = symbols.into_iter().filter_map(|symbol| {
            let held = self.shares_of_symbol(symbol)?;
            (before.shares_of_symbol(symbol) != Some(held)).then(|| (symbol.clone(), held))
        });
        Self {
            reported_at: self.reported_at,
            lists_all_positions: false,
            shares_by_symbol: changed.collect(),
        }
    }

    fn shares_of_symbol(&self, symbol: &str) -> Option<Decimal> {
        let none = self.lists_all_positions.then_some(Decimal::ZERO);
        self.shares_by_symbol.get(symbol).copied().or(none)
    }
}

/// A position that the trades do not explain. Indices refer to the symbol's trades.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PositionDiscrepancy {
    /// Index of the first trade not confirmed by a position.
    pub(super) first_unverified_trade_index: usize,
    /// Index of the first trade after the position was reported.
    pub(super) next_trade_index: usize,
    pub(super) held_quantity: Decimal,
    pub(super) reason: UnknownPnlReason,
}

/// Compares one symbol's trades, oldest first, with its reported positions.
pub(super) fn find_position_discrepancies(
    trades: &[&Trade],
    holdings: &[HoldingsSnapshot],
) -> Vec<PositionDiscrepancy> {
    let Some(symbol) = trades.first().map(|trade| &trade.symbol) else {
        return Vec::new();
    };
    // Prefix sums of the trades, and the time by which each prefix had happened.
    let (mut sums, mut times) = (vec![Decimal::ZERO], Vec::<u64>::new());
    for trade in trades {
        sums.push(sums[sums.len() - 1] + trade.signed_quantity());
        times.push(
            trade
                .local_clock_timestamp_ms()
                .max(times.last().copied().unwrap_or(0)),
        );
    }
    let count_until = |ms: u64| times.partition_point(|at| *at <= ms);
    let (mut found, mut offset, mut verified) = (Vec::new(), Decimal::ZERO, 0);
    let positions = holdings
        .iter()
        .filter_map(|it| Some((it.reported_at, it.shares_of_symbol(symbol)?)));
    let mut positions = positions.enumerate().peekable();
    while let Some((index, (at, held_quantity))) = positions.next() {
        let earliest = count_until(at.saturating_sub(MAX_POSITION_LAG_MS));
        let (next_trade_index, skewed) = (count_until(at), count_until(at + MAX_CLOCK_SKEW_MS));
        // Regardless of clock skew, a position cannot include an order sent later.
        let was_sent = |trade: &&&Trade| {
            trade
                .sent_and_first_seen_at
                .is_none_or(|(sent, _)| sent <= at)
        };
        let latest = next_trade_index
            + trades[next_trade_index..skewed]
                .iter()
                .take_while(was_sent)
                .count();
        let mut candidates = (next_trade_index..=latest).chain((earliest..next_trade_index).rev());
        let matched = candidates.find(|count| sums[*count] + offset == held_quantity);
        // A trade may consist of several fills, and the position may be from between them.
        let is_within = |pair: &[Decimal]| {
            (pair[0] + offset < held_quantity) != (pair[1] + offset < held_quantity)
        };
        let may_lag = matched.is_some() || sums[earliest..=latest].windows(2).any(is_within);
        // Lag is indistinguishable from a split until a later position catches up.
        let is_last = positions.peek().is_none();
        if matched.is_some_and(|count| count >= next_trade_index) || may_lag && !is_last {
            verified = verified.max(matched.unwrap_or(0).min(next_trade_index));
            continue;
        }
        found.push(PositionDiscrepancy {
            first_unverified_trade_index: verified.min(next_trade_index),
            next_trade_index,
            held_quantity,
            reason: match index {
                _ if may_lag => UnknownPnlReason::BrokerPositionMismatch,
                0 => UnknownPnlReason::HeldBeforeFirstKnownTrade,
                _ => UnknownPnlReason::PositionChangedWithoutTrade,
            },
        });
        (offset, verified) = (held_quantity - sums[next_trade_index], next_trade_index);
    }
    found
}

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::GoldenSamples;

    use super::*;

    #[test]
    fn stored_format_is_unchanged() {
        GoldenSamples::load("trader", "holdings").assert_round_trip::<HoldingsSnapshot>();
    }
}
