//! The part of a webhook's state that survives a restart.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    path::Path,
};

use serde::{Deserialize, Serialize};
use tidings_common::files;

/// Origin of events that can be offered more than once.
#[derive(Clone, Copy, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum EventSource {
    Orders,
    ExternalTrades,
    Restore,
    Login,
    LoginProblem,
}

#[derive(Clone, Deserialize, Serialize)]
pub(super) struct Message {
    /// Account that the message is about.
    pub(super) account_name: String,
    pub(super) text: String,
    /// In Unix ms.
    pub(super) queued_at: u64,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Outbox {
    /// Fingerprint of the webhook that the messages are for.
    pub(super) webhook: String,
    /// Message that is being posted, and that Discord has not confirmed.
    pub(super) in_flight: Option<Message>,
    pub(super) messages: VecDeque<Message>,
    /// Ids in the latest offer of each account and source. All of them have been queued.
    pub(super) offered_ids: BTreeMap<String, BTreeMap<EventSource, BTreeSet<String>>>,
}

impl Outbox {
    /// Returns `None` if the file does not exist.
    pub(super) fn load(path: &Path) -> Option<Self> {
        let bytes = files::read_if_exists(path).transpose()?;
        let parsed = bytes.and_then(|bytes| Ok(serde_json::from_slice::<Self>(&bytes)?));
        let mut outbox = parsed.unwrap_or_else(|error| {
            let file = path.display();
            tracing::warn!("failed to read {file}, so its messages are lost: {error}");
            Self::default()
        });
        if let Some(message) = outbox.in_flight.take() {
            outbox.messages.push_front(message);
        }
        Some(outbox)
    }

    pub(super) fn save(&self, path: &Path) {
        let write = || files::write_atomic(path, &serde_json::to_vec(self)?);
        if let Err(error) = write() {
            let file = path.display();
            tracing::warn!("failed to write {file}, so a restart may repeat messages: {error}");
        }
    }
}
