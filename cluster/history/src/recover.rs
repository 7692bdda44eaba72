//! Recovery of a client: joins all rooms of its record, then reads what it missed of each slot.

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

/// How often a way back is begun anew after a feed was cut meanwhile.
const MAX_ATTEMPTS: usize = 3;

/// How a client's way back ended.
#[derive(Debug)]
pub enum RecoveryOutcome {
    /// Send CONNECT with the same pid, then the missed entries, then what was held and is new.
    Recovered(Box<RecoveredState>),
    /// It cannot be proved what was missed: a new pid.
    Unrecoverable,
    /// Nobody answered: the client is to come again.
    RetryLater,
}

/// What a client missed, and what its socket goes on from.
#[derive(Debug)]
pub struct RecoveredState {
    /// What was missed, in the order of each slot.
    pub missed: Vec<Arc<Entry>>,
    /// Copies of emits to many rooms that the client has then: it is to be given no other.
    pub received_copies: Vec<Arc<Entry>>,
    /// What the socket's cursor says before the first of them.
    pub cursor_before: Cursor,
    /// What it says after the last.
    pub cursor_after: Cursor,
    /// By room: live entries up to here are among them, or were seen before.
    pub replayed_up_to: BTreeMap<Room, Position>,
    /// What the record's rooms are from now on: to be put with it.
    pub rooms: BTreeMap<Room, (SlotNo, Position)>,
    /// The rooms, which are fed as long as these are kept. Once the socket is live,
    /// [`Listening::is_cut`] must be looked at: a cut may have been told before.
    pub subscriptions: Vec<RoomSubscription>,
}

impl History {
    /// Runs a client's way back to its end. The socket must be a member of all rooms of its record
    /// before, and hold what is delivered to them.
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

    /// None if a feed was cut meanwhile.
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

    /// Up to where a room has been delivered; none if it was cut.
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

/// What an answer means to whoever asked for something else.
pub(super) fn to_error(response: &SlotResponse) -> HistoryError {
    match response {
        SlotResponse::RecordLost => HistoryError::RecordLost,
        SlotResponse::Invalid => HistoryError::Invalid,
        _ => HistoryError::Unavailable,
    }
}
