//! Why an operation was not done, and what that says of MongoDB.

use std::fmt;
use std::time::Duration;

/// Why an operation was not done. A write may still have taken place, unless a variant says
/// otherwise.
#[derive(Clone, Debug, thiserror::Error)]
pub enum MongoError {
    /// No answer within the deadline.
    #[error("no answer within {0:?}")]
    Timeout(Duration),
    /// Too many operations are under way, or were until the deadline. Nothing was done.
    #[error("too many operations are under way")]
    Busy,
    /// No server that could do it can be reached: it is away, or there is no primary just now.
    #[error("cannot be reached: {0}")]
    Unreachable(ErrorDetail),
    /// The user is unknown, the password wrong, or a right is missing. Nothing was done.
    #[error("access was refused: {0}")]
    AccessDenied(ErrorDetail),
    /// A document is not as it was expected. Nothing is wrong with MongoDB.
    #[error("a document cannot be read: {0}")]
    Malformed(ErrorDetail),
    /// A unique index has such a value already. Nothing is wrong with MongoDB.
    #[error("there is such a document already")]
    Duplicate(ErrorDetail),
    /// Anything else that the server or the driver said.
    #[error("the operation failed: {0}")]
    Failed(ErrorDetail),
}

/// What the server or the driver said.
#[derive(Clone, Debug)]
pub struct ErrorDetail {
    /// The kind of error alone, and shortened: what the server answered may quote documents.
    pub(super) message: String,
    /// The server's code, if it answered.
    pub(super) code: Option<i32>,
}

impl fmt::Display for ErrorDetail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl MongoError {
    /// Whether it says that MongoDB does not do its work, and trying again later is worth it.
    pub fn is_unhealthy(&self) -> bool {
        !matches!(self, Self::Busy | Self::Malformed(_) | Self::Duplicate(_))
    }

    /// The server's code for it, if it answered.
    pub fn code(&self) -> Option<i32> {
        match self {
            Self::Timeout(_) | Self::Busy => None,
            Self::Unreachable(detail)
            | Self::AccessDenied(detail)
            | Self::Malformed(detail)
            | Self::Duplicate(detail)
            | Self::Failed(detail) => detail.code,
        }
    }
}
