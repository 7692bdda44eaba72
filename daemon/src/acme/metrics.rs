//! What operators see of the certificate's making.

use std::{fmt, sync::Mutex};

use super::{schedule::RetryState, store::StoredOrder};
use crate::{app::accounts::rfc3339, locks::lock};

/// What the CA has yet to do for an order; shown in plain words.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PendingOrder {
    /// When the order was made, Unix seconds.
    pub(crate) ordered_at: i64,
    /// Whether the CA has seen that the domains lead here.
    pub(crate) is_validated: bool,
}

impl fmt::Display for PendingOrder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ordered_at = u64::try_from(self.ordered_at).unwrap_or_default();
        let action = match self.is_validated {
            true => "to issue the certificate",
            false => "to see that the domains lead here, for the certificate",
        };
        let ordered_at = rfc3339(ordered_at.saturating_mul(1000));
        write!(f, "the CA {action} ordered at {ordered_at}")
    }
}

#[derive(Debug)]
pub(super) struct Metrics(Mutex<AcmeStatus>);

/// How it stands.
#[derive(Clone, Debug, Default)]
pub(crate) struct AcmeStatus {
    /// Certificates that were issued since the start.
    pub(crate) issued: u64,
    /// Attempts that have failed since the start.
    pub(crate) failed: u64,
    /// Those that have failed in a row.
    pub(crate) consecutive_failures: u32,
    /// When the CA is asked next, Unix seconds.
    pub(crate) next_attempt_at: i64,
    /// Why the last attempt failed, if it did.
    pub(crate) last_error: Option<String>,
    /// What the CA has yet to do, if an order is under way.
    pub(crate) pending_order: Option<PendingOrder>,
    /// What the log has named of that.
    logged_order: Option<PendingOrder>,
    /// The CA's page about when it wants the certificate renewed, if it names one.
    pub(crate) explanation_url: Option<String>,
}

impl Metrics {
    /// Begins with what an earlier run has left.
    pub(super) fn new(retry: RetryState, order: Option<&StoredOrder>) -> Self {
        let last_error = (retry.failures > 0).then(|| "failed before the last start".to_owned());
        Self(Mutex::new(AcmeStatus {
            consecutive_failures: retry.failures,
            next_attempt_at: retry.next_attempt_at,
            last_error,
            pending_order: order.map(StoredOrder::to_pending),
            ..AcmeStatus::default()
        }))
    }

    /// The CA has something to do. Whether that belongs into the log: once, and only if it `is_slow`.
    pub(super) fn record_pending_order(&self, pending: PendingOrder, is_slow: bool) -> bool {
        let mut status = lock(&self.0);
        status.pending_order = Some(pending);
        let is_new = is_slow && status.logged_order != Some(pending);
        if is_new {
            status.logged_order = Some(pending);
        }
        is_new
    }

    /// There is no order any more.
    pub(super) fn clear_pending_order(&self) {
        lock(&self.0).pending_order = None;
    }

    /// The order goes its way, whatever went wrong before.
    pub(super) fn clear_last_error(&self) {
        lock(&self.0).last_error = None;
    }

    pub(super) fn set_explanation_url(&self, url: Option<&str>) {
        lock(&self.0).explanation_url = url.map(str::to_owned);
    }

    pub(super) fn record_issued(&self) {
        let mut status = lock(&self.0);
        status.issued += 1;
        status.consecutive_failures = 0;
        status.last_error = None;
        status.pending_order = None;
    }

    pub(super) fn record_failure(&self, failures: u32, message: String) {
        let mut status = lock(&self.0);
        status.failed += 1;
        status.consecutive_failures = failures;
        status.last_error = Some(message);
    }

    pub(super) fn next_attempt_at(&self, next: i64) {
        lock(&self.0).next_attempt_at = next;
    }

    pub(super) fn status(&self) -> AcmeStatus {
        lock(&self.0).clone()
    }
}
