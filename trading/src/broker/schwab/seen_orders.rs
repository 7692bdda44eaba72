//! Tracks when each Schwab order was first seen. Schwab has no client ids, but an order seen before
//! a send cannot be the one sent, whatever responses and clocks suggest.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use parking_lot::{Mutex, MutexGuard};

/// Time for which the first appearance of an order is remembered.
const SEEN_ORDER_RETENTION_PERIOD: Duration = Duration::from_secs(2 * 24 * 3_600);

/// Orders seen since the trader started.
#[derive(Debug, Default)]
pub(super) struct SeenOrders(Mutex<SeenOrdersState>);

#[derive(Debug, Default)]
struct SeenOrdersState {
    /// Time at which each order first appeared in a response, by broker id.
    first_listed_at_by_broker_id: HashMap<String, Instant>,
    /// Time at which each order first appeared in the stream, by broker id.
    first_streamed_at_by_broker_id: HashMap<String, Instant>,
    /// Time at which each of our orders was sent, by client id.
    sent_at_by_client_id: HashMap<String, Instant>,
    /// Time and new broker id of each replacement requested by this process, by old broker id.
    replacements_by_old_id: HashMap<String, (Instant, String)>,
    /// Whether a full order list has been fetched.
    has_fetched_full_order_list: bool,
}

/// View of the orders that existed before one order was sent.
#[derive(Debug)]
pub(super) struct OrdersSeenBeforeSend<'a> {
    seen_orders: MutexGuard<'a, SeenOrdersState>,
    /// Time at which the order was sent. `None` if that was before a restart.
    sent_at: Option<Instant>,
}

impl SeenOrders {
    /// Records that the broker has these orders.
    pub(super) fn record_listed_orders(&self, ids: impl IntoIterator<Item = String>) {
        let (mut sightings, now) = (self.lock_state(), Instant::now());
        for id in ids {
            sightings
                .first_listed_at_by_broker_id
                .entry(id)
                .or_insert(now);
        }
    }

    /// Records a full list of the last day's orders.
    pub(super) fn record_full_order_list(&self, ids: impl IntoIterator<Item = String>) {
        self.record_listed_orders(ids);
        self.lock_state().has_fetched_full_order_list = true;
    }

    /// Records a stream update for an order.
    pub(super) fn record_streamed_order(&self, id: &str) {
        let now = Instant::now();
        self.lock_state()
            .first_streamed_at_by_broker_id
            .entry(id.to_owned())
            .or_insert(now);
    }

    /// Returns whether a full order list has been recorded.
    pub(super) fn has_fetched_full_order_list(&self) -> bool {
        self.lock_state().has_fetched_full_order_list
    }

    /// Records that an order is about to be sent, and prunes old entries.
    pub(super) fn record_order_send_time(&self, name: &str) {
        let (mut sightings, now) = (self.lock_state(), Instant::now());
        let is_new = |at: &Instant| now.duration_since(*at) < SEEN_ORDER_RETENTION_PERIOD;
        sightings.sent_at_by_client_id.retain(|_, at| is_new(at));
        sightings
            .first_streamed_at_by_broker_id
            .retain(|_, at| is_new(at));
        // An old order that is listed again is excluded by its entry time.
        sightings
            .first_listed_at_by_broker_id
            .retain(|_, at| is_new(at));
        sightings.sent_at_by_client_id.insert(name.to_owned(), now);
    }

    /// Records that the orders in `ids` were replaced by order `new`.
    pub(super) fn record_replacement(&self, ids: impl Iterator<Item = String>, new: &str) {
        let (mut sightings, now) = (self.lock_state(), Instant::now());
        sightings
            .replacements_by_old_id
            .retain(|_, (at, _)| now.duration_since(*at) < SEEN_ORDER_RETENTION_PERIOD);
        sightings
            .replacements_by_old_id
            .extend(ids.map(|id| (id, (now, new.to_owned()))));
    }

    /// Returns the id that Schwab announced for an order's replacement.
    pub(super) fn reported_replacement_id(&self, id: &str) -> Option<String> {
        self.lock_state()
            .replacements_by_old_id
            .get(id)
            .map(|(_, new)| new.clone())
    }

    /// Returns the orders that existed before the order with this client id was sent.
    pub(super) fn orders_seen_before_send(&self, name: &str) -> OrdersSeenBeforeSend<'_> {
        let seen_orders = self.lock_state();
        let sent_at = seen_orders.sent_at_by_client_id.get(name).copied();
        OrdersSeenBeforeSend {
            seen_orders,
            sent_at,
        }
    }

    fn lock_state(&self) -> MutexGuard<'_, SeenOrdersState> {
        self.0.lock()
    }
}

impl OrdersSeenBeforeSend<'_> {
    /// Returns whether an order appeared in a response before the send.
    pub(super) fn was_listed_before_send(&self, id: &str) -> bool {
        let at = self.seen_orders.first_listed_at_by_broker_id.get(id);
        at.zip(self.sent_at)
            .is_some_and(|(at, sent_at)| *at < sent_at)
    }

    /// Returns whether the time of the send is known, that is, this process sent the order.
    pub(super) fn is_send_time_known(&self) -> bool {
        self.sent_at.is_some()
    }

    /// Returns whether an order appeared in neither a response nor the stream before the send.
    pub(super) fn was_unseen_before_send(&self, id: &str) -> bool {
        let streamed = self
            .seen_orders
            .first_streamed_at_by_broker_id
            .get(id)
            .zip(self.sent_at);
        !self.was_listed_before_send(id) && streamed.is_none_or(|(at, sent_at)| *at >= sent_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orders_seen_before_send_are_excluded() {
        let seen_orders = SeenOrders::default();
        assert!(!seen_orders.has_fetched_full_order_list());
        seen_orders.record_full_order_list(["old".to_owned()]);
        seen_orders.record_streamed_order("told");
        seen_orders.record_order_send_time("one");
        seen_orders.record_listed_orders(["old".to_owned(), "new".to_owned()]);
        let baseline = seen_orders.orders_seen_before_send("one");
        assert!(
            baseline.was_listed_before_send("old")
                && !baseline.was_listed_before_send("new")
                && !baseline.was_listed_before_send("told")
        );
        assert_eq!(
            ["old", "told", "new", "other"].map(|id| baseline.was_unseen_before_send(id)),
            [false, false, true, true]
        );
        drop(baseline);
        // An order sent before a restart has no baseline.
        let baseline = seen_orders.orders_seen_before_send("two");
        assert!(!baseline.was_listed_before_send("old") && !baseline.is_send_time_known());
    }
}
