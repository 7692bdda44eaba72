//! The API that the daemon calls: append, subscribe, read, and change a client's recovery record.
//! Dropping a call's future leaks nothing.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use tidings_cluster::founding::ClusterId;
use tokio::sync::oneshot;

use super::input::{AppendResultSender, DriverInput, ResponseSender};
use super::recover::response_to_error;
use super::rooms::{RoomSubscription, SubscribeResultReceiver};
use super::{
    AppendBatch, AppendReceipt, HandoverProgress, History, HistoryError, HistoryStats,
    RosterStatus, SlotStatus, StorageFailure,
};
use crate::slots::{
    Deletion, Entry, MAX_EVENT_BYTES, MAX_ROOM_KEY_BYTES, NodeId, Position, PrivateSessionId,
    RecoveryRecord, RecoveryRecordOwner, RequestOptions, Room, SlotNo, SlotRequest, SlotResponse,
};

/// Time for which a stopping node waits for the responses to its last requests.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(300);

/// Receives the result of an append. Closes without a result if the node stops.
pub type AppendResultReceiver = oneshot::Receiver<Result<AppendReceipt, HistoryError>>;

/// A subscription that was requested and is not confirmed yet.
#[derive(Debug)]
#[must_use = "dropping this cancels the subscription"]
pub struct PendingSubscription(SubscribeResultReceiver);

impl PendingSubscription {
    /// Waits until the room's feed has started.
    pub async fn wait(self) -> Result<RoomSubscription, HistoryError> {
        let mut subscriptions = self.0.await.map_err(|_| HistoryError::ShuttingDown)??;
        Ok(subscriptions.pop().expect("one room was requested"))
    }
}

/// Receipt for a committed change of a recovery record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordWriteReceipt {
    /// Log position of the change.
    pub log_position: Position,
    /// Whether the epoch is quorum-committed, so that the change is on the surviving branch.
    pub quorum_committed: bool,
}

/// A recovery record that a new connection has taken over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveryRecordTakeover {
    /// The record after the takeover.
    pub recovery_record: RecoveryRecord,
    /// Log position of the takeover.
    pub log_position: Position,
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
    pub read_up_to: Position,
}

impl History {
    /// Returns the slot that a room belongs to.
    pub fn slot_of_room(&self, room: &Room) -> SlotNo {
        (self.slot_of_room)(room)
    }

    /// Appends an event to its room's log, on whichever node owns the slot.
    ///
    /// Waits only under backpressure, when this node has too many bytes in flight or undelivered.
    /// Events are appended in submission order. The result arrives within about three seconds.
    ///
    /// If `emit_id` starts with [`RETRIED_ID_PREFIX`](crate::slots::RETRIED_ID_PREFIX), the node goes on
    /// trying after that. Any other emit is refused if the links are too busy to take it soon.
    pub async fn submit_append(
        &self,
        room: Room,
        emit_id: Bytes,
        payload: Bytes,
        batch: Option<&mut AppendBatch>,
    ) -> AppendResultReceiver {
        self.submit(room, emit_id, payload, batch, ResponseSender::AppendReceipt)
            .await
    }

    /// Like [`Self::submit_append`], but the result waits for the end of the node's retries.
    pub async fn submit_append_with_final_result(
        &self,
        room: Room,
        emit_id: Bytes,
        payload: Bytes,
    ) -> AppendResultReceiver {
        self.submit(
            room,
            emit_id,
            payload,
            None,
            ResponseSender::FinalAppendReceipt,
        )
        .await
    }

