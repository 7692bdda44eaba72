//! Reads events for a replay, within the memory budget.

use std::{
    collections::HashSet,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
};

use futures_util::future::try_join_all;
use parking_lot::Mutex;
use tidings_common::memory::{MemoryCharge, MemoryUse};
use tidings_history::{
    History, HistoryError, LogReader, RecoveryOutcome, RoomEvents, slots::Entry,
};
use tokio::sync::SemaphorePermit;

use super::{
    catch_up::{CatchUp, CatchUpLog},
    replay::{MissedEvent, ReplayCache},
    throttle::ReplayThrottle,
};
use crate::{
    cursor::{
        range::HistoryRange,
        room::room_log_key,
        slot::{Position, SlotNo, slot_of_room},
    },
    memory_budget::{MemoryBudget, ShedAction},
};

/// Memory of a received copy apart from its entry, room and id: allocations and lookup tables.
const COPY_OVERHEAD_BYTES: usize = 192;

/// Reads the events of one client's replay.
pub(crate) struct ReplayReader<'a> {
    log: &'a History,
    cache: &'a ReplayCache,
    budget: &'a MemoryBudget,
    throttle: &'a ReplayThrottle,
    _permit: Option<SemaphorePermit<'a>>,
    namespace: &'a str,
    /// Memory of the received copies, and of the events that no other client was replaying.
    added_bytes: AtomicUsize,
    copies_charge: Mutex<MemoryCharge>,
    is_memory_short: AtomicBool,
}

/// The events of one catch-up.
pub(crate) type CatchUpRead = RoomEvents<Arc<MissedEvent>>;

/// The state of a socket that decides which earlier events exclude it.
#[derive(Clone, Copy)]
pub(crate) struct CatchUpRecipient<'a> {
    /// Tells whether a name in an `except` selects the socket.
    pub(crate) is_member: &'a (dyn Fn(&str) -> bool + Sync),
    /// The socket's catch-ups, if it gets an emit to several of their rooms only once.
    pub(crate) catch_ups: Option<&'a CatchUpLog>,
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
    /// Waits until `throttle` admits the replay.
    pub(super) async fn start(
        log: &'a History,
        cache: &'a ReplayCache,
        budget: &'a MemoryBudget,
        throttle: &'a ReplayThrottle,
        namespace: &'a str,
    ) -> Self {
        Self {
            log,
            cache,
            budget,
            throttle,
            _permit: throttle.admit().await,
            namespace,
            added_bytes: AtomicUsize::new(0),
            copies_charge: Mutex::new(MemoryUse::ClientQueues.charge(0)),
            is_memory_short: AtomicBool::new(false),
        }
    }

    /// Returns whether a read has failed for lack of memory.
    pub(super) fn is_memory_short(&self) -> bool {
        self.is_memory_short.load(Relaxed)
    }

    /// Returns the copy of an entry that all its readers share.
    pub(super) fn share(
        &self,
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
        if Arc::strong_count(&event) == 1 {
            self.add_memory(event.memory_bytes())?;
        }
        Ok(event)
    }

    /// Charges for a copy that the client has received (rule *once*), until the reader is dropped.
    pub(super) fn charge_received_copy(&self, copy: &Entry) -> Result<(), ReplayError> {
        let bytes = size_of::<Entry>() + copy.encoded_len() + COPY_OVERHEAD_BYTES;
        let mut charge = self.copies_charge.lock();
        let total_bytes = charge.bytes() + bytes;
        charge.set(total_bytes);
        self.add_memory(bytes)
    }

    /// Attributes charged memory to this replay, and fails if the node is short of memory.
    fn add_memory(&self, bytes: usize) -> Result<(), ReplayError> {
        self.added_bytes.fetch_add(bytes, Relaxed);
        if self.budget.shed_if_required(ShedAction::RejectClient) {
            self.is_memory_short.store(true, Relaxed);
            self.throttle.on_memory_short();
            // A replay that causes the shortage by itself would do so at every attempt.
            let is_too_large = self.added_bytes.load(Relaxed) > self.budget.limit_bytes() / 8;
            return Err(match is_too_large {
                true => ReplayError::Impossible,
                false => ReplayError::RetryLater,
            });
        }
        Ok(())
    }

    /// Reads catch-ups concurrently, each up to its room's start. `finish` takes each result
    /// as it arrives, and ends all reads by failing. Its values keep the order of `catch_ups`.
    pub(crate) async fn read_catch_ups<T>(
        &self,
        catch_ups: &[(Position, CatchUp)],
        recipient: CatchUpRecipient<'_>,
        finish: fn(&CatchUp, Result<CatchUpRead, ReplayError>) -> Result<T, ReplayError>,
    ) -> Result<Vec<T>, ReplayError> {
        let mut reads = Vec::with_capacity(catch_ups.len());
        for (log, (start, catch_up)) in self.log.readers(catch_ups.len()).zip(catch_ups) {
            reads.push(async move {
                let read = self.read_catch_up(log, catch_up, *start, recipient).await;
                finish(catch_up, read)
            });
        }
        try_join_all(reads).await
    }

    async fn read_catch_up(
        &self,
        mut log: LogReader<'_>,
        catch_up: &CatchUp,
        start: Position,
        recipient: CatchUpRecipient<'_>,
    ) -> Result<CatchUpRead, ReplayError> {
        let slot = slot_of_room(&catch_up.room);
        let room = room_log_key(self.namespace, &catch_up.room);
        let keep = |entry: Arc<Entry>| {
            let event = self.share(slot, &entry)?;
            Ok::<_, ReplayError>(
                event
                    .exclusions
                    .allow(recipient.is_member, |room| {
                        recipient.catch_ups.is_some_and(|it| it.get(room).is_some())
                    })
                    .then_some(event),
            )
        };
        match (&catch_up.range, catch_up.after_position()) {
            (HistoryRange::Last(count), _) => {
                log.read_room_tail(&room, start, (*count as usize, usize::MAX), keep)
                    .await
            }
            (HistoryRange::After(_), None) => Ok(RoomEvents {
                events: Vec::new(),
                is_complete: false,
            }),
            (_, after) => {
                log.read_room_range(
                    &room,
                    (after.unwrap_or(Position { seq: 0, ..start }), start),
                    keep,
                )
                .await
            }
        }
    }
}

/// Drops the copies of the multi-room emits in `copy_hashes`, and adds the hashes of the others.
pub(crate) fn drop_repeated_copies(
    events: &mut Vec<Arc<MissedEvent>>,
    copy_hashes: &mut HashSet<u64>,
) {
    events.retain(|event| event.copy_hash().is_none_or(|it| copy_hashes.insert(it)));
}
