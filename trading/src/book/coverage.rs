//! PURE: compares the held shares that the user wants protected with the active stops, and decides
//! when to warn of the difference. The cause of a gap matters only for how long the warning waits.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use rust_decimal::Decimal;

use super::{
    BrokerView, ENDED_ORDER_WATCH_WINDOW_MS, OrderBook,
    exits::{PositionKey, closes},
    stop_gaps::{FlattenedStop, StopGap},
};
use crate::order::{Order, OrderEvent};

/// Time that a gap is given to close by itself, and the list of positions to show its shares.
const GRACE_PERIOD_MS: u64 = 60_000;
/// Interval between the checks of a gap while the list of positions may lag.
const RECHECK_INTERVAL_MS: u64 = 5_000;
/// Time after a start in which polls bring the orders up to date.
const STARTUP_DELAY_MS: u64 = 10_000;

/// Timing of the checks of one gap. Replaying the journal restores only `since`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct GapWatch {
    since: u64,
    first_checked_at: Option<u64>,
    next_check_at: u64,
    /// Whether the gap was urgent at the last check.
    was_urgent: bool,
    /// Size of the gap at the last check that had a result.
    checked_quantity: Decimal,
    unreadable_since: Option<u64>,
    /// Start of the checks that have found nothing new, nor an order that could change that.
    quiet_since: Option<u64>,
    /// Shares warned of, for an external stop. An own order has them in the journal.
    warned_quantity: Decimal,
}

#[derive(Debug, Default)]
pub(crate) struct CoverageReview {
    /// Events to journal, with their order ids.
    pub(crate) events: Vec<(String, OrderEvent)>,
    /// External stops to warn of, with the number of unprotected shares as their quantity.
    pub(crate) external_warnings: Vec<FlattenedStop>,
}

impl OrderBook {
    /// Returns the symbols whose positions a review needs. The set is empty if none is due.
    pub(crate) fn symbols_to_cover(&self, now: u64) -> BTreeSet<String> {
        let is_due = self
            .gaps()
            .any(|(_, gap, watch)| self.is_check_due(&gap, &watch, now));
        let gaps = self.gaps().take_while(|_| is_due);
        gaps.map(|(_, gap, _)| gap.position.0).collect()
    }

    /// Assigns the shares without an active stop to the gaps, newest first, and warns of those that
    /// the user has not been told of. `now` is the time at which the positions were requested.
    pub(crate) fn review_coverage(&mut self, view: &BrokerView, now: u64) -> CoverageReview {
        let mut gaps: Vec<_> = self.gaps().collect();
        gaps.sort_by_key(|(.., watch)| Reverse(watch.since));
        let (mut review, mut watches) = (CoverageReview::default(), Vec::new());
        let mut unassigned = BTreeMap::new();
        let is_open = |(_, gap, watch): &&(&str, StopGap<'_>, GapWatch)| {
            watch.warned_quantity(gap) < gap.quantity
        };
        let contested: BTreeSet<_> = gaps
            .iter()
            .filter(is_open)
            .map(|it| it.1.position.clone())
            .collect();
        for (id, gap, mut watch) in gaps {
            let left = unassigned
                .entry(gap.position.clone())
                .or_insert_with(|| self.shares_without_stop(&gap.position, view));
            let exposed = left.map(|it| it.min(gap.quantity));
            *left = left.zip(exposed).map(|(left, exposed)| left - exposed);
            if !self.is_check_due(&gap, &watch, now) {
                continue;
            }
            // After the trader has taken a stop away, an empty list is no reason for silence.
            let is_doubted = view.held.get(&gap.position.0) == Some(&Decimal::ZERO)
                && gap.is_presumed_held
                && gap.order.is_some_and(Order::lacks_replacement);
            let was_complete = watch.warned_quantity(&gap) >= gap.quantity;
            // An external stop that stands in for a lost one has no gap of its own when it ends.
            let has_substitute = gap.is_urgent
                && !was_complete
                && !view.external_stop_quantity(&gap.position).is_zero();
            let may_grow = has_substitute || self.may_gain_shares(id, &gap, &watch, view);
            let finding = watch.check(&gap, exposed.filter(|_| !is_doubted), may_grow, now);
            let is_over = finding.is_some() && was_complete && gap.is_urgent;
            match (finding.filter(|_| !is_over), gap.order) {
                (Some(quantity), Some(order)) => {
                    let event = OrderEvent::PositionUnprotected(quantity);
                    review.events.push((order.id.clone(), event));
                }
                (Some(quantity), None) if !quantity.is_zero() => {
                    let stop = self.flattened_stops[id].clone();
                    review
                        .external_warnings
                        .push(FlattenedStop { quantity, ..stop });
                }
                _ => {}
            }
            // A reported gap keeps its shares for as long as another one could claim them.
            let is_kept = !is_over || contested.contains(&gap.position);
            watches.push((id.to_owned(), is_kept.then_some(watch)));
        }
        for (id, watch) in watches {
            match watch {
                Some(watch) => self.gap_watches.insert(id, watch),
                None => self.gap_watches.remove(&id),
            };
        }
        review
    }

