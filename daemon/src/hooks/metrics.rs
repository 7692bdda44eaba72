//! Metrics and failure logging of a hook.

use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;
use tidings_common::histogram::Histogram;

use super::{
    client::HookError,
    outage::{OutageLogEntry, OutageTracker},
};

/// Counters, latency and error state of one hook.
#[derive(Default)]
pub(crate) struct HookMetrics {
    /// Number of events that got a response.
    pub(crate) answered_event_count: AtomicU64,
    /// Number of events that got no valid response.
    pub(crate) unanswered_event_count: AtomicU64,
    /// Time from queueing an event until its response was handled.
    pub(crate) latency: Histogram,
    /// Error of the latest request, or `None` if it succeeded.
    last_error: Mutex<Option<HookError>>,
    outage_trackers: Mutex<OutageTrackers>,
}

/// Outage state of each operation whose failures are logged.
#[derive(Default)]
struct OutageTrackers {
    /// HTTP requests to the hook.
    http_requests: OutageTracker,
    /// Actions in the hook's responses.
    actions: OutageTracker,
    /// Writes of connection records to the store.
    store_writes: OutageTracker,
}

impl HookMetrics {
    /// Returns the error of the latest request, if it failed.
    pub(crate) fn last_error(&self) -> Option<HookError> {
        self.last_error.lock().clone()
    }

    /// Records the result of a request, and logs when the hook starts or stops failing.
    pub(super) fn record_request(&self, url: &str, error: Option<&HookError>) {
        *self.last_error.lock() = error.cloned();
        let failure = error.map(ToString::to_string);
        let line = self
            .outage_trackers
            .lock()
            .http_requests
            .record_attempt(failure);
        match line {
            Some(OutageLogEntry::Started(why)) => tracing::warn!(url, %why, "hook request failed"),
            Some(OutageLogEntry::Recovered) => tracing::info!(url, "hook has recovered"),
            Some(OutageLogEntry::FailureSummary(..)) | None => {}
        }
    }

    /// Records the result of an action that a response requested.
    pub(super) fn record_action_result(&self, url: &str, error: Option<String>) {
        let line = self.outage_trackers.lock().actions.record_attempt(error);
        if let Some(OutageLogEntry::Started(error)) = line {
            tracing::warn!(url, %error, "an action that a hook requested failed");
        }
    }

    /// Records the result of persisting connection records.
    pub(super) fn record_store_write(&self, url: &str, error: Option<String>) {
        let line = self
            .outage_trackers
            .lock()
            .store_writes
            .record_attempt(error);
        if let Some(OutageLogEntry::Started(error)) = line {
            tracing::warn!(url, %error, "failed to persist connected clients; after a crash this hook may miss their \
                 disconnects");
        }
    }

    /// Logs the failure counts of the last minute. `lost` is the number of reports that were
    /// dropped unreported.
    pub(super) fn log_failure_summary(&self, url: &str, lost: u64) {
        let (requests, actions, writes) = {
            let mut outages = self.outage_trackers.lock();
            (
                outages.http_requests.take_summary(),
                outages.actions.take_summary(),
                outages.store_writes.take_summary(),
            )
        };
        if let Some(OutageLogEntry::FailureSummary(failed, of, why)) = requests {
            tracing::warn!(url, failed, of, %why, "hook requests failed in the last minute");
        }
        if let Some(OutageLogEntry::FailureSummary(failed, of, error)) = actions {
            tracing::warn!(url, failed, of, %error, "actions that a hook requested failed in the last minute");
        }
        if let Some(OutageLogEntry::FailureSummary(failed, of, error)) = writes {
            tracing::warn!(url, failed, of, %error, "failed to persist connected clients; after a crash this hook may miss their \
                 disconnects");
        }
        if lost > 0 {
            tracing::error!(
                url,
                lost,
                "too many reports are pending for a hook; some disconnects, leaves or empty rooms \
                 will not be reported"
            );
        }
    }
}
