//! PURE: IBKR's responses about the brokerage session, and the errors that they lead to.

use hyper::StatusCode;
use serde::Deserialize;

use super::fields::text;
use crate::broker::{BrokerError, response::lenient};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct AuthStatus {
    #[serde(deserialize_with = "lenient")]
    pub(super) authenticated: Option<bool>,
    /// Whether another application holds the user's only session.
    #[serde(deserialize_with = "lenient")]
    pub(super) competing: bool,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Keepalive {
    #[serde(deserialize_with = "text")]
    pub(super) session: Option<String>,
    #[serde(deserialize_with = "lenient")]
    iserver: BrokerageSession,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct BrokerageSession {
    #[serde(rename = "authStatus", deserialize_with = "lenient")]
    status: AuthStatus,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct LoginAccounts {
    #[serde(deserialize_with = "lenient")]
    pub(super) accounts: Option<Vec<String>>,
    #[serde(rename = "selectedAccount", deserialize_with = "text")]
    selected: Option<String>,
    /// Whether the accounts are paper accounts. Without the field they count as live.
    #[serde(rename = "isPaper", deserialize_with = "lenient")]
    pub(super) is_paper: bool,
}

impl Keepalive {
    pub(super) fn has_session_ended(&self) -> bool {
        self.iserver.status.authenticated == Some(false)
    }
}

impl LoginAccounts {
    /// Returns the session's selected account, if the login has several.
    pub(super) fn selected_among_several(&self) -> Option<String> {
        let has_several = self.accounts.as_ref()?.len() > 1;
        self.selected.clone().filter(|_| has_several)
    }
}

/// Returns the error for when another application holds the user's only session.
pub(super) fn competing_session_error() -> BrokerError {
    BrokerError::ManualActionRequired {
        problem: "the user is logged in elsewhere, for example in the broker's app; the trader \
                  does not take over that session"
            .into(),
        remedy: "log out of the other session".into(),
    }
}

/// Returns the error for a session that cannot be opened. The gateway takes no key: it refuses
/// requests until a person logs in.
pub(super) fn login_refused_error(status: StatusCode, uses_oauth: bool) -> BrokerError {
    match status {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN if uses_oauth => {
            BrokerError::Unauthorized(status.to_string())
        }
        _ => BrokerError::ManualActionRequired {
            problem: "nobody is logged in at the broker".into(),
            remedy: "log in there".into(),
        },
    }
}