    /// Sets the stops that the current flatten cancels, without external ones that are still open.
    pub(crate) fn set_flattened_stops(&mut self, stops: Vec<FlattenedStop>, now: u64) {
        let stops: BTreeMap<_, _> = stops.into_iter().map(|it| (it.id.clone(), it)).collect();
        if stops != self.flattened_stops {
            let before = std::mem::replace(&mut self.flattened_stops, stops.clone());
            for id in before.keys().chain(stops.keys()) {
                self.update_gap_watch(self.root_id(id), now);
            }
        }
    }

    /// Starts or ends the watch of an order's gap. An active stop allows a new warning.
    pub(super) fn update_gap_watch(&mut self, id: &str, now: u64) {
        if let Some(quantity) = self.stop_gap(id).map(|it| it.quantity) {
            let watch = self.gap_watches.entry(id.to_owned()).or_insert(GapWatch {
                since: now,
                unreadable_since: Some(now),
                ..GapWatch::default()
            });
            if watch.first_checked_at.is_none() {
                watch.checked_quantity = quantity;
            }
            return;
        }
        self.gap_watches.remove(id);
        let stop = self.orders.get(id).and_then(|it| self.stop_of(it));
        if let Some(stop) = stop
            .filter(|it| self.is_active_stop(it))
            .map(|it| it.id.clone())
        {
            for id in [id, &stop] {
                if let Some(order) = self.orders.get_mut(id) {
                    order.rearm_unprotected_warning();
                }
            }
        }
    }

    /// Dismisses old gaps after the replay, since today's shares may have nothing to do with them.
    pub(super) fn dismiss_old_gaps(&mut self, now: u64) {
        let old = self.gaps().filter_map(|(id, gap, watch)| {
            let stop = gap.order?;
            let is_old = now >= stop.updated_at.max(watch.since) + ENDED_ORDER_WATCH_WINDOW_MS
                && gap.is_permanent
                && !self.may_gain_shares(id, &gap, &watch, &BrokerView::default());
            is_old.then(|| (id.to_owned(), stop.id.clone()))
        });
        for (id, stop) in old.collect::<Vec<_>>() {
            self.gap_watches.remove(&id);
            if let Some(stop) = self.orders.get_mut(&stop) {
                stop.dismiss_gap();
            }
        }
    }

    /// Keeps the warnings of earlier releases from being repeated. Those gave all of an order's
    /// warnings one id, and journaled only the delivery of that for a failed replacement.
    pub(super) fn on_legacy_warning_delivered(&mut self, id: &str, warning_id: &str, at: u64) {
        let repeated = format!("{warning_id}~");
        self.pending_notifications
            .retain(|it| !it.id.starts_with(&repeated));
        if let Some(order) = self.orders.get_mut(id) {
            order.record_legacy_warning();
        }
        self.update_gap_watch(self.root_id(id), at);
    }

    fn gaps(&self) -> impl Iterator<Item = (&str, StopGap<'_>, GapWatch)> {
        let watches = self.gap_watches.iter();
        watches.filter_map(|(id, watch)| Some((id.as_str(), self.stop_gap(id)?, *watch)))
    }

    fn is_check_due(&self, gap: &StopGap<'_>, watch: &GapWatch, now: u64) -> bool {
        // An external stop may cover an old gap, and is not listed right after a start.
        let is_old = watch.since + GRACE_PERIOD_MS < self.started_at;
        if gap.is_urgent && self.is_account_confirmed && !is_old {
            return now >= watch.since && (!watch.was_urgent || now >= watch.next_check_at);
        }
        let delay = match self.is_account_confirmed && !self.is_reconciling() {
            true => STARTUP_DELAY_MS,
            false => GRACE_PERIOD_MS,
        };
        now >= watch
            .next_check_at
            .max(watch.since + GRACE_PERIOD_MS)
            .max(self.started_at + delay)
    }

