//! Reads events for a replay, within the memory budget.

use std::{collections::HashSet, sync::Arc};

use tidings_history::{History, HistoryError, RecoveryOutcome, RoomEvents, slots::Entry};

use super::{
    catch_up::{CatchUp, CatchUpLog},
    replay::{MissedEvent, ReplayCache},
};
use crate::{
    cursor::{
        range::HistoryRange,
        room::room_log_key,
        slot::{Position, SlotNo, slot_of_room},
    },
    memory_budget::{MemoryBudget, ShedAction},
};

/// Reads the events of one client's replay.
pub(crate) struct ReplayReader<'a> {
    log: &'a History,
    cache: &'a ReplayCache,
    budget: &'a MemoryBudget,
    namespace: &'a str,
    /// Memory of the events that no other client was replaying.
    added_bytes: usize,
    pub(super) is_memory_short: bool,
    /// Hashes of the multi-room emits of which a catch-up has read a copy.
    pub(crate) copy_hashes: HashSet<u64>,
}

/// The reason why there is no replay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplayError {
    /// A retry would fail too.
    Impossible,
    RetryLater,
}

impl From<HistoryError> for ReplayError {
    fn from(_: HistoryError) -> Self {
        Self::RetryLater
    }
}

impl From<ReplayError> for RecoveryOutcome {
    fn from(error: ReplayError) -> Self {
        match error {
            ReplayError::Impossible => Self::Unrecoverable,
            ReplayError::RetryLater => Self::RetryLater,
        }
    }
}

impl<'a> ReplayReader<'a> {
    pub(super) fn new(
        log: &'a History,
        cache: &'a ReplayCache,
        budget: &'a MemoryBudget,
        namespace: &'a str,
    ) -> Self {
        Self {
            log,
            cache,
            budget,
            namespace,
            added_bytes: 0,
            is_memory_short: false,
            copy_hashes: HashSet::new(),
        }
    }

    /// Returns the copy of an entry that all its readers share.
    pub(super) fn share(
        &mut self,
        slot: SlotNo,
        entry: &Entry,
    ) -> Result<Arc<MissedEvent>, ReplayError> {
        let event = self
            .cache
            .share(self.namespace, slot, entry)
            .map_err(|error| {
                tracing::error!(%error, "failed to decode a stored event; it cannot be replayed");
                ReplayError::Impossible
            })?;
        // An event that another client is replaying costs nothing more.
        let is_new = Arc::strong_count(&event) == 1;
        self.added_bytes += if is_new { event.memory_bytes() } else { 0 };
        if is_new && self.budget.shed_if_required(ShedAction::RejectClient) {
            self.is_memory_short = true;
            // A replay that causes the shortage by itself would do so at every attempt.
            return Err(match self.added_bytes > self.budget.limit_bytes() / 8 {
                true => ReplayError::Impossible,
                false => ReplayError::RetryLater,
            });
        }
        Ok(event)
    }

    /// Reads a catch-up up to its room's `start`. `is_member` tells whether an `except` names the socket.
    /// With `others`, the socket's catch-ups, an emit to several of their rooms is read only once.
    pub(crate) async fn read_catch_up(
        &mut self,
        catch_up: &CatchUp,
        start: Position,
        is_member: &(dyn Fn(&str) -> bool + Sync),
        others: Option<&CatchUpLog>,
    ) -> Result<RoomEvents<Arc<MissedEvent>>, ReplayError> {
        let (log, slot) = (self.log, slot_of_room(&catch_up.room));
        let room = room_log_key(self.namespace, &catch_up.room);
        let keep = |entry: Arc<Entry>| {
            let event = self.share(slot, &entry)?;
            Ok::<_, ReplayError>(
                event
                    .exclusions()
                    .allow(is_member, |room| {
                        others.is_some_and(|it| it.get(room).is_some())
                    })
                    .then_some(event),
            )
        };
        let mut read = match (&catch_up.range, catch_up.after_position()) {
            (HistoryRange::Last(count), _) => {
                log.read_room_tail(&room, start, (*count as usize, usize::MAX), keep)
                    .await?
            }
            (HistoryRange::After(_), None) => RoomEvents {
                events: Vec::new(),
                is_complete: false,
            },
            (_, after) => {
                log.read_room_range(
                    &room,
                    (after.unwrap_or(Position { seq: 0, ..start }), start),
                    keep,
                )
                .await?
            }
        };
        if others.is_some() {
            read.events.retain(|event| {
                event
                    .copy_hash()
                    .is_none_or(|it| self.copy_hashes.insert(it))
            });
        }
        Ok(read)
    }
}
