//! Executes the core's actions: sends messages, queues writes, completes requests and notifies the
//! daemon.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::driver::Driver;
use super::events::HistoryEvent;
use super::input::ResponseSender;
use super::metrics::SlotStatus;
use super::order;
use super::{AppendReceipt, HistoryError};
use crate::slots::{Action, Entry, EntryBody, OwnershipClaim, Room, SlotNo, SlotResponse};

/// Number of actions for which an emptied buffer keeps its capacity.
const MAX_RETAINED_ACTIONS: usize = 1024;
/// Size of the entries that the daemon delivers without yielding, or else refuses together.
const MAX_DELIVERY_BATCH_BYTES: usize = 128 << 10;

impl Driver {
    /// Executes actions in order until the core has none left.
    pub(super) fn run_actions(&mut self) {
        let now_ms = self.now().monotonic_ms;
        let mut actions = std::mem::take(&mut self.action_buffer);
        loop {
            self.slot_protocol.swap_actions(&mut actions);
            if actions.is_empty() {
                break;
            }
            let mut rest = actions.drain(..);
            while rest.len() > 0 {
                let (count, entries) =
                    order::next_deliveries(rest.as_slice(), |id| self.responders.slot_of(id));
                self.deliver_entries(entries);
                for action in rest.by_ref().take(count) {
                    self.run_action(action, now_ms);
                }
            }
            drop(rest);
            actions.shrink_to(MAX_RETAINED_ACTIONS);
        }
        self.action_buffer = actions;
        self.backlog_permits.release_sent(&self.slot_protocol);
        self.peers.flush_messages();
        self.peers.publish_local_state();
    }

    fn run_action(&mut self, action: Action, now_ms: u64) {
        match action {
            Action::SendMessage { to, slot, message } => self.peers.send(to, slot, &message),
            Action::StoreLogWrites {
                slot,
                writes,
                write_token,
            } => self
                .disk_write_queue
                .queue_log_writes(slot, &writes, write_token),
            Action::FsyncEpochPromise {
                slot,
                promised_epoch,
                replica_assignment,
                write_token,
            } => self.disk_write_queue.queue_epoch_promise(
                slot,
                promised_epoch,
                replica_assignment,
                write_token,
            ),
            Action::FsyncMembership {
                membership,
                write_token,
            } => {
                self.disk_write_queue
                    .queue_membership(&membership, write_token);
                self.on_membership_changed(*membership);
            }
            Action::EmitDeduplicated { room, emit_id } => self
                .event_sender
                .send_event(HistoryEvent::EmitDeduplicated { room, emit_id }),
            Action::GapMarkerAppended { .. } => self.shared_state.metrics.record_gap(),
            Action::SlotOpenStarted { slot, .. } => {
                self.ownership_tracker.record_open_started(slot, now_ms)
            }
            Action::SlotOpenAborted { slot } => self
                .ownership_tracker
                .record_open_aborted(slot, &self.shared_state.metrics),
            Action::SlotOpened {
                slot,
                epoch,
                replica_set,
                quorum_committed,
                was_history_reset,
                commits_reset,
            } => {
                if commits_reset {
                    self.shared_state.metrics.record_committed_reset();
                }
                self.shared_state.metrics.lock().history_resets += u64::from(was_history_reset);
                let (owned, metrics) = (
                    (replica_set.len(), quorum_committed),
                    &self.shared_state.metrics,
                );
                self.ownership_tracker
                    .record_slot_opened(slot, owned, now_ms, metrics);
                self.peers.claim_slot(
                    slot,
                    OwnershipClaim {
                        quorum_committed,
                        epoch,
                    },
                );
            }
            Action::EpochLostQuorum { slot } => self.ownership_tracker.record_quorum_lost(slot),
            Action::SlotClosed { slot } => {
                self.ownership_tracker.record_slot_closed(slot);
                self.peers.withdraw_slot_claim(slot);
            }
            Action::EpochChanged { slot, epoch } => {
                self.ownership_tracker.stop_timing_slot_open(slot);
                self.event_sender
                    .send_event(HistoryEvent::EpochChanged { slot, epoch });
            }
            Action::RenewRecoveryRecords { slot } => self
                .event_sender
                .send_event(HistoryEvent::RenewRecoveryRecords { slot }),
            Action::LogCommitted { .. } => {}
            Action::CompleteRequest {
                request_id,
                response,
            } => self.complete_request(request_id, response),
            Action::CompleteRetry {
                request_id,
                slot,
                response,
            } => {
                if let Some(tx) = self.responders.awaiting_retry.remove(&request_id) {
                    let _ =
                        tx.send(to_receipt(slot, &response).ok_or(HistoryError::SlotUnavailable));
                }
            }
            Action::RoomJoined {
                request_id,
                start_position,
                ..
            } => self
                .subscriptions
                .on_room_joined(request_id, start_position),
            // `run_actions` has delivered them.
            Action::DeliverEntries { .. } => {}
            Action::InterruptRoomFeed { slot, room } => self.interrupt_room_feed(slot, room),
            Action::RecoveryRecordTakenOver {
                private_session_id,
                evicted_connection,
            } => self
                .event_sender
                .send_event(HistoryEvent::RecoveryRecordTakenOver {
                    private_session_id,
                    evicted_connection,
                }),
        }
    }

