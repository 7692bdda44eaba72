//! Errors of the HTTP client, classified by whether the request may have been sent.

use std::{error::Error, iter::successors, time::Duration};

pub(super) type BoxError = Box<dyn Error + Send + Sync>;

/// Error for a request that got no complete response.
///
/// May display only the outermost message; [`format_error_chain`] adds the causes.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// No connection was established. The request was not sent.
    #[error(transparent)]
    Connect(BoxError),
    /// The connection closed before any of the request was written. The request was not sent.
    #[error(transparent)]
    ClosedBeforeSend(BoxError),
    /// The response is missing, truncated, malformed or too large. The request may have been sent.
    #[error(transparent)]
    IncompleteResponse(BoxError),
    /// The timeout expired. The request may have been sent.
    #[error("no response within {0:?}")]
    Timeout(Duration),
}

impl HttpError {
    /// Returns whether the request certainly was not sent.
    pub fn is_request_unsent(&self) -> bool {
        matches!(self, Self::Connect(_) | Self::ClosedBeforeSend(_))
    }

    /// Classifies an error from the connection pool.
    pub(super) fn from_pool_error(error: reqwest::Error) -> Self {
        // A URL may hold a secret, and the outermost message says nothing else.
        let error = error.without_url();
        let message = format_error_chain(error.source().unwrap_or(&error)).into();
        let mut causes = successors(error.source(), |&cause| cause.source());
        if error.is_connect() || error.is_builder() {
            Self::Connect(message)
        } else if causes.any(|it| it.downcast_ref().is_some_and(hyper::Error::is_canceled)) {
            Self::ClosedBeforeSend(message)
        } else {
            Self::IncompleteResponse(message)
        }
    }

    /// Classifies an error from an established connection.
    pub(super) fn from_connection_error(error: hyper::Error) -> Self {
        if error.is_canceled() {
            Self::ClosedBeforeSend(error.into())
        } else {
            Self::IncompleteResponse(error.into())
        }
    }
}

/// Formats an error with its chain of sources, since the outermost message alone is rarely useful.
pub fn format_error_chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text = format!("{text}: {error}");
        cause = error.source();
    }
    crate::tls_error::clarify(text)
}
