//! PURE: orders whose state cannot be read, although the broker answers other requests.

use super::OrderBook;

/// Number of consecutive failed polls after which an order counts as unreadable.
const MAX_FAILED_POLLS: u32 = 3;

impl OrderBook {
    /// Records a failed poll. An unreadable order stays open, but no longer delays the others.
    pub(crate) fn on_poll_failed(&mut self, id: &str, is_outage: bool) {
        let counts = &mut self.failed_poll_counts;
        counts.retain(|id, _| self.orders.is_active(id));
        let count = counts.entry(id.to_owned()).or_default();
        *count = if is_outage {
            0
        } else {
            count.saturating_add(1)
        };
        if self.is_unreadable(id) {
            self.unreconciled_order_ids.remove(id);
        }
    }

    pub(crate) fn has_last_poll_failed(&self, id: &str) -> bool {
        self.failed_poll_counts.contains_key(id)
    }

    pub(crate) fn is_unreadable(&self, id: &str) -> bool {
        self.failed_poll_counts.get(id) >= Some(&MAX_FAILED_POLLS)
    }
}
