//! Counters of MongoDB operations.

use super::MongoError;

/// Numbers of MongoDB operations by outcome, and of those in flight.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MongoMetrics {
    /// Operations that got a response, including malformed documents and duplicate keys.
    pub answered_count: u64,
    /// Operations that timed out.
    pub timed_out_count: u64,
    /// Operations for which no server was reachable.
    pub unreachable_count: u64,
    /// Operations that were denied access.
    pub access_denied_count: u64,
    /// Operations that failed for another reason.
    pub failed_count: u64,
    /// Operations rejected because too many were in flight.
    pub rejected_as_busy_count: u64,
    /// Operations currently in flight.
    pub in_flight_count: usize,
}

impl MongoMetrics {
    pub(super) fn record_outcome(&mut self, outcome: Result<(), &MongoError>) {
        *match outcome {
            Ok(()) | Err(MongoError::MalformedDocument(_) | MongoError::DuplicateKey(_)) => {
                &mut self.answered_count
            }
            Err(MongoError::Timeout(_)) => &mut self.timed_out_count,
            Err(MongoError::Unreachable(_)) => &mut self.unreachable_count,
            Err(MongoError::AccessDenied(_)) => &mut self.access_denied_count,
            Err(MongoError::Failed(_)) => &mut self.failed_count,
            Err(MongoError::Busy) => &mut self.rejected_as_busy_count,
        } += 1;
    }
}
