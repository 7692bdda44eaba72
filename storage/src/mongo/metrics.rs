//! What was asked of MongoDB, counted.

use super::MongoError;

/// Operations by how they ended, and how many have not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MongoFigures {
    /// Answered, also where a document could not be read or was there already.
    pub answered: u64,
    /// Not answered within the deadline.
    pub late: u64,
    /// No server could be reached.
    pub unreachable: u64,
    /// Access was refused.
    pub refused: u64,
    /// Failed otherwise.
    pub failed: u64,
    /// Not begun, as too many were under way.
    pub busy: u64,
    /// Under way now.
    pub under_way: usize,
}

impl MongoFigures {
    pub(super) fn count(&mut self, outcome: Result<(), &MongoError>) {
        *match outcome {
            Ok(()) | Err(MongoError::Malformed(_) | MongoError::Duplicate(_)) => &mut self.answered,
            Err(MongoError::Deadline(_)) => &mut self.late,
            Err(MongoError::Unreachable(_)) => &mut self.unreachable,
            Err(MongoError::Refused(_)) => &mut self.refused,
            Err(MongoError::Failed(_)) => &mut self.failed,
            Err(MongoError::Busy) => &mut self.busy,
        } += 1;
    }
}