    async fn submit(
        &self,
        room: Room,
        emit_id: Bytes,
        payload: Bytes,
        batch: Option<&mut AppendBatch>,
        to_responder: fn(AppendResultSender) -> ResponseSender,
    ) -> AppendResultReceiver {
        let (tx, rx) = oneshot::channel();
        let is_too_large = room.len() > MAX_ROOM_KEY_BYTES
            || room.len() + emit_id.len() + payload.len() > MAX_EVENT_BYTES;
        let (shared, slot) = (&self.shared_state, self.slot_of_room(&room));
        let request = SlotRequest::Emit {
            room,
            emit_id,
            payload,
        };
        let options = RequestOptions {
            max_read_bytes: None,
            batch: batch.as_ref().map(|it| it.failures.clone()),
        };
        let permit = if is_too_large {
            Err(HistoryError::EventTooLarge)
        } else if shared.rejects_writes() && request.retried_room().is_none() {
            Err(HistoryError::SlotUnavailable)
        } else {
            shared.delivery_tracker.wait_for_capacity().await;
            match batch {
                Some(batch) => shared.admission.admit_in_batch(&request, batch).await,
                None => shared.admission.admit(&request, None).await,
            }
        };
        let permit = match permit {
            Ok(permit) => permit,
            Err(error) => {
                if !is_too_large {
                    options.record_failure(slot);
                }
                let mut metrics = self.shared_state.metrics.lock();
                metrics.requests_rejected += 1;
                metrics.emits_unavailable += u64::from(error == HistoryError::SlotUnavailable);
                metrics.emits_overloaded += u64::from(error == HistoryError::Overloaded);
                let _ = tx.send(Err(error));
                return rx;
            }
        };
        // If the driver has stopped, the sender is dropped and the receiver closes.
        let _ = self.send_to_driver(DriverInput::SlotOwnerRequest {
            slot,
            request,
            options,
            responder: to_responder(tx),
            permit,
        });
        rx
    }

    /// Returns whether appends of about this size would now be admitted without a wait.
    pub fn can_admit(&self, bytes: usize) -> bool {
        self.shared_state.admission.can_admit_emit(bytes)
    }

    /// Records a gap for an accepted event that this node will not append.
    pub fn abandon_event(&self, room: Room) {
        let slot = self.slot_of_room(&room);
        let _ = self.send_to_driver(DriverInput::AbandonEvent { slot, room });
    }

    /// Sends the submitted appends to their owners now. Otherwise, they may wait a few milliseconds
    /// for earlier ones to commit.
    pub fn flush_appends(&self) {
        let _ = self.send_to_driver(DriverInput::FlushAppends);
    }

    /// Waits until the daemon has delivered every entry that was queued for it so far. That
    /// includes the entry of any completed append whose room has a subscriber on this node.
    pub async fn wait_until_entries_delivered(&self) {
        self.shared_state
            .delivery_tracker
            .wait_until_delivered()
            .await;
    }

    /// Returns the position up to which a room's entries have been queued for the daemon, or `None`
    /// if this node has no running feed for the room.
    pub async fn feed_position(&self, room: Room) -> Option<Position> {
        let (position_tx, rx) = oneshot::channel();
        let slot = self.slot_of_room(&room);
        self.send_to_driver(DriverInput::QueryFeedPosition {
            slot,
            room,
            position_tx,
        })
        .ok()?;
        rx.await.ok()?
    }

    /// Subscribes to a room, on whichever node owns its slot.
    ///
    /// The request is sent immediately, so if this node owns the slot, no event that is submitted
    /// here afterwards is missed. Pending subscriptions are bounded only by the number of joining
    /// sockets.
    pub fn subscribe(&self, room: Room) -> PendingSubscription {
        PendingSubscription(self.subscribe_to_all(vec![(self.slot_of_room(&room), room)]))
    }

    /// Like [`Self::subscribe`], with one result for all rooms, in their order.
    pub(super) fn subscribe_to_all(&self, rooms: Vec<(SlotNo, Room)>) -> SubscribeResultReceiver {
        let (result_tx, rx) = oneshot::channel();
        // If the driver has stopped, the sender is dropped and the receiver closes.
        let _ = self.send_to_driver(DriverInput::Subscribe { rooms, result_tx });
        rx
    }

