//! Runs a client's recovery: subscribes to all rooms of its record, then reads the missed entries
//! of each slot.

use std::collections::{BTreeMap, HashMap};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use super::input::DriverInput;
use super::rooms::RoomSubscription;
use super::{History, HistoryError};
use crate::slots::{
    ClientRecovery, DeliveryCursor, EnabledRules, Entry, Position, ReconnectOffset, RecoveryRecord,
    RecoveryStep, Room, SlotNo, SlotRequest, SlotResponse,
};

/// Maximum number of attempts. Recovery restarts if a feed is interrupted while it runs.
const MAX_RECOVERY_ATTEMPTS: usize = 3;

/// Maximum number of reads in flight. Each response is a private copy of up to 1 MiB of entries.
pub(super) const MAX_CONCURRENT_READS: usize = 32;

/// Time after which a read gives up its permit, so that an unavailable owner does not hold up
/// recoveries in other slots.
const READ_PERMIT_TIMEOUT: Duration = Duration::from_millis(250);

/// Takes each missed event as it is read. Returns the entry to keep in its place, which lets
/// clients share one copy, or the outcome with which the recovery ends.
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
        let mut pending = Vec::new();
        for (slot, room) in recovery.rooms_to_join() {
            pending.push((slot, room.clone(), self.subscribe(room)));
        }
        let (mut subscriptions, mut index_by_slot) = (Vec::new(), HashMap::<SlotNo, usize>::new());
        let mut step = recovery.try_finish();
        for (slot, room, joined) in pending {
            let subscription = joined.wait().await?;
            index_by_slot.insert(slot, subscriptions.len());
            subscriptions.push(subscription);
            step = recovery.on_room_joined(slot, &room);
            while let RecoveryStep::ReadMissedEntries(slot) = step {
                let permit = self.shared_state.recovery_read_permits.acquire().await;
                let Some(up_to) = self
                    .room_feed_position(&subscriptions[index_by_slot[&slot]])
                    .await?
                else {
                    return Ok(None);
                };
                let request = recovery.build_read_request(slot, up_to);
                let mut response = self.read_with_permit(slot, request, permit).await?;
                if let SlotResponse::Entries { entries, .. } = &mut response {
                    for entry in entries.iter_mut().filter(|it| !it.is_payload_trimmed()) {
                        match share(slot, entry) {
                            Ok(shared) => *entry = shared,
                            Err(outcome) => return Ok(Some(outcome)),
                        }
                    }
                }
                step = recovery.on_read_response(slot, response);
            }
            if matches!(step, RecoveryStep::Unrecoverable | RecoveryStep::RetryLater) {
                break;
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

    /// Sends a read to a slot's owner, and gives up `permit` if the response is slow.
    pub(super) async fn read_with_permit(
        &self,
        slot: SlotNo,
        request: SlotRequest,
        permit: impl Sized,
    ) -> Result<SlotResponse, HistoryError> {
        let mut reading = pin!(self.request_from_slot_owner(slot, request));
        if let Ok(response) = tokio::time::timeout(READ_PERMIT_TIMEOUT, &mut reading).await {
            return response;
        }
        drop(permit);
        reading.await
    }

    /// Returns the position up to which a room has been delivered, or `None` if its feed was
    /// interrupted.
    async fn room_feed_position(
        &self,
        subscription: &RoomSubscription,
    ) -> Result<Option<Position>, HistoryError> {
        let (position_tx, rx) = oneshot::channel();
        self.send_to_driver(DriverInput::QueryFeedPosition {
            slot: subscription.slot(),
            room: subscription.room().clone(),
            feed: Some(subscription.feed_handle()),
            position_tx,
        })?;
        rx.await.map_err(|_| HistoryError::ShuttingDown)
    }
}

/// Converts an unsuccessful or unexpected response into an error.
pub(super) fn response_to_error(response: &SlotResponse) -> HistoryError {
    match response {
        SlotResponse::RecoveryRecordLost => HistoryError::RecoveryRecordLost,
        SlotResponse::InvalidRequest => HistoryError::InvalidRequest,
        _ => HistoryError::SlotUnavailable,
    }
}
