//! Calls of the daemon: emit, listen, read, and change a client's record. A call that is dropped
//! leaves nothing behind.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::input::{DriverInput, Responder};
use super::recover::to_error;
use super::rooms::RoomSubscription;
use super::{
    AppendReceipt, HandoverProgress, History, HistoryError, HistoryStats, MAX_IN_FLIGHT_BYTES,
    RosterStatus, SlotStatus, StorageFailure,
};
use crate::slots::{
    Entry, MAX_EVENT_BYTES, MAX_NAME_BYTES, NodeId, Pid, Position, RecordOwner, RecoveryRecord,
    Room, SlotNo, SlotRequest, SlotResponse,
};

/// What an ask counts besides its bytes.
const REQUEST_OVERHEAD_BYTES: usize = 1024;
/// What a room costs in a record.
const ROOM_OVERHEAD_BYTES: usize = 128;
/// How an emit is answered: once, or not at all if the node stops.
pub type AppendReceiver = oneshot::Receiver<Result<AppendReceipt, HistoryError>>;

/// A room that is to be listened to.
#[derive(Debug)]
#[must_use = "dropped, the room is not listened to"]
pub struct PendingSubscription(oneshot::Receiver<Result<RoomSubscription, HistoryError>>);

impl PendingSubscription {
    /// Waits until the room is fed.
    pub async fn wait(self) -> Result<RoomSubscription, HistoryError> {
        self.0.await.map_err(|_| HistoryError::Closed)?
    }
}

/// A change of a record that is committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordCommit {
    /// Where it is written.
    pub position: Position,
    /// Whether that is on the branch that goes on.
    pub quorum_committed: bool,
}

/// A record that has a new home.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TakenRecord {
    /// The record.
    pub record: RecoveryRecord,
    /// Where it is written.
    pub position: Position,
    /// Whether that is on the branch that goes on. If not, changes that others kept may lack.
    pub quorum_committed: bool,
}

/// What was read.
#[derive(Clone, Debug)]
pub struct HistoryPage {
    /// Rising.
    pub entries: Vec<std::sync::Arc<Entry>>,
    /// Up to where was read.
    pub up_to: Position,
}

impl History {
    /// The slot of a room.
    pub fn slot_of(&self, room: &Room) -> SlotNo {
        (self.slot_of)(room)
    }

    /// Appends an event to its room's log, wherever that is. Waits only while too much is under way
    /// at this node; what is submitted one after the other is appended in that order. The answer
    /// comes within some three seconds.
    pub async fn submit(&self, room: Room, id: Bytes, payload: Bytes) -> AppendReceiver {
        let (tx, rx) = oneshot::channel();
        let bytes = room.len() + id.len() + payload.len();
        let error = match () {
            () if room.len() > MAX_NAME_BYTES || bytes > MAX_EVENT_BYTES => {
                Some(HistoryError::TooLarge)
            }
            () if self.storage_failure().is_some() => Some(HistoryError::Unavailable),
            () => None,
        };
        if let Some(error) = error {
            self.shared.metrics.lock().requests_rejected += 1;
            let _ = tx.send(Err(error));
            return rx;
        }
        self.shared.undelivered.wait_for_capacity().await;
        let Ok(permit) = self.permit(bytes).await else {
            return rx;
        };
        let slot = self.slot_of(&room);
        // If nobody takes it, the answer ends with it.
        let _ = self.send(DriverInput::Request {
            slot,
            request: Box::new(SlotRequest::Emit { room, id, payload }),
            responder: Responder::Append(tx),
            permit,
        });
        rx
    }

    /// Waits until the program has delivered what it is told by now: the entry of an append that
    /// was answered, too, if its room is listened to here.
    pub async fn wait_delivered(&self) {
        self.shared.undelivered.wait_delivered().await;
    }

