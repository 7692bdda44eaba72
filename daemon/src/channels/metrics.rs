//! Counts this process's subscriptions by outcome.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;
use tidings_common::{prometheus::MetricsPage, rejection_log::RejectionCounter};

use super::params::EventError;

/// Error codes that mean a fault of the node or its dependencies, and not of the request.
const FAILURE_CODES: [&str; 2] = ["unavailable", "too_large"];

/// The counters of all namespaces and channels.
pub(crate) static SUBSCRIPTIONS: SubscriptionMetrics = SubscriptionMetrics {
    accepted: AtomicU64::new(0),
    refused: AtomicU64::new(0),
    failed: RejectionCounter::new(),
    last_failure: Mutex::new(String::new()),
};

/// The outcomes of subscriptions since startup.
pub(crate) struct SubscriptionMetrics {
    accepted: AtomicU64,
    /// Requests that were invalid, forbidden or over a limit.
    refused: AtomicU64,
    /// Requests that ended with one of `FAILURE_CODES`.
    pub(crate) failed: RejectionCounter,
    last_failure: Mutex<String>,
}

impl SubscriptionMetrics {
    pub(super) fn record_accepted(&self) {
        self.accepted.fetch_add(1, Relaxed);
    }

    pub(super) fn record_error(&self, channel_name: &str, error: &EventError) {
        if FAILURE_CODES.contains(&&*error.code) {
            *self.last_failure.lock() =
                format!("subscribe:{channel_name} failed with {}", error.code);
            self.failed.record();
        } else {
            self.refused.fetch_add(1, Relaxed);
        }
    }

    /// Returns a sentence with the channel and the error code of the latest failure.
    pub(crate) fn describe_last_failure(&self) -> String {
        self.last_failure.lock().clone()
    }

    pub(crate) fn write_metrics(&self, page: &mut MetricsPage) {
        let help = "Subscriptions to channels. Refused ones were invalid, forbidden or over a limit; \
             failed ones got unavailable or too_large.";
        let samples = [
            (["accepted"], self.accepted.load(Relaxed) as f64),
            (["refused"], self.refused.load(Relaxed) as f64),
            (["failed"], self.failed.count() as f64),
        ];
        page.add_family("subscriptions_total", help, ["outcome"], samples);
    }
}
