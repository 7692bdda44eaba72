//! The API that the daemon calls: append, subscribe, read, and change a client's recovery record.
//! Dropping a call's future leaks nothing.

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

/// Fixed cost of a request against `MAX_IN_FLIGHT_BYTES`, on top of its payload.
const REQUEST_OVERHEAD_BYTES: usize = 1024;
/// Estimated size of one room in a record or a read request.
const ROOM_OVERHEAD_BYTES: usize = 128;
/// Receives the result of an append. Closes without a result if the node stops.
pub type AppendReceiver = oneshot::Receiver<Result<AppendReceipt, HistoryError>>;

/// A subscription that was requested and is not confirmed yet.
#[derive(Debug)]
#[must_use = "dropping this cancels the subscription"]
pub struct PendingSubscription(oneshot::Receiver<Result<RoomSubscription, HistoryError>>);

impl PendingSubscription {
    /// Waits until the room's feed has started.
    pub async fn wait(self) -> Result<RoomSubscription, HistoryError> {
        self.0.await.map_err(|_| HistoryError::Closed)?
    }
}

/// Receipt for a committed change of a recovery record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordCommit {
    /// Log position of the change.
    pub position: Position,
    /// Whether the epoch is quorum-committed, so that the change is on the surviving branch.
    pub quorum_committed: bool,
}

/// A recovery record that a new connection has taken over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TakenRecord {
    /// The record after the takeover.
    pub record: RecoveryRecord,
    /// Log position of the takeover.
    pub position: Position,
    /// Whether the epoch is quorum-committed. If not, the record may lack changes that were
    /// committed on another branch.
    pub quorum_committed: bool,
}

/// One page of a room's history.
#[derive(Clone, Debug)]
pub struct HistoryPage {
    /// Entries in ascending order.
    pub entries: Vec<std::sync::Arc<Entry>>,
    /// Position up to which the log was read; the next page starts after it.
    pub up_to: Position,
}

impl History {
    /// Returns the slot that a room belongs to.
    pub fn slot_of(&self, room: &Room) -> SlotNo {
        (self.slot_of)(room)
    }

    /// Appends an event to its room's log, on whichever node owns the slot.
    ///
    /// Waits only under backpressure, when this node has too many bytes in flight or undelivered.
    /// Events are appended in submission order. The result arrives within about three seconds.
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
        // If the driver has stopped, the sender is dropped and the receiver closes.
        let _ = self.send(DriverInput::Request {
            slot,
            request: Box::new(SlotRequest::Emit { room, id, payload }),
            responder: Responder::Append(tx),
            permit,
        });
        rx
    }

    /// Waits until the daemon has delivered every entry that was queued for it so far. That
    /// includes the entry of any completed append whose room has a subscriber on this node.
    pub async fn wait_delivered(&self) {
        self.shared.undelivered.wait_delivered().await;
    }

    /// Subscribes to a room, on whichever node owns its slot.
    ///
    /// The request is sent immediately, so if this node owns the slot, no event that is submitted
    /// here afterwards is missed. Pending subscriptions are bounded only by the number of joining
    /// sockets.
    pub fn subscribe(&self, room: Room) -> PendingSubscription {
        let slot = self.slot_of(&room);
        let (tx, rx) = oneshot::channel();
        // If the driver has stopped, the sender is dropped and the receiver closes.
        let _ = self.send(DriverInput::Subscribe { slot, room, tx });
        PendingSubscription(rx)
    }

    /// Writes a connection's recovery record.
    ///
    /// `taken_at` is the position at which this connection took over or created the record, and
    /// `last_write` that of its previous write. Both are `None` for the first write.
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

    /// Transfers a record to the new connection of a client that has reconnected.
    ///
    /// `offset` is the offset that the client presented, with the position of the record's last
    /// write at the time when that offset was sent.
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

    /// Marks a record as disconnected, which starts its recovery window.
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

    /// Deletes the record of a client that will not reconnect.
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

    /// Reads one page of a room's history, after a position or from the oldest retained entry.
    ///
    /// A page has at most `limit` entries and fits in one message between nodes. Continue from the
    /// page's end position; an empty page ends the history.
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

    /// Returns the current storage failure, if writes are failing. Appends from this node are
    /// rejected for as long as it lasts.
    pub fn storage_failure(&self) -> Option<StorageFailure> {
        self.shared.health.failure()
    }

    /// Permanently removes a node that will not return. Every node that learns of this stops
    /// counting it and ignores its messages. Data that only the removed node had is lost. A node
    /// cannot forget itself.
    pub async fn forget_node(&self, node: NodeId) -> Result<(), HistoryError> {
        let (done, forgotten) = oneshot::channel();
        self.send(DriverInput::ForgetNode { node, done })?;
        match forgotten.await {
            Ok(true) => Ok(()),
            Ok(false) => Err(HistoryError::Invalid),
            Err(_) => Err(HistoryError::Closed),
        }
    }

    /// Returns this node's id. The id changes if the node was forgotten or runs on a cloned disk.
    pub fn node_id(&self) -> NodeId {
        NodeId(self.shared.node_id.load(Relaxed))
    }

    /// Waits until this node is a voter, or has no prospect of becoming one soon.
    pub async fn joined(&self) {
        let mut joined = self.shared.joined.subscribe();
        let _ = joined.wait_for(|joined| *joined).await;
    }

    /// Starts the handover without waiting for it, so that peers that go silent from now on are
    /// noticed as missing successors.
    pub fn start_handover(&self, timeout: Duration) {
        let (done, _) = oneshot::channel();
        let _ = self.send(DriverInput::HandOver { timeout, done });
    }

    /// Hands this node's slots over to other nodes and asks them to remove it from the roster.
    /// Returns the remaining work once more waiting would achieve nothing, or after `timeout`.
    pub async fn hand_over(&self, timeout: Duration) -> HandoverProgress {
        let (done, progress) = oneshot::channel();
        // If the driver has stopped, the sender is dropped and the receiver closes.
        let _ = self.send(DriverInput::HandOver { timeout, done });
        progress.await.unwrap_or_default()
    }

    /// Returns this node's view of every slot, or an empty list once the node is stopping.
    pub async fn status(&self) -> Vec<SlotStatus> {
        let (tx, rx) = oneshot::channel();
        if self.send(DriverInput::Status(tx)).is_err() {
            return Vec::new();
        }
        rx.await.unwrap_or_default()
    }

    /// Returns the current roster, or an empty one once the node is stopping.
    pub async fn roster(&self) -> RosterStatus {
        let (tx, rx) = oneshot::channel();
        if self.send(DriverInput::Roster(tx)).is_err() {
            return RosterStatus::default();
        }
        rx.await.unwrap_or_default()
    }

    /// Returns counters since startup and current gauges.
    pub fn stats(&self) -> HistoryStats {
        HistoryStats {
            undelivered_bytes: self.shared.undelivered.bytes() as u64,
            ..*self.shared.metrics.lock()
        }
    }

    /// Waits until the startup writes are on disk. After an unclean shutdown, those mark the logs
    /// as suspect.
    pub async fn startup_flushed(&self) {
        let mut flushed = self.shared.startup_flushed.subscribe();
        let _ = flushed.wait_for(|flushed| *flushed).await;
    }

    /// Flushes pending writes and stops the driver. Requests that are still pending get no
    /// response.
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
