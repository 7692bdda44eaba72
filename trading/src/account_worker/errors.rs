//! Trouble that keeps orders from going out, as their users are told it.

use super::{AccountStatus, AccountWorker, lock};
use crate::broker::BrokerError;

impl AccountWorker {
    /// Why the broker takes nothing now, if that is so.
    pub(super) fn broker_error_message(&self) -> Option<String> {
        let error = lock(&self.last_error)
            .clone()
            .or_else(|| self.rate_limit_error());
        error.map(|error| error.user_message())
    }

    /// Why something was not done in time: who is told only that it was late looks for the reason in vain. Does not look
    /// into the book.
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

    /// Somebody has logged in at the broker: what was wrong may be over.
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

    /// Takes in whether the broker answers, without waiting for anything.
    pub(super) fn track_login_state<T>(&self, result: &Result<T, BrokerError>) {
        let needed_login = lock(&self.last_error)
            .as_ref()
            .is_some_and(BrokerError::needs_login);
        match result {
            Ok(_) if needed_login => self.record_success(),
            // Nobody may have an order now that would meet it.
            Err(error) if error.needs_login() => self.record_error(error),
            _ => {}
        }
    }

    /// Keeps what is wrong in mind, and says it once.
    pub(super) fn record_error(&self, error: &BrokerError) {
        let before = lock(&self.last_error).replace(error.clone());
        if before.as_ref() != Some(error) {
            self.log(&error.to_string());
        }
    }

    /// Why the broker takes no orders, or only some, as it said when it was last asked.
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
                self.log(&format!("the broker restricts it: {reason}"));
            }
            None if before.is_some() => self.log("the broker no longer restricts it"),
            _ => {}
        }
    }

    /// The broker's number for the account, once it is known.
    pub(crate) fn account_number(&self) -> Option<&str> {
        self.account_number.get().map(String::as_str)
    }
}
