//! How a hook does, for operators.

use std::sync::{Mutex, atomic::AtomicU64};

use super::{
    client::HookError,
    outage::{Outage, OutageLog},
};
use crate::histogram::Histogram;
use crate::locks::lock;

/// How a hook does.
#[derive(Default)]
pub(crate) struct HookMetrics {
    /// Events that were answered.
    pub(crate) answered: AtomicU64,
    /// Events that were not.
    pub(crate) unanswered: AtomicU64,
    /// From an event until its answer was dealt with.
    pub(crate) latency: Histogram,
    /// What keeps it from answering; nothing while it does.
    last_error: Mutex<Option<HookError>>,
    outages: Mutex<Outages>,
}

/// What the log knows to fail.
#[derive(Default)]
struct Outages {
    /// Requests.
    requests: Outage,
    /// Events that answers ask for.
    emits: Outage,
    /// Writing who is there.
    writes: Outage,
}

impl HookMetrics {
    /// What keeps the hook from answering, if anything does.
    pub(crate) fn last_error(&self) -> Option<HookError> {
        lock(&self.last_error).clone()
    }

    /// Notes whether a request was answered.
    pub(super) fn record_request(&self, url: &str, error: Option<&HookError>) {
        *lock(&self.last_error) = error.cloned();
        let failure = error.map(ToString::to_string);
        let line = lock(&self.outages).requests.record(failure);
        match line {
            Some(OutageLog::Started(why)) => tracing::warn!(url, %why, "a hook does not answer"),
            Some(OutageLog::Recovered) => tracing::info!(url, "the hook answers again"),
            Some(OutageLog::Summary(..)) | None => {}
        }
    }

    /// Notes whether an event could be sent that an answer asked for.
    pub(super) fn record_emit(&self, url: &str, error: Option<String>) {
        let line = lock(&self.outages).emits.record(error);
        if let Some(OutageLog::Started(error)) = line {
            tracing::warn!(url, %error, "a hook asked for an event that cannot be sent");
        }
    }

    /// Notes whether it could be written who is there.
    pub(super) fn record_write(&self, url: &str, error: Option<String>) {
        let line = lock(&self.outages).writes.record(error);
        if let Some(OutageLog::Started(error)) = line {
            tracing::warn!(url, %error, "a crash would hide from a hook that clients are gone");
        }
    }

    /// Says how often things have failed within the last minute. `lost` ends of connections are not told.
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
            tracing::warn!(url, failed, of, %why, "a hook has not answered all requests of the last minute");
        }
        if let Some(OutageLog::Summary(failed, of, error)) = emits {
            tracing::warn!(url, failed, of, %error, "a hook asked for events that cannot be sent");
        }
        if let Some(OutageLog::Summary(failed, of, error)) = writes {
            tracing::warn!(url, failed, of, %error, "a crash would hide from a hook that clients are gone");
        }
        if lost > 0 {
            tracing::error!(
                url,
                lost,
                "too many ends of connections wait for a hook: some are not told"
            );
        }
    }
}
