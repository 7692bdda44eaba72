//! PURE: the positions that an account may have while the broker's list lags behind its fills.

use std::collections::{HashMap, HashSet, VecDeque};

use rust_decimal::Decimal;

/// Time for which the broker's position list may lag behind a fill.
pub(super) const MAX_POSITION_UPDATE_LAG_MS: u64 = 30_000;

#[derive(Debug, Default)]
pub(super) struct PositionEstimates {
    /// Fills that the broker's list may not include yet, oldest first.
    recent_fills: VecDeque<RecentFill>,
    /// The last position that was reported without doubt, plus the fills since. `None` if unknown. A
    /// symbol without an entry is not held.
    expected_by_symbol: HashMap<String, Option<Decimal>>,
    /// Unexpected positions of symbols with open orders, and since when they are reported.
    doubted_reports: HashMap<String, (Option<Decimal>, u64)>,
}

#[derive(Debug)]
struct RecentFill {
    filled_at: u64,
    symbol: String,
    /// Negative for a sale.
    signed_quantity: Decimal,
}

/// Bounds of a position, in the direction that an order closes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PositionBounds {
    pub(super) min: Decimal,
    pub(super) max: Decimal,
}

impl PositionEstimates {
    pub(super) fn record_fill(&mut self, symbol: &str, signed_quantity: Decimal, filled_at: u64) {
        while self
            .recent_fills
            .front()
            .is_some_and(|it| !it.is_recent(filled_at))
        {
            self.recent_fills.pop_front();
        }
        let symbol = symbol.to_owned();
        if let Some(expected) = self
            .expected_by_symbol
            .entry(symbol.clone())
            .or_insert(Some(Decimal::ZERO))
        {
            *expected += signed_quantity;
        }
        self.recent_fills.push_back(RecentFill {
            filled_at,
            symbol,
            signed_quantity,
        });
    }

    /// Records the broker's list. `at_broker` has the symbols of orders whose fills may be in the list
    /// before they are recorded here.
    pub(super) fn record_reported(
        &mut self,
        reported: HashMap<String, Option<Decimal>>,
        at_broker: &HashSet<String>,
        now: u64,
    ) {
        let before = std::mem::replace(&mut self.expected_by_symbol, reported);
        let mut doubted = std::mem::take(&mut self.doubted_reports);
        for symbol in at_broker {
            let held = expected(&self.expected_by_symbol, symbol);
            let repeated = doubted
                .remove(symbol)
                .filter(|(earlier, _)| *earlier == held);
            let since = repeated.map_or(now, |(_, since)| since);
            // By then, a poll has found any fill that the report includes.
            if expected(&before, symbol) != held && now < since + MAX_POSITION_UPDATE_LAG_MS {
                self.doubted_reports.insert(symbol.clone(), (held, since));
                self.expected_by_symbol.insert(symbol.clone(), None);
            }
        }
        for fill in self.recent_fills.iter().filter(|it| it.is_recent(now)) {
            self.expected_by_symbol
                .insert(fill.symbol.clone(), expected(&before, &fill.symbol));
        }
    }

    /// Called after the replay of the journal, whose fills started from unknown positions.
    pub(super) fn forget_expected_positions(&mut self) {
        self.expected_by_symbol
            .values_mut()
            .for_each(|it| *it = None);
    }

    pub(super) fn last_fill_at(&self) -> Option<u64> {
        self.recent_fills.back().map(|fill| fill.filled_at)
    }

    /// Returns the signed quantities of a symbol's recent fills, oldest first.
    pub(super) fn recent_quantities(&self, symbol: &str, now: u64) -> Vec<Decimal> {
        let fills = self
            .recent_fills
            .iter()
            .filter(|it| it.is_recent(now) && it.symbol == symbol);
        fills.map(|fill| fill.signed_quantity).collect()
    }

    /// Returns the bounds of a position that the broker reports as `held`, multiplied by `sign`.
    ///
    /// The report includes the recent fills up to any one of them. Each choice implies a position
    /// before those fills, and is ruled out only if that was on the other side than the known one.
    pub(super) fn bounds(
        &self,
        symbol: &str,
        held: Decimal,
        sign: Decimal,
        now: u64,
    ) -> PositionBounds {
        let fills = self.recent_quantities(symbol, now);
        let traded: Decimal = fills.iter().sum();
        let lagging = fills.iter().rev().scan(held, |position, fill| {
            *position += fill;
            Some(*position)
        });
        let mut possible: Vec<Decimal> = lagging.chain([held]).collect();
        let started_opposite = |position: Decimal| (position - traded) * sign < Decimal::ZERO;
        // A report that does not fit shows an external trade, which outdates what is known.
        let known = expected(&self.expected_by_symbol, symbol).filter(|it| possible.contains(it));
        if known.is_some_and(|it| !started_opposite(it)) {
            possible.retain(|it| !started_opposite(*it));
        }
        let possible = possible.iter().map(|position| position * sign);
        PositionBounds {
            min: possible.clone().min().unwrap_or_default(),
            max: possible.max().unwrap_or_default(),
        }
    }
}

impl RecentFill {
    fn is_recent(&self, now: u64) -> bool {
        now < self.filled_at + MAX_POSITION_UPDATE_LAG_MS
    }
}

fn expected(by_symbol: &HashMap<String, Option<Decimal>>, symbol: &str) -> Option<Decimal> {
    by_symbol
        .get(symbol)
        .copied()
        .unwrap_or(Some(Decimal::ZERO))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_beside_a_resting_order_is_known_once_it_is_stable() {
        let mut estimates = PositionEstimates::default();
        for (now, known) in [(0, None), (29_000, None), (60_000, Some(Decimal::TEN))] {
            estimates.record_reported(
                [("A".into(), Some(Decimal::TEN))].into(),
                &["A".into()].into(),
                now,
            );
            assert_eq!(expected(&estimates.expected_by_symbol, "A"), known);
        }
    }

    #[test]
    fn position_bounds_account_for_fills_not_yet_reported() {
        for (before, fills, reported, sign, (min, max)) in [
            (3, &[][..], 3, 1, (3, 3)),
            (-2, &[], -2, 1, (-2, -2)),
            // A purchase can be sold at once, unless it has covered a short position.
            (0, &[3], 0, 1, (3, 3)),
            (-3, &[3], 0, 1, (0, 3)),
            // A round trip leaves nothing that is certain to close, on either side.
            (0, &[3, -3], 0, 1, (0, 0)),
            (0, &[3, -3], 0, -1, (0, 3)),
            // The fill may or may not be included.
            (5, &[-5], 5, 1, (0, 5)),
            (3, &[3], 3, 1, (3, 6)),
        ] {
            let mut estimates = PositionEstimates::default();
            estimates.record_reported(
                [("A".into(), Some(before.into()))].into(),
                &HashSet::new(),
                0,
            );
            for &fill in fills {
                estimates.record_fill("A", fill.into(), 0);
            }
            let bounds = estimates.bounds("A", reported.into(), sign.into(), 0);
            assert_eq!(
                (bounds.min, bounds.max),
                (min.into(), max.into()),
                "{before} {fills:?}"
            );
        }
    }
}
