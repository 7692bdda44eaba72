//! PURE: tracks which MongoDB operations are failing, and since when.
//!
//! Each kind of operation is tracked separately. A server can answer pings and fail every `find`,
//! and its health would otherwise flap.

use std::collections::BTreeMap;

/// Time after which a failure that was not retried is discarded, provided that MongoDB answers
/// pings.
const FAILURE_TTL_MS: u64 = 15_000;

/// Last known health of MongoDB.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MongoHealth {
    /// No operation has completed yet.
    Unknown,
    /// No operation is currently failing.
    Up,
    /// At least one kind of operation is failing.
    Degraded {
        /// Start of the failure, in Unix milliseconds.
        since_ms: u64,
        /// The operation and its error message, without secrets.
        reason: String,
    },
}

/// The kinds of operation that are currently failing.
#[derive(Default)]
pub(super) struct HealthTracker {
    failures_by_operation: BTreeMap<&'static str, Failure>,
    has_completed_any_operation: bool,
}

struct Failure {
    first_failed_at_ms: u64,
    last_failed_at_ms: u64,
    reason: String,
}

impl HealthTracker {
    /// Records a success. Returns whether health changed to `Up`.
    pub(super) fn record_success(&mut self, operation: &str) -> bool {
        let first = !std::mem::replace(&mut self.has_completed_any_operation, true);
        let was_last = self.failures_by_operation.remove(operation).is_some()
            && self.failures_by_operation.is_empty();
        first || was_last
    }

    /// Records a failure. Returns whether health changed to `Degraded`.
    pub(super) fn record_failure(
        &mut self,
        operation: &'static str,
        reason: &str,
        now_ms: u64,
    ) -> bool {
        self.has_completed_any_operation = true;
        let was_healthy = self.failures_by_operation.is_empty();
        let failing = self
            .failures_by_operation
            .entry(operation)
            .or_insert(Failure {
                first_failed_at_ms: now_ms,
                last_failed_at_ms: now_ms,
                reason: String::new(),
            });
        failing.last_failed_at_ms = now_ms;
        reason.clone_into(&mut failing.reason);
        was_healthy
    }

    /// Discards failures that have not recurred for `FAILURE_TTL_MS`. Called after a successful
    /// ping, which suggests that the failed operations work again too.
    pub(super) fn expire_stale_failures(&mut self, now_ms: u64) {
        self.failures_by_operation
            .retain(|_, failing| now_ms.saturating_sub(failing.last_failed_at_ms) < FAILURE_TTL_MS);
    }

    pub(super) fn health(&self) -> MongoHealth {
        let oldest = self
            .failures_by_operation
            .iter()
            .min_by_key(|(_, it)| it.first_failed_at_ms);
        match oldest {
            Some((operation, failing)) => MongoHealth::Degraded {
                since_ms: failing.first_failed_at_ms,
                reason: format!("{operation}: {}", failing.reason),
            },
            None if self.has_completed_any_operation => MongoHealth::Up,
            None => MongoHealth::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn degraded_health(since_ms: u64, reason: &str) -> MongoHealth {
        let reason = reason.to_owned();
        MongoHealth::Degraded { since_ms, reason }
    }

    #[test]
    fn degraded_health_reports_start_of_oldest_ongoing_failure() {
        let mut tracker = HealthTracker::default();
        assert_eq!(tracker.health(), MongoHealth::Unknown);
        assert!(
            tracker.record_success("ping"),
            "the first result changes health"
        );
        assert!(tracker.record_failure("find", "gone", 5));
        assert!(!tracker.record_failure("find", "still gone", 9));
        assert!(!tracker.record_failure("ping", "gone", 7));
        assert_eq!(tracker.health(), degraded_health(5, "find: still gone"));
        assert!(!tracker.record_success("find"), "pings still fail");
        assert_eq!(tracker.health(), degraded_health(7, "ping: gone"));
        assert!(tracker.record_success("ping"));
        assert_eq!(tracker.health(), MongoHealth::Up);
        assert!(!tracker.record_success("ping"));
    }

    #[test]
    fn stale_failures_expire_once_pings_succeed() {
        let mut tracker = HealthTracker::default();
        tracker.record_failure("find", "gone", 1000);
        tracker.record_success("ping");
        tracker.expire_stale_failures(1000 + FAILURE_TTL_MS - 1);
        assert_eq!(tracker.health(), degraded_health(1000, "find: gone"));
        tracker.expire_stale_failures(1000 + FAILURE_TTL_MS);
        assert_eq!(tracker.health(), MongoHealth::Up);
    }
}
