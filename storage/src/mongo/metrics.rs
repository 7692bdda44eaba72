//! Counters of MongoDB operations.

use super::MongoError;

/// Numbers of MongoDB operations by outcome, and of those in flight.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MongoMetrics {
    /// Operations that got a response, including malformed documents and duplicate keys.
    pub answered: u64,
    /// Operations that timed out.
    pub timed_out: u64,
    /// Operations for which no server was reachable.
    pub unreachable: u64,
    /// Operations that were denied access.
    pub refused: u64,
    /// Operations that failed for another reason.
    pub failed: u64,
    /// Operations rejected because too many were in flight.
    pub busy: u64,
    /// Operations currently in flight.
    pub in_flight: usize,
}

impl MongoMetrics {
    pub(super) fn count(&mut self, outcome: Result<(), &MongoError>) {
        *match outcome {
            Ok(()) | Err(MongoError::Malformed(_) | MongoError::Duplicate(_)) => &mut self.answered,
            Err(MongoError::Timeout(_)) => &mut self.timed_out,
            Err(MongoError::Unreachable(_)) => &mut self.unreachable,
            Err(MongoError::AccessDenied(_)) => &mut self.refused,
            Err(MongoError::Failed(_)) => &mut self.failed,
            Err(MongoError::Busy) => &mut self.busy,
        } += 1;
    }
}
