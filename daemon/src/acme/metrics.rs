//! ACME status for health checks and metrics.

use std::fmt;

use parking_lot::Mutex;
use tidings_util::timestamp::format_rfc3339;

use super::{schedule::RetryState, store::StoredOrder};

/// Progress of a pending order. `Display` describes the step that the CA has yet to complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PendingOrder {
    /// Creation time of the order, in Unix seconds.
    pub(crate) ordered_at: i64,
    /// Whether the CA has validated the domains.
    pub(crate) has_validated_domains: bool,
}

impl fmt::Display for PendingOrder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ordered_at = u64::try_from(self.ordered_at).unwrap_or_default();
        let action = match self.has_validated_domains {
            true => "to issue the certificate",
            false => "to validate the domains for the certificate",
        };
        let ordered_at = format_rfc3339(ordered_at.saturating_mul(1000));
        write!(f, "the CA {action} ordered at {ordered_at}")
    }
}

#[derive(Debug)]
pub(super) struct AcmeMetrics(Mutex<AcmeStatus>);

/// Snapshot of the ACME client's state and counters.
#[derive(Clone, Debug, Default)]
pub(crate) struct AcmeStatus {
    /// Certificates issued since startup.
    pub(crate) issued_certificate_count: u64,
    /// Failed attempts since startup.
    pub(crate) failed_attempt_count: u64,
    /// Failed attempts since the last success.
    pub(crate) consecutive_failures: u32,
    /// Time of the next attempt, in Unix seconds.
    pub(crate) next_attempt_at: i64,
    /// Error of the last attempt, if it failed.
    pub(crate) last_error: Option<String>,
    /// The pending order, if any.
    pub(crate) pending_order: Option<PendingOrder>,
    /// The order state that was last logged.
    last_logged_order: Option<PendingOrder>,
    /// URL at which the CA explains its suggested renewal window, if it provides one.
    pub(crate) renewal_explanation_url: Option<String>,
}

impl AcmeMetrics {
    /// Initializes the status from the previous run's state.
    pub(super) fn new(retry: RetryState, order: Option<&StoredOrder>) -> Self {
        let last_error =
            (retry.consecutive_failures > 0).then(|| "failed before the last restart".to_owned());
        Self(Mutex::new(AcmeStatus {
            consecutive_failures: retry.consecutive_failures,
            next_attempt_at: retry.next_attempt_at,
            last_error,
            pending_order: order.map(StoredOrder::to_pending_order),
            ..AcmeStatus::default()
        }))
    }

    /// Records the pending order's progress. Returns whether the caller should log it, which is
    /// once per order state and only if `is_slow`.
    pub(super) fn record_pending_order(&self, pending: PendingOrder, is_slow: bool) -> bool {
        let mut status = self.0.lock();
        status.pending_order = Some(pending);
        let is_new = is_slow && status.last_logged_order != Some(pending);
        if is_new {
            status.last_logged_order = Some(pending);
        }
        is_new
    }

    pub(super) fn clear_pending_order(&self) {
        self.0.lock().pending_order = None;
    }

    /// Clears the last error because the order is making progress again.
    pub(super) fn clear_last_error(&self) {
        self.0.lock().last_error = None;
    }

    pub(super) fn set_renewal_explanation_url(&self, url: Option<&str>) {
        self.0.lock().renewal_explanation_url = url.map(str::to_owned);
    }

    pub(super) fn record_certificate_issued(&self) {
        let mut status = self.0.lock();
        status.issued_certificate_count += 1;
        status.consecutive_failures = 0;
        status.last_error = None;
        status.pending_order = None;
    }

    pub(super) fn record_failure(&self, failures: u32, message: String) {
        let mut status = self.0.lock();
        status.failed_attempt_count += 1;
        status.consecutive_failures = failures;
        status.last_error = Some(message);
    }

    pub(super) fn set_next_attempt_at(&self, next: i64) {
        self.0.lock().next_attempt_at = next;
    }

    pub(super) fn status(&self) -> AcmeStatus {
        self.0.lock().clone()
    }
}