    /// Writes a connection's recovery record.
    ///
    /// `takeover_position` is the position at which this connection took over or created the
    /// record, and `last_write_position` that of its previous write. Both are `None` for the first
    /// write.
    pub async fn write_recovery_record(
        &self,
        slot: SlotNo,
        private_session_id: PrivateSessionId,
        record: RecoveryRecord,
        takeover_position: Option<Position>,
        last_write_position: Option<Position>,
    ) -> Result<RecordWriteReceipt, HistoryError> {
        let request = SlotRequest::PutRecoveryRecord {
            private_session_id,
            record: Box::new(record),
            takeover_position,
            last_write_position,
        };
        match self.request_from_slot_owner(slot, request).await? {
            SlotResponse::InvalidRequest => Err(HistoryError::RecoveryRecordTooLarge),
            response => to_record_write_receipt(response),
        }
    }

    /// Transfers a record to the new connection of a client that has reconnected.
    ///
    /// `reconnect_offset` is the offset that the client presented, with the position of the record's last
    /// write at the time when that offset was sent.
    pub async fn take_over_recovery_record(
        &self,
        slot: SlotNo,
        private_session_id: PrivateSessionId,
        new_owner: RecoveryRecordOwner,
        reconnect_offset: Option<(Bytes, Position)>,
    ) -> Result<RecoveryRecordTakeover, HistoryError> {
        match self
            .request_from_slot_owner(
                slot,
                SlotRequest::TakeOverRecoveryRecord {
                    private_session_id,
                    new_owner,
                    reconnect_offset,
                },
            )
            .await?
        {
            SlotResponse::RecoveryRecordTakenOver {
                record: recovery_record,
                position: log_position,
                quorum_committed,
            } => Ok(RecoveryRecordTakeover {
                recovery_record: *recovery_record,
                log_position,
                quorum_committed,
            }),
            other => Err(response_to_error(&other)),
        }
    }

    /// Marks a client's recovery record as disconnected, which starts the time window in which the
    /// client can recover.
    pub async fn mark_client_disconnected(
        &self,
        slot: SlotNo,
        private_session_id: PrivateSessionId,
        record_owner: RecoveryRecordOwner,
    ) -> Result<RecordWriteReceipt, HistoryError> {
        to_record_write_receipt(
            self.request_from_slot_owner(
                slot,
                SlotRequest::MarkClientDisconnected {
                    private_session_id,
                    record_owner,
                },
            )
            .await?,
        )
    }

    /// Deletes the record of a client that will not reconnect.
    pub async fn delete_recovery_record(
        &self,
        slot: SlotNo,
        private_session_id: PrivateSessionId,
        record_owner: RecoveryRecordOwner,
    ) -> Result<RecordWriteReceipt, HistoryError> {
        to_record_write_receipt(
            self.request_from_slot_owner(
                slot,
                SlotRequest::DeleteRecoveryRecord {
                    private_session_id,
                    record_owner,
                },
            )
            .await?,
        )
    }

    /// Reads one page of a room's history, after a position or from the oldest retained entry.
    ///
    /// A page has at most `limit` entries and fits in one message between nodes. Continue from the
    /// page's end position; an empty page ends the history.
    pub async fn read_room_page(
        &self,
        room: Room,
        after_position: Option<Position>,
        limit: u32,
    ) -> Result<HistoryPage, HistoryError> {
        let slot = self.slot_of_room(&room);
        let request = SlotRequest::ReadRoomHistory {
            room,
            after_position,
            limit,
        };
        match self.request_from_slot_owner(slot, request).await? {
            SlotResponse::Entries {
                entries,
                read_up_to,
            } => Ok(HistoryPage {
                entries,
                read_up_to,
            }),
            other => Err(response_to_error(&other)),
        }
    }

    /// Asks a room's owner for the deletion of all its events, or of those up to a position. Nothing
    /// is deleted until nodes apply the result.
    pub async fn plan_deletion(
        &self,
        room: Room,
        up_to: Option<Position>,
    ) -> Result<Deletion, HistoryError> {
        let slot = self.slot_of_room(&room);
        let request = SlotRequest::PlanDeletion { room, up_to };
        match self.request_from_slot_owner(slot, request).await? {
            SlotResponse::DeletionPlanned { deletion } => Ok(deletion),
            other => Err(response_to_error(&other)),
        }
    }

