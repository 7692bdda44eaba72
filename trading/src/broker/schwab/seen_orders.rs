//! Tracks when each Schwab order was first seen. Schwab has no client ids, but an order seen before
//! a send cannot be the one sent, whatever responses and clocks suggest.

use std::{
    collections::HashMap,
    sync::{Mutex, MutexGuard},
    time::{Duration, Instant},
};

use crate::locks::lock;

/// Time for which sightings are remembered.
const RETENTION: Duration = Duration::from_secs(2 * 24 * 3_600);

/// Orders seen since the trader started.
#[derive(Debug, Default)]
pub(super) struct SeenOrders(Mutex<Sightings>);

#[derive(Debug, Default)]
struct Sightings {
    /// Time at which each order first appeared in a response, by broker id.
    first_listed_at: HashMap<String, Instant>,
    /// Time at which each order first appeared in the stream, by broker id.
    first_streamed_at: HashMap<String, Instant>,
    /// Time at which each of our orders was sent, by client id.
    sent_at: HashMap<String, Instant>,
    /// Time and new broker id of each replacement requested by this process, by old broker id.
    replacements: HashMap<String, (Instant, String)>,
    /// Whether a full order list has been fetched.
    has_full_listing: bool,
}

/// View of the orders that existed before one order was sent.
#[derive(Debug)]
pub(super) struct SendBaseline<'a> {
    sightings: MutexGuard<'a, Sightings>,
    /// `None` if the order was sent before a restart.
    sent_at: Option<Instant>,
}

impl SeenOrders {
    /// Records that the broker has these orders.
    pub(super) fn record_listed(&self, ids: impl IntoIterator<Item = String>) {
        let (mut sightings, now) = (self.sightings(), Instant::now());
        for id in ids {
            sightings.first_listed_at.entry(id).or_insert(now);
        }
    }

    /// Records a full list of the last day's orders.
    pub(super) fn record_full_listing(&self, ids: impl IntoIterator<Item = String>) {
        self.record_listed(ids);
        self.sightings().has_full_listing = true;
    }

    /// Records a stream update for an order.
    pub(super) fn record_streamed(&self, id: &str) {
        let now = Instant::now();
        self.sightings()
            .first_streamed_at
            .entry(id.to_owned())
            .or_insert(now);
    }

    /// Returns whether a full order list has been recorded.
    pub(super) fn has_full_listing(&self) -> bool {
        self.sightings().has_full_listing
    }

    /// Records that an order is about to be sent, and prunes old entries.
    pub(super) fn record_send(&self, name: &str) {
        let (mut sightings, now) = (self.sightings(), Instant::now());
        let is_new = |at: &Instant| now.duration_since(*at) < RETENTION;
        sightings.sent_at.retain(|_, at| is_new(at));
        sightings.first_streamed_at.retain(|_, at| is_new(at));
        // An old order that is listed again is excluded by its entry time.
        sightings.first_listed_at.retain(|_, at| is_new(at));
        sightings.sent_at.insert(name.to_owned(), now);
    }

    /// Records that the orders in `ids` were replaced by order `new`.
    pub(super) fn record_replacement(&self, ids: impl Iterator<Item = String>, new: &str) {
        let (mut sightings, now) = (self.sightings(), Instant::now());
        sightings
            .replacements
            .retain(|_, (at, _)| now.duration_since(*at) < RETENTION);
        sightings
            .replacements
            .extend(ids.map(|id| (id, (now, new.to_owned()))));
    }

    /// Returns the id that Schwab announced for an order's replacement.
    pub(super) fn replacement_of(&self, id: &str) -> Option<String> {
        self.sightings()
            .replacements
            .get(id)
            .map(|(_, new)| new.clone())
    }

    /// Returns the orders that existed before the order with this client id was sent.
    pub(super) fn baseline_for(&self, name: &str) -> SendBaseline<'_> {
        let sightings = self.sightings();
        let sent_at = sightings.sent_at.get(name).copied();
        SendBaseline { sightings, sent_at }
    }

    fn sightings(&self) -> MutexGuard<'_, Sightings> {
        lock(&self.0)
    }
}

impl SendBaseline<'_> {
    /// Returns whether an order appeared in a response before the send.
    pub(super) fn was_listed_before(&self, id: &str) -> bool {
        let at = self.sightings.first_listed_at.get(id);
        at.zip(self.sent_at)
            .is_some_and(|(at, sent_at)| *at < sent_at)
    }

    /// Returns whether the baseline is known, that is, this process sent the order.
    pub(super) fn is_known(&self) -> bool {
        self.sent_at.is_some()
    }

    /// Returns whether an order appeared in neither a response nor the stream before the send.
    pub(super) fn is_new(&self, id: &str) -> bool {
        let streamed = self.sightings.first_streamed_at.get(id).zip(self.sent_at);
        !self.was_listed_before(id) && streamed.is_none_or(|(at, sent_at)| *at >= sent_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orders_seen_before_send_are_excluded() {
        let seen_orders = SeenOrders::default();
        assert!(!seen_orders.has_full_listing());
        seen_orders.record_full_listing(["old".to_owned()]);
        seen_orders.record_streamed("told");
        seen_orders.record_send("one");
        seen_orders.record_listed(["old".to_owned(), "new".to_owned()]);
        let baseline = seen_orders.baseline_for("one");
        assert!(
            baseline.was_listed_before("old")
                && !baseline.was_listed_before("new")
                && !baseline.was_listed_before("told")
        );
        assert_eq!(
            ["old", "told", "new", "other"].map(|id| baseline.is_new(id)),
            [false, false, true, true]
        );
        drop(baseline);
        // An order sent before a restart has no baseline.
        let baseline = seen_orders.baseline_for("two");
        assert!(!baseline.was_listed_before("old") && !baseline.is_known());
    }
}
