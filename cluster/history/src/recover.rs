//! Runs a client's recovery: subscribes to all rooms of its record, then reads the missed entries
//! of each slot.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use tokio::sync::oneshot;

use super::input::DriverInput;
use super::rooms::RoomSubscription;
use super::{History, HistoryError};
use crate::slots::{
    Cursor, Entry, Position, PresentedOffset, Recovery, RecoveryRecord, RecoveryStep, Room, Rules,
    SlotNo, SlotResponse,
};

/// Maximum number of attempts. Recovery restarts if a feed is interrupted while it runs.
const MAX_ATTEMPTS: usize = 3;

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
    pub missed: Vec<Arc<Entry>>,
    /// Copies of multi-room emits that the client has after the replay. It must not be sent another
    /// copy of these emits.
    pub received_copies: Vec<Arc<Entry>>,
    /// The socket's cursor before the first missed entry.
    pub cursor_before: Cursor,
    /// The socket's cursor after the last missed entry.
    pub cursor_after: Cursor,
    /// For each room, the position up to which live entries are duplicates: they are replayed, or
    /// the client already had them.
    pub replayed_up_to: BTreeMap<Room, Position>,
    /// Updated room positions, to be written to the client's record.
    pub rooms: BTreeMap<Room, (SlotNo, Position)>,
    /// Subscriptions that keep the rooms' feeds open. Check [`RoomSubscription::is_interrupted`]
    /// once the socket is live, as the interruption event may have been sent earlier.
    pub subscriptions: Vec<RoomSubscription>,
}

impl History {
    /// Runs a client's recovery to completion. The socket must already be a member of all rooms in
    /// its record, and must buffer their live entries.
    pub async fn recover(
        &self,
        record: &RecoveryRecord,
        presented: PresentedOffset<'_>,
    ) -> RecoveryOutcome {
        for _ in 0..MAX_ATTEMPTS {
            let Some(recovery) = Recovery::with_rules(record, presented, Rules::default()) else {
                return RecoveryOutcome::Unrecoverable;
            };
            match self.try_recover(recovery).await {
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
        mut recovery: Recovery,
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
            step = recovery.on_joined(slot, &room);
            while let RecoveryStep::Read(slot) = step {
                let Some(up_to) = self
                    .feed_position(&subscriptions[index_by_slot[&slot]])
                    .await?
                else {
                    return Ok(None);
                };
                let response = self
                    .request(slot, recovery.read_request(slot, up_to))
                    .await?;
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
                missed,
                received_copies,
                cursor_before,
                cursor_after,
                replayed_up_to,
                rooms,
            } => RecoveryOutcome::Recovered(Box::new(RecoveredState {
                missed,
                received_copies,
                cursor_before,
                cursor_after,
                replayed_up_to,
                rooms,
                subscriptions,
            })),
            RecoveryStep::Unrecoverable => RecoveryOutcome::Unrecoverable,
            _ => RecoveryOutcome::RetryLater,
        }))
    }

    /// Returns the position up to which a room has been delivered, or `None` if its feed was
    /// interrupted.
    async fn feed_position(
        &self,
        subscription: &RoomSubscription,
    ) -> Result<Option<Position>, HistoryError> {
        let (tx, rx) = oneshot::channel();
        self.send(DriverInput::FeedPosition {
            slot: subscription.slot(),
            room: subscription.room().clone(),
            feed: subscription.feed(),
            tx,
        })?;
        rx.await.map_err(|_| HistoryError::Closed)
    }
}

/// Converts an unsuccessful or unexpected response into an error.
pub(super) fn to_error(response: &SlotResponse) -> HistoryError {
    match response {
        SlotResponse::RecordLost => HistoryError::RecordLost,
        SlotResponse::Invalid => HistoryError::Invalid,
        _ => HistoryError::Unavailable,
    }
}
