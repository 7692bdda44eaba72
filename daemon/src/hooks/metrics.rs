//! Metrics and failure logging of a hook.

use std::sync::{Mutex, atomic::AtomicU64};

use super::{
    client::HookError,
    outage::{Outage, OutageLog},
};
use crate::histogram::Histogram;
use crate::locks::lock;

/// Counters, latency and error state of one hook.
#[derive(Default)]
pub(crate) struct HookMetrics {
    /// Number of events that got a response.
    pub(crate) answered: AtomicU64,
    /// Number of events that got no valid response.
    pub(crate) unanswered: AtomicU64,
    /// Time from queueing an event until its response was handled.
    pub(crate) latency: Histogram,
    /// Error of the latest request, or `None` if it succeeded.
    last_error: Mutex<Option<HookError>>,
    outages: Mutex<Outages>,
}

/// Outage state of each operation whose failures are logged.
#[derive(Default)]
struct Outages {
    /// HTTP requests to the hook.
    requests: Outage,
    /// Emits requested by the hook's responses.
    emits: Outage,
    /// Writes of connection records to the store.
    writes: Outage,
}

impl HookMetrics {
    /// Returns the error of the latest request, if it failed.
    pub(crate) fn last_error(&self) -> Option<HookError> {
        lock(&self.last_error).clone()
    }

    /// Records the result of a request, and logs when the hook starts or stops failing.
    pub(super) fn record_request(&self, url: &str, error: Option<&HookError>) {
        *lock(&self.last_error) = error.cloned();
        let failure = error.map(ToString::to_string);
        let line = lock(&self.outages).requests.record(failure);
        match line {
            Some(OutageLog::Started(why)) => tracing::warn!(url, %why, "hook request failed"),
            Some(OutageLog::Recovered) => tracing::info!(url, "hook has recovered"),
            Some(OutageLog::Summary(..)) | None => {}
        }
    }

    /// Records the result of an emit that a response requested.
    pub(super) fn record_emit(&self, url: &str, error: Option<String>) {
        let line = lock(&self.outages).emits.record(error);
        if let Some(OutageLog::Started(error)) = line {
            tracing::warn!(url, %error, "failed to send an emit that a hook requested");
        }
    }

    /// Records the result of persisting connection records.
    pub(super) fn record_write(&self, url: &str, error: Option<String>) {
        let line = lock(&self.outages).writes.record(error);
        if let Some(OutageLog::Started(error)) = line {
            tracing::warn!(url, %error, "failed to persist connected clients; after a crash this hook may miss their \
                 disconnects");
        }
    }

    /// Logs the failure counts of the last minute. `lost` is the number of disconnects that were
    /// dropped unreported.
    pub(super) fn log_summary(&self, url: &str, lost: u64) {
        let (requests, emits, writes) = {
            let mut outages = lock(&self.outages);
            (
                outages.requests.take_summary(),
                outages.emits.take_summary(),
                outages.writes.take_summary(),
            )
        };
        if let Some(OutageLog::Summary(failed, of, why)) = requests {
            tracing::warn!(url, failed, of, %why, "hook requests failed in the last minute");
        }
        if let Some(OutageLog::Summary(failed, of, error)) = emits {
            tracing::warn!(url, failed, of, %error, "emits that a hook requested failed in the last minute");
        }
        if let Some(OutageLog::Summary(failed, of, error)) = writes {
            tracing::warn!(url, failed, of, %error, "failed to persist connected clients; after a crash this hook may miss their \
                 disconnects");
        }
        if lost > 0 {
            tracing::error!(
                url,
                lost,
                "too many disconnects are pending for a hook; some were dropped and will not be \
                 reported"
            );
        }
    }
}
