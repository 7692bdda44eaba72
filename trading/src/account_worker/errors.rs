//! Tracks the broker errors and restrictions that delay orders, and words them for users.

use std::{convert::Infallible, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tidings_common::backoff::Backoff;
use tokio::sync::Notify;

use super::{
    AccountVerification, RETRY_DELAY,
    health::{BrokerHealth, RequestKind},
};
use crate::{
    broker::{Broker, BrokerError, RowKind, UnreadableRow},
    metrics::Metrics,
};

/// Delays between the retries of requests that no order is waiting for.
pub(super) const PROBE_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(250), Duration::from_secs(10));

/// An account's broker client, and what its responses have shown about the account.
pub(crate) struct BrokerConnection {
    pub(super) account_name: String,
    pub(super) broker: Box<dyn Broker>,
    verification_status: Mutex<AccountVerification>,
    /// Whether the user logs in through the trader, which then need not poll for the login.
    uses_oauth: bool,
    pub(super) metrics: Arc<Metrics>,
    health: Mutex<BrokerHealth>,
    /// Trading restriction reported by the broker.
    trading_restriction: Mutex<Option<String>>,
    /// Signalled when the user logs in at the broker, or requests recover.
    login_signal: Notify,
    /// Signalled when a request to the broker fails.
    probe_signal: Notify,
}

impl BrokerConnection {
    pub(super) fn new(
        account_name: &str,
        broker: Box<dyn Broker>,
        verification_status: AccountVerification,
        uses_oauth: bool,
        metrics: Arc<Metrics>,
    ) -> Self {
        Self {
            account_name: account_name.to_owned(),
            broker,
            verification_status: Mutex::new(verification_status),
            uses_oauth,
            metrics,
            health: Mutex::default(),
            trading_restriction: Mutex::default(),
            login_signal: Notify::new(),
            probe_signal: Notify::new(),
        }
    }

    pub(crate) fn verification_status(&self) -> AccountVerification {
        self.verification_status.lock().clone()
    }

    /// Returns an error if the broker is currently rate-limiting the account.
    pub(super) fn rate_limit_error(&self) -> Option<BrokerError> {
        self.broker
            .rate_limit_pause_remaining()
            .map(BrokerError::RateLimited)
    }

    pub(super) fn broker_error(&self) -> Option<BrokerError> {
        self.last_request_error()
            .or_else(|| self.rate_limit_error())
    }

    /// Returns the current broker error, worded for the user.
    pub(super) fn broker_error_message(&self) -> Option<String> {
        self.broker_error().map(|error| error.user_message())
    }

    /// Returns why the account needs another login or key, worded for the user.
    pub(crate) fn login_problem(&self) -> Option<String> {
        match self.verification_status() {
            AccountVerification::Disconnected => None,
            AccountVerification::CredentialsMismatch(reason) => Some(reason),
            _ => self
                .health
                .lock()
                .login_error()
                .map(BrokerError::user_message),
        }
    }

    /// Returns whether the account is confirmed, and no request to the broker is failing.
    pub(crate) fn is_working(&self) -> bool {
        self.verification_status() == AccountVerification::Confirmed
            && self.broker_error().is_none()
    }

    /// Applies the result of a request to the account's state and the metrics.
    pub(super) fn update_health<T>(&self, kind: RequestKind, result: &Result<T, BrokerError>) {
        let Err(error) = result else {
            self.metrics.record_broker_response();
            return self.clear_error(kind);
        };
        // One user's login says nothing about the broker.
        if !error.needs_login() {
            self.metrics.record_broker_failure();
        }
        if self.health.lock().record_error(kind, error) {
            tracing::warn!(account = %self.account_name, "{error}");
        }
        self.probe_signal.notify_one();
    }

    pub(super) fn clear_error(&self, kind: RequestKind) {
        if self.health.lock().record_success(kind) {
            tracing::info!(account = %self.account_name, "requests to the broker have recovered");
            self.login_signal.notify_waiters();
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
            // Only a request reveals a login at IBKR's gateway.
            BrokerError::ManualActionRequired { .. } if !self.uses_oauth => RETRY_DELAY * 10,
            _ if error.needs_login() => self.health.lock().refused_key_backoff.next_delay(),
            _ => delay,
        };
        match error.needs_login() {
            true => self.wait_for_login(delay).await,
            false => tokio::time::sleep(delay).await,
        }
    }

    /// Waits for a login, but no longer than `limit`.
    pub(super) async fn wait_for_login(&self, limit: Duration) {
        let _ = tokio::time::timeout(limit, self.login_signal.notified()).await;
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
        // Until the account is confirmed, the rows may name another user's positions.
        if self.verification_status() != AccountVerification::Confirmed {
            return Vec::new();
        }
        self.broker
            .unreadable_rows()
            .iter()
            .map(ToString::to_string)
            .collect()
    }

    /// Returns the trading restriction that the broker last reported.
    pub(crate) fn trading_restriction(&self) -> Option<String> {
        self.trading_restriction.lock().clone()
    }

    pub(super) async fn refresh_trading_restriction(&self) {
        let Ok(found) = self.broker.fetch_trading_restriction().await else {
            return;
        };
        let before = std::mem::replace(&mut *self.trading_restriction.lock(), found.clone());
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

    /// Clears login errors, and wakes the requests that wait for a login.
    pub(super) fn record_login(&self) {
        self.health.lock().clear_login_errors();
        let mut status = self.verification_status.lock();
        if *status == AccountVerification::Disconnected {
            *status = AccountVerification::Unconfirmed;
        }
        drop(status);
        self.login_signal.notify_waiters();
    }

    pub(super) fn set_verification_status(&self, status: AccountVerification) {
        *self.verification_status.lock() = status;
    }

    /// Returns the latest error among the kinds of request that are failing.
    pub(super) fn last_request_error(&self) -> Option<BrokerError> {
        self.health.lock().error().cloned()
    }

    /// Returns whether the failure of a request about one order concerns the whole account.
    pub(super) fn is_outage(&self, error: &BrokerError) -> bool {
        !matches!(
            error,
            BrokerError::OutcomeUnknown(_) | BrokerError::Rejected(_)
        ) || self.is_failing(RequestKind::OrderList)
            || self.is_failing(RequestKind::Balances)
    }

    pub(super) fn is_failing(&self, kind: RequestKind) -> bool {
        self.health.lock().is_failing(kind)
    }

    pub(super) async fn wait_for_failure(&self) {
        self.probe_signal.notified().await;
    }
}
