//! Runs a client's recovery: subscribes to all rooms of its record, then reads the missed entries
//! of all slots at once.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::driver::{MAX_CHUNK_BYTES, MAX_INPUTS_PER_ITERATION};
use super::input::SlotRead;
use super::reader::{share_of_chunk, with_margin};
use super::rooms::RoomSubscription;
use super::{History, HistoryError};
use crate::slots::{
    ClientRecovery, DeliveryCursor, EnabledRules, Entry, Position, ReconnectOffset, RecoveryRecord,
    RecoveryStep, Room, SlotNo, SlotResponse,
};

/// Maximum number of attempts. Recovery restarts if a feed is interrupted while it runs.
const MAX_RECOVERY_ATTEMPTS: usize = 3;

/// Takes each entry as it is read: a missed event, or an earlier copy of a multi-room emit without
/// its payload. Returns the entry to keep in its place, which lets clients share an event, or the
/// outcome with which the recovery ends.
pub type ShareEntryFn<'a> =
    dyn FnMut(SlotNo, &Entry) -> Result<Arc<Entry>, RecoveryOutcome> + Send + 'a;

/// Result of a client's recovery.
#[derive(Debug)]
pub enum RecoveryOutcome {
    /// Recovery succeeded. Send CONNECT with the same pid, then the missed entries, then the
    /// buffered live entries that are newer.
    Recovered(Box<RecoveredState>),
    /// The missed events cannot be determined. The client gets a new pid.
    Unrecoverable,
    /// A transient failure occurred. The client should reconnect.
    RetryLater,
}

/// The events that a client missed, and the state from which its socket resumes.
#[derive(Debug)]
pub struct RecoveredState {
    /// Missed entries, in log order within each slot.
    pub missed_entries: Vec<Arc<Entry>>,
    /// Copies of multi-room emits that the client has after the replay. It must not be sent another
    /// copy of these emits.
    pub received_multi_room_events: Vec<Arc<Entry>>,
    /// The socket's cursor before the first missed entry.
    pub cursor_before_replay: DeliveryCursor,
    /// The socket's cursor after the last missed entry.
    pub cursor_after_replay: DeliveryCursor,
    /// For each room, the position up to which live entries are duplicates: they are replayed, or
    /// the client already had them.
    pub replayed_up_to: BTreeMap<Room, Position>,
    /// Updated room positions, to be written to the client's record.
    pub room_positions: BTreeMap<Room, (SlotNo, Position)>,
    /// Subscriptions that keep the rooms' feeds open. Check [`RoomSubscription::is_interrupted`]
    /// once the socket is live, as the interruption event may have been sent earlier.
    pub subscriptions: Vec<RoomSubscription>,
}

/// A slot that a recovery has yet to read to its end.
#[derive(Clone, Copy)]
struct UnreadSlot {
    slot: SlotNo,
    /// The position that the slot's feed had reached when the last of its rooms started.
    up_to: Position,
    reserved_bytes: usize,
}

impl History {
    /// Runs a client's recovery to completion. The socket must already be a member of all rooms in
    /// its record, and must buffer their live entries. With `keeps_copies`, the client gets a
    /// multi-room emit through each of its rooms.
    pub async fn recover_client(
        &self,
        record: &RecoveryRecord,
        presented: ReconnectOffset<'_>,
        keeps_copies: bool,
        share: &mut ShareEntryFn<'_>,
    ) -> RecoveryOutcome {
        for _ in 0..MAX_RECOVERY_ATTEMPTS {
            let Some(mut recovery) =
                ClientRecovery::from_recovery_record(record, presented, EnabledRules::default())
            else {
                return RecoveryOutcome::Unrecoverable;
            };
            recovery.keeps_copies = keeps_copies;
            if let Some(outcome) = self.try_recover(recovery, share).await {
                return outcome;
            }
        }
        RecoveryOutcome::RetryLater
    }

    /// Makes one recovery attempt. Returns `None` if a feed was interrupted meanwhile.
    async fn try_recover(
        &self,
        mut recovery: ClientRecovery,
        share: &mut ShareEntryFn<'_>,
    ) -> Option<RecoveryOutcome> {
        let Some(subscriptions) = self.join_rooms(&recovery.rooms_to_join()).await else {
            return Some(RecoveryOutcome::RetryLater);
        };
        let unread = unread_slots(&mut recovery, &subscriptions);
        let step = match self.read_slots(&mut recovery, unread, share).await {
            Ok(step) => step,
            Err(outcome) => return Some(outcome),
        };
        if subscriptions.iter().any(RoomSubscription::is_interrupted) {
            return None;
        }
        Some(match step {
            RecoveryStep::Recovered {
                missed_entries,
                received_multi_room_events,
                cursor_before_replay,
                cursor_after_replay,
                replayed_up_to,
                room_positions,
            } => RecoveryOutcome::Recovered(Box::new(RecoveredState {
                missed_entries,
                received_multi_room_events,
                cursor_before_replay,
                cursor_after_replay,
                replayed_up_to,
                room_positions,
                subscriptions,
            })),
            RecoveryStep::Unrecoverable => RecoveryOutcome::Unrecoverable,
            _ => RecoveryOutcome::RetryLater,
        })
    }

