//! What was asked of MongoDB, counted.

use super::MongoError;

/// Operations by how they ended, and how many have not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MongoMetrics {
    /// Answered, also where a document could not be read or was there already.
    pub answered: u64,
    /// Not answered within the deadline.
    pub timed_out: u64,
    /// No server could be reached.
    pub unreachable: u64,
    /// Access was refused.
    pub refused: u64,
    /// Failed otherwise.
    pub failed: u64,
    /// Not begun, as too many were under way.
    pub busy: u64,
    /// Under way now.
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
