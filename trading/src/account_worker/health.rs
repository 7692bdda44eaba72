//! PURE: the health of an account, as the broker's latest answers show it.

use std::time::Duration;

use tidings_common::backoff::Backoff;

use crate::broker::BrokerError;

/// Delays before a key or token that the broker refuses is tried again.
const REFUSED_KEY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(60));

/// Requests that can fail independently of each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestKind {
    Order,
    OrderList,
    Balances,
}

#[derive(Debug)]
pub(super) struct BrokerHealth {
    /// The error of each kind whose last request failed, oldest first.
    errors: Vec<(RequestKind, BrokerError)>,
    pub(super) refused_key_backoff: Backoff,
}

impl Default for BrokerHealth {
    fn default() -> Self {
        Self {
            errors: Vec::new(),
            refused_key_backoff: REFUSED_KEY_BACKOFF,
        }
    }
}

impl BrokerHealth {
    pub(super) fn error(&self) -> Option<&BrokerError> {
        self.errors.last().map(|(_, error)| error)
    }

    pub(super) fn login_error(&self) -> Option<&BrokerError> {
        self.errors
            .iter()
            .map(|(_, error)| error)
            .rfind(|error| error.needs_login())
    }

    pub(super) fn is_failing(&self, kind: RequestKind) -> bool {
        self.errors.iter().any(|(failing, _)| *failing == kind)
    }

    /// Records an error, and returns whether it is a new one.
    pub(super) fn record_error(&mut self, kind: RequestKind, error: &BrokerError) -> bool {
        let is_new = self.errors.iter().all(|(_, known)| known != error);
        self.errors.retain(|(failing, _)| *failing != kind);
        self.errors.push((kind, error.clone()));
        is_new
    }

    /// Records a success, and returns whether it has ended all trouble.
    pub(super) fn record_success(&mut self, kind: RequestKind) -> bool {
        let had_errors = !self.errors.is_empty();
        self.clear_login_errors();
        self.errors.retain(|(failing, _)| *failing != kind);
        had_errors && self.errors.is_empty()
    }

    pub(super) fn clear_login_errors(&mut self) {
        self.errors.retain(|(_, error)| !error.needs_login());
        self.refused_key_backoff.reset();
    }
}
