//! PURE: decides whether a sender's commands stay late, for the node's health.

use std::time::Duration;

use tokio::time::Instant;

/// Time in the queue from which a command is late.
const MAX_DELAY: Duration = Duration::from_secs(1);
/// Time for which commands may be late, as they are during a failover.
const GRACE_PERIOD: Duration = Duration::from_secs(4);

#[derive(Default)]
pub(super) struct LagDetector {
    late_since: Option<Instant>,
    is_lagging: bool,
}

impl LagDetector {
    /// Takes the time at which the oldest parked command was submitted. Returns whether the sender lags,
    /// if that has changed.
    pub(super) fn update(&mut self, parked_since: Option<Instant>, now: Instant) -> Option<bool> {
        let late_from = parked_since
            .map(|at| at + MAX_DELAY)
            .filter(|at| *at <= now);
        self.late_since = late_from.map(|at| self.late_since.unwrap_or(at));
        let is_lagging = self.late_since.is_some_and(|at| at + GRACE_PERIOD <= now);
        (std::mem::replace(&mut self.is_lagging, is_lagging) != is_lagging).then_some(is_lagging)
    }
}
