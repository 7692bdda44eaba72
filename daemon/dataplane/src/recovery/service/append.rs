//! Appends emits to the logs of their rooms.

use std::sync::atomic::AtomicBool;

use crate::peers::Patience;
use std::iter::repeat_n;
use std::sync::Arc;

use bytes::Bytes;

use tidings_history::{
    AppendBatch, AppendResultReceiver,
    slots::{MULTI_ROOM_ID_SUFFIX, RETRIED_ID_PREFIX},
};

use super::RecoveryService;
use crate::{cursor::room, event::Emit, recovery::event::LoggedEvent};

/// What happens to an append that the cluster cannot take in time.
#[derive(Clone, Debug, Default)]
pub(crate) enum AppendPolicy {
    /// It fails, and the sender retries.
    #[default]
    SenderRetries,
    /// The same, for the emits of one request. The flag is set once a peer's queue has refused one.
    SenderRetriesBatch(AppendBatch, Arc<AtomicBool>),
    /// The node retries it, because the sender never learns the outcome.
    NodeRetries,
    /// The node retries it, and the result is that of the last attempt.
    NodeRetriesAndReports,
}

impl AppendPolicy {
    /// Returns how long the sender waits for room in a peer's queue.
    pub(crate) fn patience(&self) -> Patience<'_> {
        match self {
            Self::SenderRetries => Patience::Limited,
            Self::SenderRetriesBatch(batch, is_refused) => Patience::Batch {
                deadline: batch.deadline,
                is_refused,
            },
            Self::NodeRetries | Self::NodeRetriesAndReports => Patience::Unlimited,
        }
    }

    pub(crate) fn is_retried_by_node(&self) -> bool {
        matches!(self, Self::NodeRetries | Self::NodeRetriesAndReports)
    }

    pub(crate) fn id_prefix(&self) -> &'static str {
        if self.is_retried_by_node() {
            RETRIED_ID_PREFIX
        } else {
            ""
        }
    }
}

/// An emit's entry in the log of one room.
#[derive(Clone)]
pub(crate) struct EntryDraft {
    id: Bytes,
    payload: Bytes,
}

impl EntryDraft {
    /// Returns the entry that each of `rooms` gets. Shards deliver one of the copies to each socket.
    pub(crate) fn for_rooms(emit: &Emit, rooms: &[Arc<str>], [prefix, id]: [&str; 2]) -> Self {
        let id = match rooms {
            _ if emit.request.rooms.len() <= 1 => [prefix, id].concat(),
            [room] => [prefix, id, " ", room].concat(),
            _ => [prefix, id, MULTI_ROOM_ID_SUFFIX].concat(),
        };
        Self {
            id: id.into(),
            payload: LoggedEvent::encode_emit(emit),
        }
    }
}

impl RecoveryService {
    /// Appends an emit's entry to each of `rooms` in call order, and returns one result for each.
    pub(crate) async fn append_to_room_logs(
        &self,
        namespace: &str,
        rooms: &[Arc<str>],
        entry: EntryDraft,
        policy: &mut AppendPolicy,
    ) -> Vec<AppendResultReceiver> {
        let count = rooms.len();
        let awaits_retries = matches!(policy, AppendPolicy::NodeRetriesAndReports);
        let mut own_batch = None;
        let mut batch = match policy {
            AppendPolicy::SenderRetries => {
                (count > 1).then(|| own_batch.insert(AppendBatch::default()))
            }
            AppendPolicy::SenderRetriesBatch(batch, _) => Some(batch),
            AppendPolicy::NodeRetries | AppendPolicy::NodeRetriesAndReports => None,
        };
        let deadline = batch.as_ref().and_then(|it| it.deadline);
        let mut submitted = Vec::with_capacity(count);
        for (room, EntryDraft { id, payload }) in rooms.iter().zip(repeat_n(entry, count)) {
            let key = room::room_log_key(namespace, room);
            let response = match awaits_retries {
                true => {
                    self.event_log
                        .submit_append_with_final_result(key, id, payload)
                        .await
                }
                false => {
                    self.event_log
                        .submit_append(key, id, payload, batch.as_deref_mut())
                        .await
                }
            };
            if let Some(batch) = &mut batch {
                // The deadline applies between emits only, or a retry might never reach the last rooms.
                batch.deadline = deadline.filter(|_| submitted.len() + 1 == count);
            }
            submitted.push(response);
        }
        submitted
    }
}
