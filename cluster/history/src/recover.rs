//! Runs a client's recovery: subscribes to all rooms of its record, then reads the missed entries
//! of all slots at once.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::{StreamExt, stream::FuturesUnordered};

use super::rooms::RoomSubscription;
use super::{History, HistoryError, LogReader};
use crate::slots::{
    ClientRecovery, DeliveryCursor, EnabledRules, Entry, Position, ReconnectOffset, RecoveryRecord,
    RecoveryStep, Room, SlotNo, SlotRequest, SlotResponse,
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
            match self.try_recover(recovery, share).await {
                Ok(Some(outcome)) => return outcome,
                Ok(None) => {}
                Err(_) => return RecoveryOutcome::RetryLater,
            }
        }
        RecoveryOutcome::RetryLater
    }

    /// Makes one recovery attempt. Returns `None` if a feed was interrupted meanwhile.
    async fn try_recover(
        &self,
        mut recovery: ClientRecovery,
        share: &mut ShareEntryFn<'_>,
    ) -> Result<Option<RecoveryOutcome>, HistoryError> {
        let rooms = recovery.rooms_to_join().into_iter();
        let pending: Vec<_> = rooms.map(|(_, room)| self.subscribe(room)).collect();
        let mut subscriptions = Vec::with_capacity(pending.len());
        for joining in pending {
            subscriptions.push(joining.wait().await?);
        }
        let feed_positions = feed_positions(&subscriptions);
        let (mut readers, mut reads) =
            (self.readers(feed_positions.len()), FuturesUnordered::new());
        for joined in &subscriptions {
            if let RecoveryStep::ReadMissedEntries(slot) =
                recovery.on_room_joined(joined.slot(), joined.room())
            {
                let request = recovery.build_read_request(slot, feed_positions[&slot]);
                let reader = readers.next().expect("each slot has a reader");
                reads.push(read_slot(reader, slot, request));
            }
        }
        let mut step = recovery.try_finish();
        while matches!(
            step,
            RecoveryStep::Wait | RecoveryStep::ReadMissedEntries(_)
        ) && let Some(read) = reads.next().await
        {
            let (reader, slot, mut response) = read?;
            if let Err(outcome) = share_entries(slot, &mut response, share) {
                return Ok(Some(outcome));
            }
            step = recovery.on_read_response(slot, response);
            if let RecoveryStep::ReadMissedEntries(slot) = step {
                let request = recovery.build_read_request(slot, feed_positions[&slot]);
                reads.push(read_slot(reader, slot, request));
            }
        }
        if subscriptions.iter().any(RoomSubscription::is_interrupted) {
            return Ok(None);
        }
        Ok(Some(match step {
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
        }))
    }
}

/// Returns the position that each slot's feed had reached when the last of its rooms started.
fn feed_positions(subscriptions: &[RoomSubscription]) -> BTreeMap<SlotNo, Position> {
    let mut positions = BTreeMap::new();
    for subscription in subscriptions {
        let start = subscription.start_position();
        let latest = positions.entry(subscription.slot()).or_insert(start);
        *latest = std::cmp::max_by_key(*latest, start, |it| (it.seq, it.epoch));
    }
    positions
}

/// Reads one chunk, and returns the reader for the next.
async fn read_slot(
    mut reader: LogReader<'_>,
    slot: SlotNo,
    request: SlotRequest,
) -> Result<(LogReader<'_>, SlotNo, SlotResponse), HistoryError> {
    let response = reader.read(slot, request).await?;
    Ok((reader, slot, response))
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
