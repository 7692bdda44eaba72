//! Tracks the broker errors and restrictions that delay orders, and words them for users.

use super::{AccountVerification, AccountWorker, lock};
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
    pub(super) fn append_delay_cause(&self, message: &str) -> String {
        let reason = match self.verification_status() {
            _ if self.is_halted() => Some("halted".into()),
            AccountVerification::CredentialsMismatch(reason) => Some(reason),
            _ => self.broker_error_message(),
        };
        let reason = reason.filter(|reason| !message.contains(reason));
        reason.map_or_else(
            || message.to_owned(),
            |reason| format!("{message}: {reason}"),
        )
    }

    /// Called after a broker login. Clears login errors and wakes the waiting tasks.
    pub(crate) fn on_broker_login(&self) {
        lock(&self.last_error).take_if(|error| error.needs_login());
        let mut status = lock(&self.verification_status);
        if *status == AccountVerification::Disconnected {
            *status = AccountVerification::Unconfirmed;
        }
        drop(status);
        self.login_signal.notify_waiters();
        self.reconcile_signal.notify_one();
        self.book_changed_signal.notify_waiters();
    }

    /// Sets or clears the login error according to a request's result, without backing off.
    pub(super) fn update_login_error<T>(&self, result: &Result<T, BrokerError>) {
        let needed_login = lock(&self.last_error)
            .as_ref()
            .is_some_and(BrokerError::needs_login);
        match result {
            Ok(_) if needed_login => self.record_broker_success(),
            // Record it here, since no order may be active to hit the error.
            Err(error) if error.needs_login() => self.record_broker_error(error),
            _ => {}
        }
    }

    /// Stores a broker error, and logs it unless it repeats the previous one.
    pub(super) fn record_broker_error(&self, error: &BrokerError) {
        let before = lock(&self.last_error).replace(error.clone());
        if before.as_ref() != Some(error) {
            tracing::warn!(account = %self.account_name, "{error}");
        }
    }

    /// Describes the rows of the broker's lists that could not be read.
    pub(crate) fn unreadable_rows(&self) -> Vec<String> {
        self.broker
            .unreadable_rows()
            .iter()
            .map(ToString::to_string)
            .collect()
    }

    /// Returns the trading restriction that the broker last reported.
    pub(crate) fn trading_restriction(&self) -> Option<String> {
        lock(&self.trading_restriction).clone()
    }

    pub(super) async fn refresh_trading_restriction(&self) {
        let Ok(found) = self.broker.fetch_trading_restriction().await else {
            return;
        };
        let before = std::mem::replace(&mut *lock(&self.trading_restriction), found.clone());
        match found {
            Some(reason) if before.as_ref() != Some(&reason) => {
                tracing::warn!(account = %self.account_name, "the broker has restricted the account: {reason}");
            }
            None if before.is_some() => {
                tracing::info!(account = %self.account_name, "the broker has lifted the restriction")
            }
            _ => {}
        }
    }

    /// Returns the broker's account number, once known.
    pub(crate) fn account_number(&self) -> Option<&str> {
        self.account_number.get().map(String::as_str)
    }
}