    /// Listens to a room, wherever its owner is. That is asked for at once: of what is submitted at
    /// this node from here on, nothing is missed if this node owns the room. As many may be under way
    /// as there are sockets that join.
    pub fn subscribe(&self, room: Room) -> PendingSubscription {
        let slot = self.slot_of(&room);
        let (tx, rx) = oneshot::channel();
        // If nobody takes it, the answer ends with it.
        let _ = self.send(DriverInput::Subscribe { slot, room, tx });
        PendingSubscription(rx)
    }

    /// Says what a connection's record is now. `taken` is where this home took it over, or wrote it
    /// first; `last` is where its last put was; none for the first.
    pub async fn put_record(
        &self,
        slot: SlotNo,
        pid: Pid,
        record: RecoveryRecord,
        taken_at: Option<Position>,
        last_write: Option<Position>,
    ) -> Result<RecordCommit, HistoryError> {
        let request = SlotRequest::PutRecord {
            pid,
            record,
            taken_at,
            last_write,
        };
        to_record_commit(self.request(slot, request).await?)
    }

    /// A client came back at another connection, with an offset and where its record was written
    /// last when that was sent.
    pub async fn take_over_record(
        &self,
        slot: SlotNo,
        pid: Pid,
        record_owner: RecordOwner,
        offset: Option<(Bytes, Position)>,
    ) -> Result<TakenRecord, HistoryError> {
        match self
            .request(
                slot,
                SlotRequest::TakeOverRecord {
                    pid,
                    record_owner,
                    offset,
                },
            )
            .await?
        {
            SlotResponse::RecordTaken {
                record,
                position,
                quorum_committed,
            } => Ok(TakenRecord {
                record,
                position,
                quorum_committed,
            }),
            other => Err(to_error(&other)),
        }
    }

    /// The home has lost its client, which may come back.
    pub async fn release_record(
        &self,
        slot: SlotNo,
        pid: Pid,
        record_owner: RecordOwner,
    ) -> Result<RecordCommit, HistoryError> {
        to_record_commit(
            self.request(slot, SlotRequest::ReleaseRecord { pid, record_owner })
                .await?,
        )
    }

    /// The client will not come back.
    pub async fn delete_record(
        &self,
        slot: SlotNo,
        pid: Pid,
        record_owner: RecordOwner,
    ) -> Result<RecordCommit, HistoryError> {
        to_record_commit(
            self.request(slot, SlotRequest::DeleteRecord { pid, record_owner })
                .await?,
        )
    }

    /// Reads a room, after a position or from the oldest entry that is kept: at most so many
    /// entries, and no more than nodes send in one piece. The next read goes on from where this one
    /// ends; it is over when one has no entries.
    pub async fn read_room(
        &self,
        room: Room,
        after: Option<Position>,
        limit: u32,
    ) -> Result<HistoryPage, HistoryError> {
        let slot = self.slot_of(&room);
        let request = SlotRequest::ReadRoom { room, after, limit };
        match self.request(slot, request).await? {
            SlotResponse::Entries { entries, up_to } => Ok(HistoryPage { entries, up_to }),
            other => Err(to_error(&other)),
        }
    }

    /// Whether the disk does not take what it is given, since when and why. Meanwhile nothing is
    /// appended that comes from this node.
    pub fn storage_failure(&self) -> Option<StorageFailure> {
        self.shared.health.failure()
    }

    /// A node will not come back: it is not counted any more and never heard again, by any node that
    /// hears of it. What only it had is lost. A node cannot forget itself.
    pub async fn forget_node(&self, node: NodeId) -> Result<(), HistoryError> {
        let (done, forgotten) = oneshot::channel();
        self.send(DriverInput::ForgetNode { node, done })?;
        match forgotten.await {
            Ok(true) => Ok(()),
            Ok(false) => Err(HistoryError::Invalid),
            Err(_) => Err(HistoryError::Closed),
        }
    }

    /// This node's id. It changes if the node was forgotten, or runs on a cloned disk.
    pub fn node_id(&self) -> NodeId {
        NodeId(self.shared.node_id.load(Relaxed))
    }

    /// Waits until this node is a voter, or has no prospect of becoming one soon.
    pub async fn joined(&self) {
        let mut joined = self.shared.joined.subscribe();
        let _ = joined.wait_for(|joined| *joined).await;
    }

