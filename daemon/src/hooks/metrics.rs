//! How a hook does, for operators.

use std::sync::{Mutex, atomic::AtomicU64};

use super::{
    client::Trouble,
    outage::{Outage, OutageLine},
};
use crate::histogram::Histogram;
use crate::locks::lock;

/// How a hook does.
#[derive(Default)]
pub(crate) struct Figures {
    /// Events that were answered.
    pub(crate) answered: AtomicU64,
    /// Events that were not.
    pub(crate) unanswered: AtomicU64,
    /// From an event until its answer was dealt with.
    pub(crate) took: Histogram,
    /// What keeps it from answering; nothing while it does.
    trouble: Mutex<Option<Trouble>>,
    spells: Mutex<Spells>,
}

/// What the log knows to fail.
#[derive(Default)]
struct Spells {
    /// Requests.
    requests: Outage,
    /// Events that answers ask for.
    emits: Outage,
    /// Writing who is there.
    writes: Outage,
}

impl Figures {
    /// What keeps the hook from answering, if anything does.
    pub(crate) fn trouble(&self) -> Option<Trouble> {
        lock(&self.trouble).clone()
    }

    /// Notes whether a request was answered.
    pub(super) fn asked(&self, url: &str, trouble: Option<&Trouble>) {
        *lock(&self.trouble) = trouble.cloned();
        let failure = trouble.map(ToString::to_string);
        let line = lock(&self.spells).requests.tried(failure);
        match line {
            Some(OutageLine::Fails(why)) => tracing::warn!(url, %why, "a hook does not answer"),
            Some(OutageLine::Works) => tracing::info!(url, "the hook answers again"),
            Some(OutageLine::Count(..)) | None => {}
        }
    }

    /// Notes whether an event could be sent that an answer asked for.
    pub(super) fn emitted(&self, url: &str, error: Option<String>) {
        let line = lock(&self.spells).emits.tried(error);
        if let Some(OutageLine::Fails(error)) = line {
            tracing::warn!(url, %error, "a hook asked for an event that cannot be sent");
        }
    }

    /// Notes whether it could be written who is there.
    pub(super) fn wrote(&self, url: &str, error: Option<String>) {
        let line = lock(&self.spells).writes.tried(error);
        if let Some(OutageLine::Fails(error)) = line {
            tracing::warn!(url, %error, "a crash would hide from a hook that clients are gone");
        }
    }

    /// Says how often things have failed within the last minute. `lost` ends of connections are not told.
    pub(super) fn minute(&self, url: &str, lost: u64) {
        let (requests, emits, writes) = {
            let mut spells = lock(&self.spells);
            (
                spells.requests.minute(),
                spells.emits.minute(),
                spells.writes.minute(),
            )
        };
        if let Some(OutageLine::Count(failed, of, why)) = requests {
            tracing::warn!(url, failed, of, %why, "a hook has not answered all requests of the last minute");
        }
        if let Some(OutageLine::Count(failed, of, error)) = emits {
            tracing::warn!(url, failed, of, %error, "a hook asked for events that cannot be sent");
        }
        if let Some(OutageLine::Count(failed, of, error)) = writes {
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
