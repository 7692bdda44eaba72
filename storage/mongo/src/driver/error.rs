//! Errors of MongoDB operations.

use std::fmt;
use std::time::Duration;

/// Error of a MongoDB operation. A write may still have been applied, unless a variant says
/// otherwise.
#[derive(Clone, Debug, thiserror::Error)]
pub enum MongoError {
    /// No response within the timeout.
    #[error("no answer within {0:?}")]
    Timeout(Duration),
    /// Too many operations are in flight, or were until the timeout. The operation was not started.
    #[error("too many operations are in flight")]
    Busy,
    /// No suitable server is reachable: MongoDB is down, or there is currently no primary.
    #[error("cannot be reached: {0}")]
    Unreachable(ErrorDetail),
    /// Authentication failed or a privilege is missing. The operation was not applied.
    #[error("access was refused: {0}")]
    AccessDenied(ErrorDetail),
    /// A document has an unexpected structure. MongoDB itself is healthy.
    #[error("cannot decode a document: {0}")]
    MalformedDocument(ErrorDetail),
    /// A unique index already contains the value. MongoDB itself is healthy.
    #[error("the document already exists")]
    DuplicateKey(ErrorDetail),
    /// Any other server or driver error.
    #[error("the operation failed: {0}")]
    Failed(ErrorDetail),
}

/// Message and code of a server or driver error.
#[derive(Clone, Debug)]
pub struct ErrorDetail {
    /// The driver's error kind as text, truncated because the server's response may quote
    /// documents.
    pub(super) message: String,
    /// The server's error code, if it responded.
    pub(super) code: Option<i32>,
}

impl fmt::Display for ErrorDetail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl MongoError {
    /// Returns whether the error indicates a problem with MongoDB, so that a later retry may
    /// succeed.
    pub fn indicates_unhealthy_server(&self) -> bool {
        !matches!(
            self,
            Self::Busy | Self::MalformedDocument(_) | Self::DuplicateKey(_)
        )
    }

    /// Returns the server's error code, if it responded.
    pub fn code(&self) -> Option<i32> {
        match self {
            Self::Timeout(_) | Self::Busy => None,
            Self::Unreachable(detail)
            | Self::AccessDenied(detail)
            | Self::MalformedDocument(detail)
            | Self::DuplicateKey(detail)
            | Self::Failed(detail) => detail.code,
        }
    }
}