    /// Subscribes to rooms, in their order. Each call fits one iteration of the driver, so that a
    /// client with very many rooms does not stall the node.
    async fn join_rooms(&self, rooms: &[(SlotNo, Room)]) -> Option<Vec<RoomSubscription>> {
        let batches = rooms.chunks(MAX_INPUTS_PER_ITERATION);
        let pending: Vec<_> = batches
            .map(|it| self.subscribe_to_all(it.to_vec()))
            .collect();
        let mut subscriptions = Vec::with_capacity(rooms.len());
        for batch in pending {
            subscriptions.extend(batch.await.ok()?.ok()?);
        }
        Some(subscriptions)
    }

    /// Reads until the recovery has its last step, with one chunk's size in flight at a time.
    async fn read_slots(
        &self,
        recovery: &mut ClientRecovery,
        mut unread: VecDeque<UnreadSlot>,
        share: &mut ShareEntryFn<'_>,
    ) -> Result<RecoveryStep, RecoveryOutcome> {
        while !unread.is_empty() {
            let batch = take_batch(&mut unread);
            let reads = batch.values().map(|it| SlotRead {
                slot: it.slot,
                request: recovery.build_read_request(it.slot, it.up_to),
                reserved_bytes: it.reserved_bytes,
            });
            let sending = self.send_reads(reads.collect());
            let mut responses = sending.await.or(Err(RecoveryOutcome::RetryLater))?;
            while let Some((slot, mut response)) = responses.next().await {
                if let SlotResponse::ReadTooLarge { bytes } = response {
                    unread.push_back(UnreadSlot {
                        reserved_bytes: with_margin(bytes),
                        ..batch[&slot]
                    });
                    continue;
                }
                share_entries(slot, &mut response, share)?;
                match recovery.on_read_response(slot, response) {
                    RecoveryStep::Wait => {}
                    RecoveryStep::ReadMissedEntries(slot) => unread.push_back(batch[&slot]),
                    last => return Ok(last),
                }
            }
        }
        Ok(recovery.try_finish())
    }
}

/// Passes on the subscriptions, which are sorted by slot, and returns the slots to read.
fn unread_slots(
    recovery: &mut ClientRecovery,
    subscriptions: &[RoomSubscription],
) -> VecDeque<UnreadSlot> {
    let slots = || subscriptions.chunk_by(|one, next| one.slot() == next.slot());
    let reserved_bytes = share_of_chunk(slots().count());
    let mut unread = VecDeque::new();
    for rooms in slots() {
        let mut up_to = Position::default();
        for joined in rooms {
            up_to = std::cmp::max_by_key(up_to, joined.start_position(), |it| (it.seq, it.epoch));
            if let RecoveryStep::ReadMissedEntries(slot) =
                recovery.on_room_joined(joined.slot(), joined.room())
            {
                unread.push_back(UnreadSlot {
                    slot,
                    up_to,
                    reserved_bytes,
                });
            }
        }
    }
    unread
}

/// Takes as many of the first slots as fit in one chunk, which is at least one.
fn take_batch(unread: &mut VecDeque<UnreadSlot>) -> BTreeMap<SlotNo, UnreadSlot> {
    let mut bytes = 0;
    let fitting = unread.iter().take_while(|it| {
        bytes += it.reserved_bytes;
        bytes <= MAX_CHUNK_BYTES
    });
    let count = fitting.count();
    unread.drain(..count).map(|it| (it.slot, it)).collect()
}

/// Replaces the events of a response with their shared copies.
fn share_entries(
    slot: SlotNo,
    response: &mut SlotResponse,
    share: &mut ShareEntryFn<'_>,
) -> Result<(), RecoveryOutcome> {
    if let SlotResponse::Entries { entries, .. } = response {
        for entry in entries {
            *entry = share(slot, entry)?;
        }
    }
    Ok(())
}

/// Converts an unsuccessful or unexpected response into an error.
pub(super) fn response_to_error(response: &SlotResponse) -> HistoryError {
    match response {
        SlotResponse::RecoveryRecordLost => HistoryError::RecoveryRecordLost,
        SlotResponse::InvalidRequest => HistoryError::InvalidRequest,
        _ => HistoryError::SlotUnavailable,
    }
}
