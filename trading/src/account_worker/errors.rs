//! Tracks the broker errors and restrictions that delay orders, and words them for users.

use super::{AccountStatus, AccountWorker, lock};
use crate::broker::BrokerError;

impl AccountWorker {
    /// Returns the current broker error, worded for the user.
    pub(super) fn broker_error_message(&self) -> Option<String> {
        let error = lock(&self.last_error)
            .clone()
            .or_else(|| self.rate_limit_error());
        error.map(|error| error.user_message())
    }

    /// Appends the cause of a delay (a halt, an account mismatch or a broker error) to a
    /// missed-deadline message. Does not lock the book.
    pub(super) fn with_delay_cause(&self, message: &str) -> String {
        let reason = match self.status() {
            _ if self.is_halted() => Some("halted".into()),
            AccountStatus::Mismatch(reason) => Some(reason),
            _ => self.broker_error_message(),
        };
        let reason = reason.filter(|reason| !message.contains(reason));
        reason.map_or_else(
            || message.to_owned(),
            |reason| format!("{message}: {reason}"),
        )
    }

    /// Called after a broker login. Clears login errors and wakes the waiting tasks.
    pub(crate) fn on_login(&self) {
        lock(&self.last_error).take_if(|error| error.needs_login());
        let mut status = lock(&self.status);
        if *status == AccountStatus::Disconnected {
            *status = AccountStatus::Unconfirmed;
        }
        drop(status);
        self.login_completed.notify_waiters();
        self.reconcile_needed.notify_one();
        self.changed.notify_waiters();
    }

    /// Sets or clears the login error according to a request's result, without backing off.
    pub(super) fn track_login_state<T>(&self, result: &Result<T, BrokerError>) {
        let needed_login = lock(&self.last_error)
            .as_ref()
            .is_some_and(BrokerError::needs_login);
        match result {
            Ok(_) if needed_login => self.record_success(),
            // Record it here, since no order may be active to hit the error.
            Err(error) if error.needs_login() => self.record_error(error),
            _ => {}
        }
    }

    /// Stores a broker error, and logs it unless it repeats the previous one.
    pub(super) fn record_error(&self, error: &BrokerError) {
        let before = lock(&self.last_error).replace(error.clone());
        if before.as_ref() != Some(error) {
            self.log(&error.to_string());
        }
    }

    /// Returns the trading restriction that the broker last reported.
    pub(crate) fn restriction(&self) -> Option<String> {
        lock(&self.restriction).clone()
    }

    pub(super) async fn refresh_restriction(&self) {
        let Ok(found) = self.broker.restriction().await else {
            return;
        };
        let before = std::mem::replace(&mut *lock(&self.restriction), found.clone());
        match found {
            Some(reason) if before.as_ref() != Some(&reason) => {
                self.log(&format!("the broker has restricted the account: {reason}"));
            }
            None if before.is_some() => self.log("the broker has lifted the restriction"),
            _ => {}
        }
    }

    /// Returns the broker's account number, once known.
    pub(crate) fn account_number(&self) -> Option<&str> {
        self.account_number.get().map(String::as_str)
    }
}
