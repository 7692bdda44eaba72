//! Tracks whether an account's notifications and portfolio reach the gateway.

use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;

/// Target by which log filters select these messages.
const LOG_TARGET: &str = "tidings_trader::account_worker";

/// Outcome of the latest requests to the gateway for one account.
pub(crate) struct GatewayStatus {
    account_name: String,
    /// Error from the last notification, if it failed.
    last_notification_error: Mutex<Option<String>>,
    /// Whether the gateway has the latest portfolio.
    pub(crate) has_latest_portfolio: AtomicBool,
}

impl GatewayStatus {
    pub(super) fn new(account_name: &str) -> Self {
        Self {
            account_name: account_name.to_owned(),
            last_notification_error: Mutex::default(),
            has_latest_portfolio: AtomicBool::new(false),
        }
    }

    /// Records the result of the latest notification to the gateway (`None` for success). Logs only
    /// when notifications start or stop failing.
    pub(crate) fn set_notification_error(&self, error: Option<String>) {
        let had_error =
            std::mem::replace(&mut *self.last_notification_error.lock(), error.clone()).is_some();
        match error {
            Some(reason) if !had_error => {
                tracing::warn!(target: LOG_TARGET, account = %self.account_name, "failed to notify the user: {reason}")
            }
            None if had_error => {
                tracing::info!(target: LOG_TARGET, account = %self.account_name, "notifications to the user have recovered")
            }
            _ => {}
        }
    }

    pub(super) fn notification_error(&self) -> Option<String> {
        self.last_notification_error.lock().clone()
    }
}
