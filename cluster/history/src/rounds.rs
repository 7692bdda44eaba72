//! PURE: group commit for this node's appends, so that concurrent ones share their packets and
//! journal writes on every node.
//!
//! A *round* submits all queued appends. Later ones wait until it has completed. A single append
//! therefore leaves at once, and rounds grow with the load.

use std::{ops::Range, time::Duration};

use tokio::time::Instant;

/// Time after which a round no longer holds appends back, so that a failing node does not slow down
/// the slots of the others.
pub(super) const ROUND_TIMEOUT: Duration = Duration::from_millis(5);
/// Number of queued appends that leave without waiting. Larger batches would save little.
const MAX_QUEUED_APPENDS: usize = 256;

/// Queues appends while a round is in flight.
pub(super) struct AppendRounds<Append> {
    queue: Vec<Append>,
    /// The requests of the latest round.
    request_ids: Range<u64>,
    /// Number of those requests without a response.
    pending_count: u64,
    deadline: Instant,
}

impl<Append> AppendRounds<Append> {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            queue: Vec::new(),
            request_ids: 0..0,
            pending_count: 0,
            deadline: now,
        }
    }

    pub(super) fn push(&mut self, append: Append) {
        self.queue.push(append);
    }

    /// Returns whether there are queued appends that need not wait any longer.
    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.deadline().is_some_and(|deadline| {
            self.pending_count == 0 || now >= deadline || self.queue.len() >= MAX_QUEUED_APPENDS
        })
    }

    /// Returns the time by which the queued appends are due, if there are any.
    pub(super) fn deadline(&self) -> Option<Instant> {
        (!self.queue.is_empty()).then_some(self.deadline)
    }

    pub(super) fn take_queued(&mut self) -> Vec<Append> {
        std::mem::take(&mut self.queue)
    }

    /// Makes these requests the next round, unless one is still in flight.
    pub(super) fn on_submitted(&mut self, request_ids: Range<u64>, now: Instant) {
        if self.pending_count == 0 {
            self.pending_count = request_ids.end - request_ids.start;
            (self.request_ids, self.deadline) = (request_ids, now + ROUND_TIMEOUT);
        }
    }

    /// Records the response to any request.
    pub(super) fn on_completed(&mut self, request_id: u64) {
        self.pending_count -= u64::from(self.request_ids.contains(&request_id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Queues appends, and submits and returns those that are due.
    fn submit(rounds: &mut AppendRounds<u64>, ids: &[u64], now: Instant) -> Vec<u64> {
        ids.iter().for_each(|id| rounds.push(*id));
        if !rounds.is_due(now) {
            return Vec::new();
        }
        let due = rounds.take_queued();
        rounds.on_submitted(due[0]..due[0] + due.len() as u64, now);
        due
    }

    #[test]
    fn appends_wait_only_while_a_round_is_in_flight() {
        let now = Instant::now();
        let mut rounds = AppendRounds::new(now);
        assert_eq!(submit(&mut rounds, &[1], now), [1]);
        assert_eq!(rounds.deadline(), None);
        rounds.on_completed(1);
        assert_eq!(submit(&mut rounds, &[2, 3], now), [2, 3]);
        assert!(submit(&mut rounds, &[4], now).is_empty());
        rounds.on_completed(3);
        assert!(submit(&mut rounds, &[5], now).is_empty());
        rounds.on_completed(2);
        assert_eq!(submit(&mut rounds, &[], now), [4, 5]);
    }

    #[test]
    fn overdue_round_holds_nothing_back_until_it_completes() {
        let now = Instant::now();
        let (mut rounds, later) = (AppendRounds::new(now), now + ROUND_TIMEOUT);
        submit(&mut rounds, &[1], now);
        assert!(submit(&mut rounds, &[2], now).is_empty());
        assert_eq!(rounds.deadline(), Some(later));
        assert_eq!(submit(&mut rounds, &[], later), [2]);
        assert_eq!(submit(&mut rounds, &[3], later), [3]);
        rounds.on_completed(1);
        assert_eq!(submit(&mut rounds, &[4], later), [4]);
        rounds.on_completed(2);
        assert!(submit(&mut rounds, &[5], later).is_empty());
    }

    #[test]
    fn full_queue_does_not_wait() {
        let now = Instant::now();
        let mut rounds = AppendRounds::new(now);
        submit(&mut rounds, &[0], now);
        let ids: Vec<_> = (1..=MAX_QUEUED_APPENDS as u64).collect();
        assert_eq!(submit(&mut rounds, &ids, now), ids);
    }
}