    /// Deletes events from this node's copy, before any later read. The caller stores the deletion
    /// until it expires, and applies it again after a restart.
    pub fn apply_deletion(&self, room: Room, deletion: Deletion) {
        let slot = self.slot_of_room(&room);
        let _ = self.send_to_driver(DriverInput::ApplyDeletion {
            slot,
            room,
            deletion,
        });
    }

    /// Applies changed retention limits to the rooms that already have events.
    pub fn refresh_room_limits(&self) {
        let _ = self.send_to_driver(DriverInput::RefreshRoomLimits);
    }

    /// Returns the current storage failure, if writes are failing. Appends from this node are
    /// rejected for as long as it lasts, unless the node [has withdrawn](Self::is_withdrawn).
    pub fn storage_failure(&self) -> Option<StorageFailure> {
        self.shared_state.disk_health.oldest_failure()
    }

    /// Returns whether the disk is failing and no peer can store events instead.
    pub fn rejects_writes(&self) -> bool {
        self.shared_state.rejects_writes()
    }

    /// Reports whether the disk hangs or is nearly full, which the history may not have noticed yet.
    pub fn set_store_degraded(&self, is_degraded: bool) {
        self.shared_state
            .is_store_degraded
            .store(is_degraded, Relaxed);
    }

    /// Returns whether this node has withdrawn because its network loses packets.
    pub fn has_packet_loss(&self) -> bool {
        self.shared_state.has_packet_loss.load(Relaxed)
    }

    /// Returns whether this node has left its slots to healthy peers because of its disk or network.
    pub fn is_withdrawn(&self) -> bool {
        self.shared_state.is_withdrawn.load(Relaxed)
    }

    /// Permanently removes a node that will not return. Every node that learns of this stops
    /// counting it and ignores its messages. Data that only the removed node had is lost. A node
    /// cannot forget itself.
    pub async fn remove_node_permanently(&self, node: NodeId) -> Result<(), HistoryError> {
        let (result_tx, forgotten) = oneshot::channel();
        self.send_to_driver(DriverInput::ForgetNode { node, result_tx })?;
        match forgotten.await {
            Ok(true) => Ok(()),
            Ok(false) => Err(HistoryError::InvalidRequest),
            Err(_) => Err(HistoryError::ShuttingDown),
        }
    }

    /// Returns this node's id. The id changes if the node was forgotten or runs on a cloned disk.
    pub fn node_id(&self) -> NodeId {
        NodeId(self.shared_state.node_id.load(Relaxed))
    }

    /// Makes this node the only voter of a new cluster, as [`StartMode::Founder`](crate::StartMode)
    /// does at the start. It takes effect before any later call.
    pub fn found_cluster(&self, id: ClusterId, has_lost_history: bool) {
        let _ = self.send_to_driver(DriverInput::FoundCluster {
            id,
            has_lost_history,
        });
    }

    /// Waits until this node has a roster, and counts towards the cluster's quorum (is a voter) or has
    /// no prospect of doing so soon.
    pub async fn wait_until_voter(&self) {
        let mut joined = self.shared_state.became_voter_tx.subscribe();
        let _ = joined.wait_for(|joined| *joined).await;
    }

    /// Starts handing this node's slots over to other nodes, without waiting for the result. A peer
    /// that goes silent from now on is noticed as a missing successor.
    pub fn start_slot_handover(&self, timeout: Duration) {
        let (progress_tx, _) = oneshot::channel();
        let _ = self.send_to_driver(DriverInput::HandOverSlots {
            timeout,
            progress_tx,
        });
    }

    /// Hands this node's slots over to other nodes and asks them to remove it from the roster.
    /// Returns the remaining work once more waiting would achieve nothing, or after `timeout`.
    pub async fn hand_over_slots(&self, timeout: Duration) -> HandoverProgress {
        let (progress_tx, progress) = oneshot::channel();
        // If the driver has stopped, the sender is dropped and the receiver closes.
        let _ = self.send_to_driver(DriverInput::HandOverSlots {
            timeout,
            progress_tx,
        });
        progress.await.unwrap_or_default()
    }

