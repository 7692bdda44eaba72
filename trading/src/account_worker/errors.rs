//! Tracks the broker errors and restrictions that delay orders, and words them for users.

use std::{convert::Infallible, time::Duration};

use tidings_common::backoff::Backoff;

use super::{AccountVerification, AccountWorker, RETRY_DELAY, RequestKind, lock};
use crate::broker::{BrokerError, RowKind, UnreadableRow};

/// Delays between the retries of requests that no order is waiting for.
pub(super) const PROBE_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(250), Duration::from_secs(10));

impl AccountWorker {
    pub(super) fn broker_error(&self) -> Option<BrokerError> {
        let error = lock(&self.health).error().cloned();
        error.or_else(|| self.rate_limit_error())
    }

    /// Returns the current broker error, worded for the user.
    pub(super) fn broker_error_message(&self) -> Option<String> {
        self.broker_error().map(|error| error.user_message())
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
        lock(&self.health).clear_login_errors();
        let mut status = lock(&self.verification_status);
        if *status == AccountVerification::Disconnected {
            *status = AccountVerification::Unconfirmed;
        }
        drop(status);
        self.login_signal.notify_waiters();
        self.reconcile_signal.notify_one();
        self.book_changed_signal.notify_waiters();
    }

    /// Applies the result of a request to the account's state and the metrics.
    pub(super) fn update_health<T>(&self, kind: RequestKind, result: &Result<T, BrokerError>) {
        let Err(error) = result else {
            self.metrics.record_broker_response();
            return self.clear_error(kind);
        };
        // An account that waits for a person makes no request that could fail.
        if !matches!(error, BrokerError::ManualActionRequired { .. }) {
            self.metrics.record_broker_failure();
        }
        if lock(&self.health).record_error(kind, error) {
            tracing::warn!(account = %self.account_name, "{error}");
        }
        self.probe_signal.notify_one();
    }

    fn clear_error(&self, kind: RequestKind) {
        if lock(&self.health).record_success(kind) {
            tracing::info!(account = %self.account_name, "requests to the broker have recovered");
        }
    }

    /// Records that the broker has answered a request about an order.
    pub(super) fn record_broker_success(&self) {
        self.update_health(RequestKind::Order, &Ok(()));
    }

    /// Waits before a retry, for `delay` unless the error calls for another time.
    pub(super) async fn back_off_after_error(&self, error: &BrokerError, delay: Duration) {
        let delay = match error {
            BrokerError::RateLimited(delay) => *delay,
            BrokerError::Unauthorized(_) => lock(&self.health).refused_key_backoff.next_delay(),
            BrokerError::ManualActionRequired { .. } => RETRY_DELAY * 10,
            _ => delay,
        };
        match error.needs_login() {
            // A login ends the backoff early.
            true => drop(tokio::time::timeout(delay, self.login_signal.notified()).await),
            false => tokio::time::sleep(delay).await,
        }
    }

    /// Repeats the kinds of request that have failed, so that an idle account recovers with the broker.
    pub(super) async fn probe_while_failing(&self) -> Infallible {
        let is_failing = |kind| lock(&self.health).is_failing(kind);
        let mut backoff = PROBE_BACKOFF;
        loop {
            let Some(error) = self.broker_error() else {
                backoff.reset();
                self.probe_signal.notified().await;
                continue;
            };
            self.back_off_after_error(&error, backoff.next_delay())
                .await;
            // Open orders retry their own requests.
            let is_stale =
                is_failing(RequestKind::Order) && !self.order_book().has_pending_requests();
            if is_stale || is_failing(RequestKind::OrderList) {
                let listed = self.broker.list_orders(true).await;
                self.update_health(RequestKind::OrderList, &listed);
                if is_stale && listed.is_ok() {
                    self.clear_error(RequestKind::Order);
                }
            }
            if is_failing(RequestKind::Balances) {
                // The result updates the health.
                let _ = self.fetch_account_snapshot().await;
            }
        }
    }

    /// Logs each row that cannot be read, once.
    pub(super) async fn log_unreadable_rows(&self) -> Infallible {
        let mut logged = Vec::new();
        loop {
            let rows = self.broker.unreadable_rows();
            for row in rows.iter().filter(|row| !logged.contains(*row)) {
                tracing::warn!(account = %self.account_name, "{row}");
            }
            logged = rows;
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    pub(super) fn unreadable_positions(&self) -> impl Iterator<Item = UnreadableRow> {
        self.broker
            .unreadable_rows()
            .into_iter()
            .filter(|row| row.kind == RowKind::Position)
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
