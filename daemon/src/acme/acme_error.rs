//! Why there is no certificate.

use std::{error::Error, io};

use hyper::StatusCode;
use instant_acme::Problem;

use super::{
    certificate::Unusable,
    schedule::{LIMITED, order_state},
};

/// Why there is no certificate. The old one is as it was.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    /// The CA does not answer, or says no.
    #[error(transparent)]
    Ca(#[from] instant_acme::Error),
    /// The CA did not see the proof.
    #[error("the CA could not see that {domain} leads here: {why}")]
    NotProved {
        domain: String,
        /// What the CA says.
        why: String,
    },
    /// The CA knows no way that this node can go.
    #[error("the CA offers no TLS-ALPN-01 for {0}")]
    NoChallenge(String),
    /// The order can come to no certificate any more.
    #[error("the CA has ended the order: {0}")]
    Ended(String),
    /// The CA has no such order.
    #[error("the CA knows nothing of the order that was under way: {0}")]
    Lost(instant_acme::Error),
    /// What the CA sent cannot be shown.
    #[error("the CA's certificate cannot be used: {0}")]
    Unusable(#[from] Unusable),
    /// What the CA sent is for other names.
    #[error("the CA's certificate is not for all of the domains")]
    OtherNames,
    /// A key or a certificate of this node's own could not be made.
    #[error("a key could not be made: {0}")]
    Key(#[from] rcgen::Error),
    /// What was made cannot be shown.
    #[error("TLS cannot be set up: {0}")]
    Tls(#[from] rustls::Error),
    /// Nobody can vouch for the CA.
    #[error("acme.ca cannot be used: {0}")]
    Authorities(String),
    /// What must be kept could not be.
    #[error("the data folder: {0}")]
    Disk(#[from] io::Error),
    /// What cannot be counted is not asked: restarts would hammer the CA.
    #[error("the CA is not asked: attempts cannot be counted: {0}")]
    Uncounted(io::Error),
}

impl Failure {
    /// Whether the same may succeed a little later.
    pub(super) fn may_pass(&self) -> bool {
        match (self, self.refusal()) {
            (Self::Ca(_), Some((status, kind))) => order_state::may_pass(status, kind),
            // There was no answer, or none that makes sense.
            (Self::Ca(_), None) => true,
            _ => false,
        }
    }

    /// Whether the order that was under way is of no use any more.
    pub(super) fn ends_order(&self) -> bool {
        match self {
            Self::NotProved { .. }
            | Self::NoChallenge(_)
            | Self::Ended(_)
            | Self::Lost(_)
            | Self::Unusable(_)
            | Self::OtherNames => true,
            Self::Ca(_)
            | Self::Key(_)
            | Self::Tls(_)
            | Self::Authorities(_)
            | Self::Disk(_)
            | Self::Uncounted(_) => false,
        }
    }

    /// For how many seconds the CA wants to be left alone.
    pub(super) fn rest(&self) -> i64 {
        let told = self.refused().and_then(|refused| refused.rest);
        let limited = if self.is_problem("rateLimited") {
            LIMITED
        } else {
            0
        };
        told.unwrap_or(limited)
    }

    /// Whether the CA has named this type of problem.
    pub(super) fn is_problem(&self, name: &str) -> bool {
        self.refusal().is_some_and(|(_, kind)| kind == name)
    }

    /// Whether an order may do that names no certificate to replace: the CA says no, and not to all
    /// orders, or does not do as RFC 9773 has it.
    pub(super) fn is_of_replacing(&self) -> bool {
        let of_all = [
            "accountDoesNotExist",
            "badNonce",
            "rateLimited",
            "userActionRequired",
        ];
        match (self, self.refusal()) {
            (Self::Ca(_), Some((_, kind))) => !of_all.contains(&kind),
            (Self::Ca(instant_acme::Error::Other(error)), None) => !error.is::<NoAnswer>(),
            (
                Self::Ca(instant_acme::Error::Unsupported(_) | instant_acme::Error::Json(_)),
                None,
            ) => true,
            _ => false,
        }
    }

    /// Why the CA does not show an order.
    pub(super) fn of_order(error: instant_acme::Error) -> Self {
        let failure = Self::Ca(error);
        let refusal = failure.refusal();
        let is_lost = refusal.is_some_and(|(status, kind)| order_state::is_unknown(status, kind));
        match failure {
            Self::Ca(error) if is_lost => Self::Lost(error),
            failure => failure,
        }
    }

    /// The status and the kind of problem that the CA answered with.
    pub(super) fn refusal(&self) -> Option<(u16, &str)> {
        let Self::Ca(error) = self else { return None };
        if let instant_acme::Error::Api(problem) = error {
            return Some((problem.status.unwrap_or(400), kind(problem)));
        }
        let refused = self.refused()?;
        let kind = refused.problem.as_ref().map(kind);
        Some((refused.status.as_u16(), kind.unwrap_or_default()))
    }

    fn refused(&self) -> Option<&Refused> {
        match self {
            Self::Ca(instant_acme::Error::Other(error)) => error.downcast_ref(),
            _ => None,
        }
    }
}

/// The type of a problem without what all have in common (RFC 8555, 6.7).
fn kind(problem: &Problem) -> &str {
    let name = problem.r#type.as_deref().unwrap_or_default();
    name.rsplit(':').next().unwrap_or_default()
}

/// The CA cannot be reached, or does not answer.
#[derive(Debug, thiserror::Error)]
#[error("the CA at {host}: {why}")]
pub(super) struct NoAnswer {
    pub(super) host: String,
    pub(super) why: Box<dyn Error + Send + Sync>,
}

/// The CA, or a server in front of it, says no.
#[derive(Debug, thiserror::Error)]
#[error("the CA at {host} {}", self.said())]
pub(super) struct Refused {
    pub(super) host: String,
    pub(super) status: StatusCode,
    /// Its reason, if the answer has one.
    pub(super) problem: Option<Problem>,
    /// Where its customer is to look, such as at terms that have changed (RFC 8555, 7.3.3).
    pub(super) page: Option<String>,
    /// For how many seconds it wants to be left alone.
    pub(super) rest: Option<i64>,
}

impl Refused {
    fn said(&self) -> String {
        let why = match &self.problem {
            Some(problem) => format!("says no: {problem}"),
            None => format!("answers {}", self.status),
        };
        match &self.page {
            Some(page) => format!("{why}; see {page}"),
            None => why,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(status: u16, problem: Option<&str>, rest: Option<i64>) -> Failure {
        let refused = Refused {
            host: "ca.example".to_owned(),
            status: StatusCode::from_u16(status).unwrap(),
            problem: problem.map(|text| serde_json::from_str(text).unwrap()),
            page: None,
            rest,
        };
        Failure::Ca(instant_acme::Error::Other(refused.into()))
    }

    #[test]
    fn a_refusal_is_known_by_its_type_and_else_by_its_status() {
        let limit = r#"{"type": "urn:ietf:params:acme:error:rateLimited", "detail": "enough"}"#;
        let limited = refused(429, Some(limit), None);
        assert!(limited.may_pass() && limited.is_problem("rateLimited"));
        assert_eq!(
            [limited.rest(), refused(429, Some(limit), Some(7)).rest()],
            [LIMITED, 7]
        );
        assert!(
            limited
                .to_string()
                .starts_with("the CA at ca.example says no")
        );
        let busy = refused(503, None, None);
        assert!(busy.may_pass() && !busy.ends_order());
        assert_eq!(
            busy.to_string(),
            "the CA at ca.example answers 503 Service Unavailable"
        );
        assert_eq!(busy.rest(), 0);
        assert!(!refused(403, None, None).may_pass());
        assert!(Failure::Ca(instant_acme::Error::Str("an answer")).may_pass());
    }
}