    /// Starts the hand-over without waiting for it, so that peers which fall silent from now on are
    /// missed.
    pub fn start_handover(&self, timeout: Duration) {
        let (done, _) = oneshot::channel();
        let _ = self.send(DriverInput::HandOver { timeout, done });
    }

    /// Lets others hold this node's slots and remove it from the roster. Returns what is left to do
    /// once more waiting would achieve nothing, or after `timeout`.
    pub async fn hand_over(&self, timeout: Duration) -> HandoverProgress {
        let (done, progress) = oneshot::channel();
        // If the driver has ended, so does the response.
        let _ = self.send(DriverInput::HandOver { timeout, done });
        progress.await.unwrap_or_default()
    }

    /// What is known here of each slot; nothing once the node stops.
    pub async fn status(&self) -> Vec<SlotStatus> {
        let (tx, rx) = oneshot::channel();
        if self.send(DriverInput::Status(tx)).is_err() {
            return Vec::new();
        }
        rx.await.unwrap_or_default()
    }

    /// Which nodes are counted; nothing once this node stops.
    pub async fn roster(&self) -> RosterStatus {
        let (tx, rx) = oneshot::channel();
        if self.send(DriverInput::Roster(tx)).is_err() {
            return RosterStatus::default();
        }
        rx.await.unwrap_or_default()
    }

    /// Figures since the start.
    pub fn stats(&self) -> HistoryStats {
        HistoryStats {
            undelivered_bytes: self.shared.undelivered.bytes() as u64,
            ..*self.shared.metrics.lock()
        }
    }

    /// Waits until it is stored that the newest part of what was found may be missing, if so.
    pub async fn startup_flushed(&self) {
        let mut flushed = self.shared.startup_flushed.subscribe();
        let _ = flushed.wait_for(|flushed| *flushed).await;
    }

    /// Stores what is to be stored, and ends. What was not answered then will not be.
    pub async fn close(&self) {
        let (done, closed) = oneshot::channel();
        if self.send(DriverInput::Close(done)).is_ok() {
            let _ = closed.await;
        }
    }

    pub(super) async fn request(
        &self,
        slot: SlotNo,
        request: SlotRequest,
    ) -> Result<SlotResponse, HistoryError> {
        let permit = self.permit(request_size(&request)).await?;
        let (tx, rx) = oneshot::channel();
        self.send(DriverInput::Request {
            slot,
            request: Box::new(request),
            responder: Responder::Raw(tx),
            permit,
        })?;
        rx.await.map_err(|_| HistoryError::Closed)
    }

    async fn permit(&self, bytes: usize) -> Result<OwnedSemaphorePermit, HistoryError> {
        let bytes = (REQUEST_OVERHEAD_BYTES + bytes).min(MAX_IN_FLIGHT_BYTES) as u32;
        let permit = self
            .shared
            .in_flight_bytes
            .clone()
            .acquire_many_owned(bytes)
            .await;
        permit.map_err(|_| HistoryError::Closed)
    }

    pub(super) fn send(&self, input: DriverInput) -> Result<(), HistoryError> {
        self.inputs.send(input).map_err(|_| HistoryError::Closed)
    }
}

fn to_record_commit(response: SlotResponse) -> Result<RecordCommit, HistoryError> {
    match response {
        SlotResponse::Committed {
            position,
            quorum_committed,
            ..
        } => Ok(RecordCommit {
            position,
            quorum_committed,
        }),
        other => Err(to_error(&other)),
    }
}

fn request_size(request: &SlotRequest) -> usize {
    match request {
        SlotRequest::Emit { payload, .. } => payload.len(),
        SlotRequest::PutRecord { record, .. } => {
            record.data.len() + ROOM_OVERHEAD_BYTES * record.rooms.len()
        }
        SlotRequest::ReadMissed { rooms, .. } => ROOM_OVERHEAD_BYTES * rooms.len(),
        SlotRequest::ReadRoom { room, .. } => room.len(),
        _ => 0,
    }
}
