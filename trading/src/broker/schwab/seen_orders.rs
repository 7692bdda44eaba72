//! Orders that the broker was seen to have before another one left. It knows no names for orders,
//! and what was there before cannot be the new one, whatever an answer says and whatever the clocks
//! show.

use std::{
    collections::HashMap,
    sync::{Mutex, MutexGuard},
    time::{Duration, Instant},
};

use crate::locks::lock;

/// After this, nobody asks any more.
const RETENTION: Duration = Duration::from_secs(2 * 24 * 3_600);

/// All that was seen since this program began.
#[derive(Debug, Default)]
pub(super) struct SeenOrders(Mutex<Sightings>);

#[derive(Debug, Default)]
struct Sightings {
    /// When the broker first had an order, as far as its answers showed it.
    first_listed_at: HashMap<String, Instant>,
    /// When its stream first told of one.
    first_streamed_at: HashMap<String, Instant>,
    /// When each order left, by our name.
    sent_at: HashMap<String, Instant>,
    /// What this run has put in the place of which, and when.
    replacements: HashMap<String, (Instant, String)>,
    /// Whether there was a whole list.
    has_full_listing: bool,
}

/// What was before an order left.
#[derive(Debug)]
pub(super) struct SendBaseline<'a> {
    sightings: MutexGuard<'a, Sightings>,
    /// None, if another run of this program has sent it.
    sent_at: Option<Instant>,
}

impl SeenOrders {
    /// The broker has these.
    pub(super) fn record_listed(&self, ids: impl IntoIterator<Item = String>) {
        let (mut sightings, now) = (self.sightings(), Instant::now());
        for id in ids {
            sightings.first_listed_at.entry(id).or_insert(now);
        }
    }

    /// The broker has these of the last day, and no others.
    pub(super) fn record_full_listing(&self, ids: impl IntoIterator<Item = String>) {
        self.record_listed(ids);
        self.sightings().has_full_listing = true;
    }

    /// Something has happened to this one.
    pub(super) fn record_streamed(&self, id: &str) {
        let now = Instant::now();
        self.sightings()
            .first_streamed_at
            .entry(id.to_owned())
            .or_insert(now);
    }

    /// Whether it is known what the broker has.
    pub(super) fn has_full_listing(&self) -> bool {
        self.sightings().has_full_listing
    }

    /// An order leaves now.
    pub(super) fn record_send(&self, name: &str) {
        let (mut sightings, now) = (self.sightings(), Instant::now());
        let is_new = |at: &Instant| now.duration_since(*at) < RETENTION;
        sightings.sent_at.retain(|_, at| is_new(at));
        sightings.first_streamed_at.retain(|_, at| is_new(at));
        // What is listed again after that is told by its time.
        sightings.first_listed_at.retain(|_, at| is_new(at));
        sightings.sent_at.insert(name.to_owned(), now);
    }

    /// These are replaced by what the broker has named.
    pub(super) fn record_replacement(&self, ids: impl Iterator<Item = String>, new: &str) {
        let (mut sightings, now) = (self.sightings(), Instant::now());
        sightings
            .replacements
            .retain(|_, (at, _)| now.duration_since(*at) < RETENTION);
        sightings
            .replacements
            .extend(ids.map(|id| (id, (now, new.to_owned()))));
    }

    /// What the broker has named in the place of an order.
    pub(super) fn replacement_of(&self, id: &str) -> Option<String> {
        self.sightings()
            .replacements
            .get(id)
            .map(|(_, new)| new.clone())
    }

    /// What was before the order of this name left.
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
    /// Whether the broker is known to have had this one already.
    pub(super) fn was_listed_before(&self, id: &str) -> bool {
        let at = self.sightings.first_listed_at.get(id);
        at.zip(self.sent_at)
            .is_some_and(|(at, sent_at)| *at < sent_at)
    }

    /// Whether it is known what was there at all.
    pub(super) fn is_known(&self) -> bool {
        self.sent_at.is_some()
    }

    /// Whether neither lists nor the stream have shown this one before.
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
        // Another run has sent it: nothing is known.
        let baseline = seen_orders.baseline_for("two");
        assert!(!baseline.was_listed_before("old") && !baseline.is_known());
    }
}
