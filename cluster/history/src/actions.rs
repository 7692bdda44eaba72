//! Executes the core's actions: sends messages, queues writes, completes requests and notifies the
//! daemon.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::driver::Driver;
use super::events::HistoryEvent;
use super::input::Responder;
use super::metrics::SlotStatus;
use super::order;
use super::{AppendReceipt, HistoryError};
use crate::slots::{Action, Entry, EntryBody, OwnershipClaim, Room, SlotNo, SlotResponse};

impl Driver {
    /// Executes actions in order until the core has none left.
    pub(super) fn run_actions(&mut self) {
        loop {
            let actions = self.core.take_actions();
            if actions.is_empty() {
                break;
            }
            let slot_of = |request_id| self.pending.get(&request_id).map(|pending| pending.slot);
            let actions = order::sort_by_submission(actions, slot_of);
            actions
                .into_iter()
                .for_each(|action| self.run_action(action));
        }
        self.peers.publish();
    }

    fn run_action(&mut self, action: Action) {
        let now_ms = self.now().monotonic_ms;
        match action {
            Action::Send { to, slot, message } => self.peers.send(to, slot, &message),
            Action::StoreLog {
                slot,
                writes,
                token,
            } => self.disk.queue_writes(slot, &writes, token),
            Action::SyncPromise {
                slot,
                promise,
                assignment,
                token,
            } => self.disk.queue_promise(slot, promise, assignment, token),
            Action::SyncMembership { membership, token } => {
                self.disk.queue_membership(&membership, token);
                self.on_membership_changed(*membership);
            }
            Action::ResetIdentity { cause } => self.pending_reset = Some(cause),
            Action::GapAppended { .. } => self.shared.metrics.lock().gaps += 1,
            Action::OpenStarted { slot, .. } => self.ownership.record_opening(slot, now_ms),
            Action::OpenAborted { slot } => {
                self.ownership.record_aborted(slot, &self.shared.metrics)
            }
            Action::Opened {
                slot,
                epoch,
                replica_set,
                quorum_committed,
                history_reset,
            } => {
                self.shared.metrics.lock().history_resets += u64::from(history_reset);
                let (owned, metrics) =
                    ((replica_set.len(), quorum_committed), &self.shared.metrics);
                self.ownership.record_opened(slot, owned, now_ms, metrics);
                self.peers.claim_slot(
                    slot,
                    OwnershipClaim {
                        quorum_committed,
                        epoch,
                    },
                );
            }
            Action::Demoted { slot } => self.ownership.record_demoted(slot),
            Action::Closed { slot } => {
                self.ownership.record_closed(slot);
                self.peers.release_slot(slot);
            }
            Action::EpochChanged { slot, epoch } => {
                self.ownership.cancel_opening(slot);
                self.notifier
                    .notify(HistoryEvent::EpochChanged { slot, epoch });
            }
            Action::RenewRecords { slot } => {
                self.notifier.notify(HistoryEvent::RenewRecords { slot })
            }
            Action::Committed { .. } => {}
            Action::Respond {
                request_id,
                response,
            } => self.complete_request(request_id, response),
            Action::Joined {
                request_id, start, ..
            } => self.rooms.on_joined(request_id, start),
            Action::Deliver { slot, entries } => {
                if let Err(entries) = self.notifier.deliver(slot, entries) {
                    self.interrupt_lagging_rooms(slot, &entries);
                }
            }
            Action::InterruptFeed { slot, room } => self.interrupt_room(slot, room),
            Action::RecordEvicted { pid, record_owner } => self
                .notifier
                .notify(HistoryEvent::RecordEvicted { pid, record_owner }),
        }
    }

    /// Interrupts the feeds of these entries' rooms because the daemon is too slow to accept them.
    /// Its clients then fetch the entries through recovery.
    fn interrupt_lagging_rooms(&mut self, slot: SlotNo, entries: &[Arc<Entry>]) {
        let now = self.now();
        let rooms = entries.iter().filter_map(|entry| match &entry.body {
            EntryBody::Event { room, .. } => Some(room.clone()),
            EntryBody::Record { .. } => None,
        });
        for room in rooms.collect::<BTreeSet<Room>>() {
            self.core.leave(slot, &room, now);
            self.interrupt_room(slot, room);
        }
    }

    fn interrupt_room(&mut self, slot: SlotNo, room: Room) {
        if self.rooms.interrupt(slot, &room) {
            self.shared.metrics.lock().rooms_interrupted += 1;
            self.notifier
                .notify(HistoryEvent::FeedInterrupted { slot, room });
        }
    }

    /// Returns the status of every slot.
    pub(super) fn status(&self) -> Vec<SlotStatus> {
        let status = (0..=SlotNo::MAX).map(|slot| {
            let view = self.core.slot_view(slot);
            SlotStatus {
                slot,
                owner: view.owner.map(|(_, id)| (id, self.peers.name(id).cloned())),
                epoch: view.owner.map(|(epoch, _)| epoch),
                owned: view.owned,
                memory_bytes: view.memory_bytes,
            }
        });
        status.collect()
    }

    fn complete_request(&mut self, request_id: u64, response: SlotResponse) {
        let Some(pending) = self.pending.remove(&request_id) else {
            return;
        };
        let slot = pending.slot;
        {
            let mut metrics = self.shared.metrics.lock();
            metrics.requests_rejected += u64::from(response == SlotResponse::Unavailable);
            if let (
                Responder::Append(_),
                SlotResponse::Committed {
                    quorum_committed, ..
                },
            ) = (&pending.responder, &response)
            {
                metrics.emits_with_quorum += u64::from(*quorum_committed);
                metrics.emits_without_quorum += u64::from(!quorum_committed);
            }
        }
        match (pending.responder, response) {
            (
                Responder::Append(tx),
                SlotResponse::Committed {
                    position,
                    replica_count,
                    quorum_committed,
                },
            ) => {
                let _ = tx.send(Ok(AppendReceipt {
                    slot,
                    position,
                    replica_count,
                    quorum_committed,
                }));
            }
            (Responder::Append(tx), _) => drop(tx.send(Err(HistoryError::Unavailable))),
            (Responder::Raw(tx), response) => drop(tx.send(response)),
        }
    }
}