    /// Sends entries to the daemon, in as few batches as their size allows.
    fn deliver_entries(&mut self, entries: Vec<(SlotNo, Arc<Entry>)>) {
        let mut rest = entries.into_iter();
        while rest.len() > 0 {
            let mut bytes = 0;
            let fitting = rest.as_slice().iter().take_while(|(_, entry)| {
                bytes += entry.encoded_len();
                bytes <= MAX_DELIVERY_BATCH_BYTES
            });
            let count = fitting.count().max(1);
            let batch = rest.by_ref().take(count).collect();
            if let Err(batch) = self.event_sender.try_send_entries(batch) {
                self.interrupt_lagging_feeds(&batch);
            }
        }
    }

    /// Interrupts the feeds of the rooms that `entries` belong to, because the daemon is too slow
    /// to accept the entries. The rooms' clients then reconnect and fetch them through recovery.
    fn interrupt_lagging_feeds(&mut self, entries: &[(SlotNo, Arc<Entry>)]) {
        let now = self.now();
        let rooms = entries
            .iter()
            .filter_map(|(slot, entry)| match &entry.body {
                EntryBody::Event { room, .. } => Some((*slot, room.clone())),
                EntryBody::RecoveryRecordChange { .. } => None,
            });
        for (slot, room) in rooms.collect::<BTreeSet<_>>() {
            self.slot_protocol.leave_room(slot, &room, now);
            self.interrupt_room_feed(slot, room);
        }
    }

    fn interrupt_room_feed(&mut self, slot: SlotNo, room: Room) {
        if self.subscriptions.interrupt_feed(slot, &room) {
            self.shared_state.metrics.lock().room_feeds_interrupted += 1;
            self.event_sender
                .send_event(HistoryEvent::RoomFeedInterrupted { slot, room });
        }
    }

    /// Returns the status of every slot.
    pub(super) fn slot_statuses(&self) -> Vec<SlotStatus> {
        let status = (0..=SlotNo::MAX).map(|slot| {
            let view = self.slot_protocol.slot_view(slot);
            SlotStatus {
                slot,
                owner: view
                    .owner_epoch_and_id
                    .map(|(_, id)| (id, self.peers.live_node_name(id).cloned())),
                epoch: view.owner_epoch_and_id.map(|(epoch, _)| epoch),
                owner_status: view.owner_status,
                memory_bytes: view.log_memory_bytes,
            }
        });
        status.collect()
    }

    fn complete_request(&mut self, request_id: u64, response: SlotResponse) {
        let Some(pending) = self.responders.take(request_id) else {
            return;
        };
        self.append_rounds.on_completed(request_id);
        let mut metrics = self.shared_state.metrics.lock();
        let is_unavailable = response == SlotResponse::Unavailable;
        metrics.requests_rejected += u64::from(is_unavailable);
        let (tx, is_final) = match pending.sender {
            ResponseSender::AppendReceipt(tx) => (tx, false),
            ResponseSender::FinalAppendReceipt(tx) => (tx, true),
            ResponseSender::Read(tx) => return drop(tx.send((pending.slot, response))),
            ResponseSender::SlotResponse(tx) => return drop(tx.send(response)),
        };
        if response == SlotResponse::IdConflict {
            let _ = tx.send(Err(HistoryError::IdConflict));
            return;
        }
        let receipt = to_receipt(pending.slot, &response);
        match &receipt {
            Some(it) if it.quorum_committed => metrics.emits_with_quorum += 1,
            Some(_) => metrics.emits_without_quorum += 1,
            None => metrics.emits_unavailable += 1,
        }
        match pending.is_retried {
            true if is_final && is_unavailable => {
                drop(self.responders.awaiting_retry.insert(request_id, tx))
            }
            true => _ = tx.send(receipt.ok_or(HistoryError::RetryPending)),
            false => _ = tx.send(receipt.ok_or(HistoryError::SlotUnavailable)),
        }
    }
}

fn to_receipt(slot: SlotNo, response: &SlotResponse) -> Option<AppendReceipt> {
    let &SlotResponse::Committed {
        position,
        replica_count,
        quorum_committed,
    } = response
    else {
        return None;
    };
    Some(AppendReceipt {
        slot,
        position,
        replica_count,
        quorum_committed,
    })
}