    /// Returns this node's view of every slot, or an empty list once the node is stopping.
    pub async fn slot_statuses(&self) -> Vec<SlotStatus> {
        let (tx, rx) = oneshot::channel();
        if self
            .send_to_driver(DriverInput::QuerySlotStatuses(tx))
            .is_err()
        {
            return Vec::new();
        }
        rx.await.unwrap_or_default()
    }

    /// Returns whether a quorum of the voters is running, including those that are joining or withdrawn.
    pub fn has_quorum(&self) -> bool {
        self.shared_state.has_quorum.load(Relaxed)
    }

    /// Returns the current roster, or an empty one once the node is stopping.
    pub async fn roster_status(&self) -> RosterStatus {
        let (tx, rx) = oneshot::channel();
        if self.send_to_driver(DriverInput::QueryRoster(tx)).is_err() {
            return RosterStatus::default();
        }
        rx.await.unwrap_or_default()
    }

    /// Returns counters since startup and current gauges.
    pub fn stats(&self) -> HistoryStats {
        HistoryStats {
            undelivered_bytes: self.shared_state.delivery_tracker.undelivered_bytes() as u64,
            ..*self.shared_state.metrics.lock()
        }
    }

    /// Returns the current memory limit of the history.
    pub fn memory_limit_bytes(&self) -> u64 {
        self.shared_state.memory_limit_bytes.load(Relaxed)
    }

    /// Changes the memory limit of the history. It takes effect within half a second.
    pub fn set_memory_limit_bytes(&self, bytes: u64) {
        self.shared_state.memory_limit_bytes.store(bytes, Relaxed);
    }

    /// Sets the memory that the records of disconnected clients may take besides that limit.
    pub fn set_record_allowance_bytes(&self, bytes: u64) {
        let allowance = &self.shared_state.record_allowance_bytes;
        allowance.store(bytes, Relaxed);
    }

    /// Waits until the writes made at startup are on disk. After an unclean shutdown, these writes
    /// discard or salvage the logs.
    pub async fn wait_for_startup_flush(&self) {
        let mut flushed = self.shared_state.startup_flushed_tx.subscribe();
        let _ = flushed.wait_for(|flushed| *flushed).await;
    }

    /// Waits until no log depends on [`HistoryConfig::was_absent`](crate::HistoryConfig::was_absent)
    /// any more.
    pub async fn wait_until_absence_settled(&self) {
        let mut settled = self.shared_state.absence_settled_tx.subscribe();
        let _ = settled.wait_for(|settled| *settled).await;
    }

    /// Flushes pending writes and stops the driver. Requests that are still pending get no
    /// response.
    pub async fn close(&self) {
        // An emit that is cut off here may become a gap.
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, self.shared_state.admission.wait_until_idle())
            .await;
        let (done, closed) = oneshot::channel();
        if self.send_to_driver(DriverInput::Close(done)).is_ok() {
            let _ = closed.await;
        }
    }

    pub(super) async fn request_from_slot_owner(
        &self,
        slot: SlotNo,
        request: SlotRequest,
    ) -> Result<SlotResponse, HistoryError> {
        let permit = self.shared_state.admission.admit(&request, None).await?;
        let (tx, rx) = oneshot::channel();
        self.send_to_driver(DriverInput::SlotOwnerRequest {
            slot,
            request,
            options: RequestOptions::default(),
            responder: ResponseSender::SlotResponse(tx),
            permit,
        })?;
        rx.await.map_err(|_| HistoryError::ShuttingDown)
    }

    pub(super) fn send_to_driver(&self, input: DriverInput) -> Result<(), HistoryError> {
        self.driver_tx
            .send(input)
            .map_err(|_| HistoryError::ShuttingDown)
    }
}

fn to_record_write_receipt(response: SlotResponse) -> Result<RecordWriteReceipt, HistoryError> {
    match response {
        SlotResponse::Committed {
            position: log_position,
            quorum_committed,
            ..
        } => Ok(RecordWriteReceipt {
            log_position,
            quorum_committed,
        }),
        other => Err(response_to_error(&other)),
    }
}
