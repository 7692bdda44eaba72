//! ACME errors and their classification.

use std::io;

use hyper::StatusCode;
use instant_acme::Problem;
use tidings_common::http_client::HttpError;

use super::{
    certificate::CertificateError,
    schedule::{RATE_LIMIT_BACKOFF_SECS, order_state},
};

/// Error from obtaining a certificate. The current certificate is unaffected.
#[derive(Debug, thiserror::Error)]
pub(super) enum AcmeError {
    /// The CA is unreachable or returned an error.
    #[error(transparent)]
    CaRequestFailed(#[from] instant_acme::Error),
    /// The CA could not validate the challenge.
    #[error("the CA failed to validate {domain}: {reason}")]
    ChallengeValidationFailed {
        domain: String,
        /// The CA's explanation.
        reason: String,
    },
    /// The CA does not offer the TLS-ALPN-01 challenge for this domain.
    #[error("the CA offers no TLS-ALPN-01 challenge for {0}")]
    NoTlsAlpnChallenge(String),
    /// The order has become invalid.
    #[error("the CA marked the order invalid: {0}")]
    OrderInvalid(String),
    /// The CA does not know the order.
    #[error("the CA does not know the pending order: {0}")]
    OrderNotFound(instant_acme::Error),
    /// The issued certificate cannot be served.
    #[error("the issued certificate cannot be used: {0}")]
    BadCertificate(#[from] CertificateError),
    /// The issued certificate does not cover all domains.
    #[error("the issued certificate does not cover all configured domains")]
    DomainMismatch,
    /// Generating a key or a challenge certificate failed.
    #[error("failed to generate a key: {0}")]
    KeyGeneration(#[from] rcgen::Error),
    /// Building the TLS configuration failed.
    #[error("failed to set up TLS: {0}")]
    TlsConfig(#[from] rustls::Error),
    /// The CA certificates in `acme.ca` cannot be loaded.
    #[error("acme.ca cannot be used: {0}")]
    InvalidCaCerts(String),
    /// Reading or writing the ACME state failed.
    #[error("failed to access ACME state in the data directory: {0}")]
    DiskIo(#[from] io::Error),
    /// The retry state cannot be persisted. No order is placed then, because restarts would bypass
    /// the backoff.
    #[error("not ordering a certificate, because the retry state cannot be persisted: {0}")]
    RetryStateNotSaved(io::Error),
}

impl AcmeError {
    /// Returns whether retrying the same request may succeed.
    pub(super) fn is_transient(&self) -> bool {
        match (self, self.status_and_problem_type()) {
            (Self::CaRequestFailed(_), Some((status, kind))) => {
                order_state::is_transient_error(status, kind)
            }
            // There was no response, or a malformed one.
            (Self::CaRequestFailed(_), None) => true,
            _ => false,
        }
    }

    /// Returns whether the pending order must be discarded.
    pub(super) fn invalidates_order(&self) -> bool {
        match self {
            Self::ChallengeValidationFailed { .. }
            | Self::NoTlsAlpnChallenge(_)
            | Self::OrderInvalid(_)
            | Self::OrderNotFound(_)
            | Self::BadCertificate(_)
            | Self::DomainMismatch => true,
            Self::CaRequestFailed(_)
            | Self::KeyGeneration(_)
            | Self::TlsConfig(_)
            | Self::InvalidCaCerts(_)
            | Self::DiskIo(_)
            | Self::RetryStateNotSaved(_) => false,
        }
    }

    /// Returns the number of seconds that the CA wants the client to wait before retrying.
    pub(super) fn retry_after_secs(&self) -> i64 {
        let retry_after = self
            .error_response()
            .and_then(|refused| refused.retry_after_secs);
        let limited = if self.has_problem_type("rateLimited") {
            RATE_LIMIT_BACKOFF_SECS
        } else {
            0
        };
        retry_after.unwrap_or(limited)
    }

    /// Returns whether the CA reported the problem type `name`.
    pub(super) fn has_problem_type(&self, name: &str) -> bool {
        self.status_and_problem_type()
            .is_some_and(|(_, kind)| kind == name)
    }

    /// Returns whether a failed order is worth retrying without the `replaces` field, which names
    /// the certificate being renewed (RFC 9773).
    ///
    /// This is the case if the CA rejected the order for a reason that does not apply to every
    /// order, or does not follow that RFC.
    pub(super) fn should_retry_as_non_renewal(&self) -> bool {
        let general_problems = [
            "accountDoesNotExist",
            "badNonce",
            "rateLimited",
            "userActionRequired",
        ];
        match (self, self.status_and_problem_type()) {
            (Self::CaRequestFailed(_), Some((_, kind))) => !general_problems.contains(&kind),
            (Self::CaRequestFailed(instant_acme::Error::Other(error)), None) => {
                !error.is::<TransportError>()
            }
            (
                Self::CaRequestFailed(
                    instant_acme::Error::Unsupported(_) | instant_acme::Error::Json(_),
                ),
                None,
            ) => true,
            _ => false,
        }
    }

    /// Wraps an error from fetching an order, detecting that the CA does not know the order.
    pub(super) fn from_order_lookup_error(error: instant_acme::Error) -> Self {
        let failure = Self::CaRequestFailed(error);
        let rejection = failure.status_and_problem_type();
        let is_lost =
            rejection.is_some_and(|(status, kind)| order_state::is_order_not_found(status, kind));
        match failure {
            Self::CaRequestFailed(error) if is_lost => Self::OrderNotFound(error),
            failure => failure,
        }
    }

    /// Returns the HTTP status and the ACME problem type of the CA's error response.
    pub(super) fn status_and_problem_type(&self) -> Option<(u16, &str)> {
        let Self::CaRequestFailed(error) = self else {
            return None;
        };
        if let instant_acme::Error::Api(problem) = error {
            return Some((problem.status.unwrap_or(400), short_problem_type(problem)));
        }
        let refused = self.error_response()?;
        let kind = refused.problem_document.as_ref().map(short_problem_type);
        Some((refused.status.as_u16(), kind.unwrap_or_default()))
    }

    fn error_response(&self) -> Option<&ErrorResponse> {
        match self {
            Self::CaRequestFailed(instant_acme::Error::Other(error)) => error.downcast_ref(),
            _ => None,
        }
    }
}

/// Returns a problem's type without the common URN prefix (RFC 8555, 6.7).
fn short_problem_type(problem: &Problem) -> &str {
    let name = problem.r#type.as_deref().unwrap_or_default();
    name.rsplit(':').next().unwrap_or_default()
}

/// The CA is unreachable or did not respond in time.
#[derive(Debug, thiserror::Error)]
#[error("request to the CA at {host} failed: {reason}")]
pub(super) struct TransportError {
    pub(super) host: String,
    pub(super) reason: HttpError,
}

/// An HTTP error response from the CA or from a proxy in front of it.
#[derive(Debug, thiserror::Error)]
#[error("the CA at {host} {}", self.describe())]
pub(super) struct ErrorResponse {
    pub(super) host: String,
    pub(super) status: StatusCode,
    /// The ACME problem document, if the body is one.
    pub(super) problem_document: Option<Problem>,
    /// URL that the operator should visit, for example to accept new terms (RFC 8555, 7.3.3).
    pub(super) operator_action_url: Option<String>,
    /// Value of the `Retry-After` header, in seconds.
    pub(super) retry_after_secs: Option<i64>,
}

impl ErrorResponse {
    fn describe(&self) -> String {
        let reason = match &self.problem_document {
            Some(problem) => format!("rejected the request: {problem}"),
            None => format!("responded with {}", self.status),
        };
        match &self.operator_action_url {
            Some(instance_url) => format!("{reason}; see {instance_url}"),
            None => reason,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ca_error(status: u16, problem: Option<&str>, retry_after_secs: Option<i64>) -> AcmeError {
        let refused = ErrorResponse {
            host: "ca.example".to_owned(),
            status: StatusCode::from_u16(status).unwrap(),
            problem_document: problem.map(|text| serde_json::from_str(text).unwrap()),
            operator_action_url: None,
            retry_after_secs,
        };
        AcmeError::CaRequestFailed(instant_acme::Error::Other(refused.into()))
    }

    #[test]
    fn errors_are_classified_by_problem_type_then_status() {
        let limit = r#"{"type": "urn:ietf:params:acme:error:rateLimited", "detail": "enough"}"#;
        let limited = ca_error(429, Some(limit), None);
        assert!(limited.is_transient() && limited.has_problem_type("rateLimited"));
        assert_eq!(
            [
                limited.retry_after_secs(),
                ca_error(429, Some(limit), Some(7)).retry_after_secs()
            ],
            [RATE_LIMIT_BACKOFF_SECS, 7]
        );
        assert!(
            limited
                .to_string()
                .starts_with("the CA at ca.example rejected the request")
        );
        let busy = ca_error(503, None, None);
        assert!(busy.is_transient() && !busy.invalidates_order());
        assert_eq!(
            busy.to_string(),
            "the CA at ca.example responded with 503 Service Unavailable"
        );
        assert_eq!(busy.retry_after_secs(), 0);
        assert!(!ca_error(403, None, None).is_transient());
        assert!(AcmeError::CaRequestFailed(instant_acme::Error::Str("an answer")).is_transient());
    }
}
