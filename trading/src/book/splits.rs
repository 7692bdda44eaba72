//! PURE: recognizes forward splits in the lists of positions, and finds the stops that the broker
//! has not adjusted. The result affects only warnings, and is not journaled.
//!
//! A split shows as a position that grows by at least a tenth while its total cost stays the same.
//! It multiplies the shares that a stop should protect, also if the broker has canceled the stop in
//! the four days before. Only the stop's old quantity counts after a restart during the split, if
//! the broker adjusts the average price separately, or if the stop was enlarged in those four days.

use std::collections::HashMap;

use rust_decimal::Decimal;

use super::{
    OrderBook,
    exits::{closes, position_key},
};
use crate::order::Order;

/// Time by which a split may reach the orders before the position, as over a long weekend.
const MAX_SPLIT_LEAD_MS: u64 = 4 * 24 * 3_600_000;
/// Age from which the positions are listed again. Slightly less than the time between reviews.
const MAX_LISTING_AGE_MS: u64 = 50_000;

/// A listed position. `quantity` is negative if it is short.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Holding {
    pub(crate) quantity: Decimal,
    pub(crate) average_price: Decimal,
}

/// The latest list of positions.
#[derive(Debug, Default)]
pub(super) struct SplitWatch {
    /// Each symbol's position, and since when it has had that quantity.
    holdings: HashMap<String, (Holding, u64)>,
    listed_at: u64,
}

impl OrderBook {
    /// Returns whether the positions must be listed to notice a split that affects a stop.
    pub(crate) fn is_split_check_due(&self, now: u64) -> bool {
        now >= self.split_watch.listed_at + MAX_LISTING_AGE_MS
            && self.wanted_stops(now).next().is_some()
    }

    /// Compares a list of positions with the previous one. Shares that a split has added to
    /// protected ones count as missing from their stop until its quantity changes.
    pub(crate) fn detect_splits(&mut self, listed: HashMap<String, Holding>, now: u64) {
        let mut holdings = HashMap::new();
        for (symbol, after) in listed {
            let mut since = now;
            match self.split_watch.holdings.get(&symbol).copied() {
                Some((before, at)) if before.quantity == after.quantity => since = at,
                Some((before, _)) => {
                    if let Some(ratio) = before.split_ratio(after) {
                        self.apply_split(&symbol, ratio, now);
                    }
                }
                None => {}
            }
            holdings.insert(symbol, (after, since));
        }
        self.split_watch = SplitWatch {
            holdings,
            listed_at: now,
        };
    }

    fn apply_split(&mut self, symbol: &str, ratio: Decimal, now: u64) {
        let missing: Vec<(String, Decimal)> = self
            .wanted_stops(now)
            .filter(|(stop, _)| stop.request.symbol == symbol && self.predates_split(stop, now))
            .filter_map(|(stop, shares)| {
                let added = shares.checked_mul(ratio - Decimal::ONE)?;
                // A ratio such as 4:3 has no exact decimal form.
                Some((stop.id.clone(), added.round_dp(6).trunc()))
            })
            .collect();
        for (id, added) in missing {
            if let Some(stop) = self.orders.get_mut(&id) {
                stop.set_missing_quantity(added);
            }
            self.update_gap_watch(self.root_id(&id), now);
        }
    }

    /// Returns the open and the recently lost stops, with the shares that each is meant to protect.
    fn wanted_stops(&self, now: u64) -> impl Iterator<Item = (&Order, Decimal)> {
        self.orders.values().filter_map(move |stop| {
            let is_wanted = stop.is_protective_stop()
                && !stop.is_cancel_requested
                && !stop.is_gap_dismissed()
                && (!stop.state.is_final() || now < stop.updated_at + MAX_SPLIT_LEAD_MS);
            let root = is_wanted.then(|| self.entry_of(stop).unwrap_or(stop))?;
            let shares = self.quantity_to_protect(root, stop);
            (shares > Decimal::ZERO).then_some((stop, shares))
        })
    }

    /// Returns whether the quantity of `stop` refers to the shares of the previous list.
    fn predates_split(&self, stop: &Order, now: u64) -> bool {
        let position = position_key(stop);
        let Some(&(_, unchanged_since)) = self.split_watch.holdings.get(&position.0) else {
            return false;
        };
        let is_adjusted = stop.pending_replacement.is_some()
            || stop.enlarged_at() > now.saturating_sub(MAX_SPLIT_LEAD_MS);
        // Since a stop was lost, its shares may have been sold or given another stop.
        let ended_at = stop.ended_at().unwrap_or(stop.updated_at);
        let is_successor = |it: &Order| {
            it.created_at > ended_at && it.is_protective_stop() && closes(it, &position)
        };
        let is_outdated = stop.state.is_final()
            && (unchanged_since > ended_at || self.orders.values().any(is_successor));
        stop.created_at <= self.split_watch.listed_at && !is_adjusted && !is_outdated
    }
}

impl Holding {
    /// Returns the factor by which the position has grown, if that is at least 1.1 and its total
    /// cost is the same within 0.1 %. A purchase would have added to the cost.
    fn split_ratio(self, after: Self) -> Option<Decimal> {
        let ratio = after.quantity.checked_div(self.quantity)?;
        let price_ratio = after.average_price.checked_div(self.average_price)?;
        let cost_change = ratio.checked_mul(price_ratio)?.checked_sub(Decimal::ONE)?;
        (ratio >= Decimal::new(11, 1) && cost_change.abs() <= Decimal::new(1, 3)).then_some(ratio)
    }
}