    /// Returns whether a purchase is open that the stop may have been placed for.
    fn may_gain_shares(
        &self,
        id: &str,
        gap: &StopGap<'_>,
        watch: &GapWatch,
        view: &BrokerView,
    ) -> bool {
        let mut own = self.open_purchases(&gap.position);
        if self
            .orders
            .get(id)
            .is_some_and(|it| it.request.bracket_exits.is_some())
        {
            return own.any(|it| it.id == id);
        }
        own.any(|it| !it.has_exit_legs() && it.created_at <= watch.since)
            || view.has_open_purchase(&gap.position)
    }

    /// Returns the size of a position less its active stops, or `None` if it could not be read.
    fn shares_without_stop(&self, position: &PositionKey, view: &BrokerView) -> Option<Decimal> {
        let (symbol, sign) = position;
        let own = self
            .active_orders()
            .filter(|it| closes(it, position) && self.is_active_stop(it));
        let own: Decimal = own.map(|it| self.exit_quantity(it)).sum();
        let active = own + view.external_stop_quantity(position);
        Some((view.held.get(symbol)? * sign - active).max(Decimal::ZERO))
    }
}

impl BrokerView {
    /// Returns the shares of a position that active external stops protect.
    fn external_stop_quantity(&self, (symbol, sign): &PositionKey) -> Decimal {
        self.external_orders_closing(symbol, *sign)
            .filter(|it| it.is_active_stop())
            .map(|it| it.quantity - it.report.filled_quantity)
            .sum()
    }
}

impl GapWatch {
    /// Records that `exposed` shares of the gap are held, or `None` if that is unknown. Returns the
    /// quantity to warn of, or zero once there is nothing more to report.
    fn check(
        &mut self,
        gap: &StopGap<'_>,
        exposed: Option<Decimal>,
        may_grow: bool,
        now: u64,
    ) -> Option<Decimal> {
        if gap.is_urgent && !self.was_urgent {
            (self.first_checked_at, self.quiet_since) = (None, None);
        }
        self.was_urgent = gap.is_urgent;
        let warned = self.warned_quantity(gap);
        let exposed = self.known_or_presumed(gap, exposed, now);
        let is_new = now < *self.first_checked_at.get_or_insert(now) + GRACE_PERIOD_MS;
        let is_unreported = warned.max(exposed.unwrap_or_default()).is_zero();
        self.next_check_at = match is_new && is_unreported && (gap.is_urgent || !gap.is_permanent) {
            true => now + RECHECK_INTERVAL_MS,
            false => now + GRACE_PERIOD_MS,
        };
        let Some(exposed) = exposed else {
            let presumed_at = self.unreadable_since? + GRACE_PERIOD_MS;
            if now < presumed_at {
                self.next_check_at = self.next_check_at.min(presumed_at);
            }
            return None;
        };
        self.checked_quantity = gap.quantity;
        if exposed > warned {
            (self.warned_quantity, self.quiet_since) = (exposed, None);
            return Some(exposed);
        }
        let is_quiet = match gap.is_permanent {
            true => !may_grow,
            false => exposed.is_zero() && !warned.is_zero(),
        };
        self.quiet_since = self.quiet_since.or(Some(now)).filter(|_| is_quiet);
        (now >= self.quiet_since? + GRACE_PERIOD_MS).then_some(Decimal::ZERO)
    }

    /// Presumes the worst of a position that has been unreadable for the grace period, unless the
    /// user has been warned and the gap has not grown.
    fn known_or_presumed(
        &mut self,
        gap: &StopGap<'_>,
        exposed: Option<Decimal>,
        now: u64,
    ) -> Option<Decimal> {
        if exposed.is_some() {
            self.unreadable_since = None;
            return exposed;
        }
        let is_lasting = now >= *self.unreadable_since.get_or_insert(now) + GRACE_PERIOD_MS;
        let warned = self.warned_quantity(gap);
        let is_doubtful =
            !warned.is_zero() && warned < gap.quantity && gap.quantity <= self.checked_quantity;
        (gap.is_presumed_held && is_lasting && !is_doubtful).then_some(gap.quantity)
    }

    fn warned_quantity(&self, gap: &StopGap<'_>) -> Decimal {
        gap.order
            .map_or(self.warned_quantity, Order::warned_quantity)
    }
}
