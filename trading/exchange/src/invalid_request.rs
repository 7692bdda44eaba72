//! The error for an invalid request to the control API or to Alpaca's API.

use tidings_trading_common::{http::RequestError, json_fields::FieldError};

/// The reason why a request is refused without any effect.
#[derive(Debug, thiserror::Error)]
pub(super) enum InvalidRequest {
    #[error(transparent)]
    Malformed(#[from] RequestError),
    #[error(transparent)]
    Field(#[from] FieldError),
    /// Holds the name of a parameter, and its value.
    #[error("invalid {0}: {1}")]
    Parameter(&'static str, String),
    #[error("{0} orders require no such limit or stop price")]
    SuperfluousPrice(&'static str),
    #[error("unsupported order class {0}")]
    OrderClass(String),
    #[error("opens: {0}")]
    OpeningTime(time::error::Parse),
    #[error("cash must be at most {0}")]
    TooMuchCash(i64),
    /// The request breaks the stated rule.
    #[error("{0}")]
    Rule(&'static str),
}
