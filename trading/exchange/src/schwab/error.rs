//! PURE: the reasons for which a request gets status 400.

use std::fmt::Display;

/// An invalid request, which has changed nothing.
#[derive(Debug, thiserror::Error)]
pub(super) enum RequestError {
    #[error("{0} is required")]
    Missing(&'static str),
    /// Holds a field's name and its value.
    #[error("unsupported {0} {1}")]
    Unsupported(&'static str, String),
    #[error("Invalid symbol {0}")]
    Symbol(String),
    /// Holds the rule of Schwab's API that the request breaks.
    #[error("{0}")]
    Rule(&'static str),
    /// Holds the message of a check that all simulated brokers share.
    #[error("{0}")]
    Invalid(String),
}

impl RequestError {
    pub(super) fn invalid(error: impl Display) -> Self {
        Self::Invalid(error.to_string())
    }
}
