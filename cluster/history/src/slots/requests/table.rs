//! The bookkeeping of this node's unanswered requests: which are queued, and which are in flight.

use std::collections::{BTreeMap, BTreeSet};

use super::window::{Route, SendWindow};
use super::{RequestOptions, RetryStatus};
use crate::slots::resend::ResendTimer;
use crate::slots::{RETRIED_ID_PREFIX, Room, SlotNo, SlotRequest};

/// Estimated bytes on the links for a request, or for a room in it, besides its content.
const OVERHEAD_BYTES: usize = 128;

/// Requests of different classes are queued separately, so that a refused one blocks no others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestClass {
    Emit,
    RecordWrite,
    Read,
}

impl SlotRequest {
    pub(crate) fn class(&self) -> RequestClass {
        match self {
            Self::Emit { .. } => RequestClass::Emit,
            Self::ReadMissedEntries { .. } | Self::ReadRoomHistory { .. } => RequestClass::Read,
            _ => RequestClass::RecordWrite,
        }
    }

    /// Returns the size by which the request counts against queues and windows.
    pub(crate) fn estimated_bytes(&self) -> usize {
        OVERHEAD_BYTES
            + match self {
                Self::Emit {
                    room,
                    emit_id,
                    payload,
                } => room.len() + emit_id.len() + payload.len(),
                Self::PutRecoveryRecord { record, .. } => record.encoded_len(),
                // The record is replicated and returned.
                Self::TakeOverRecoveryRecord { .. } | Self::MarkClientDisconnected { .. } => {
                    2 * OVERHEAD_BYTES
                }
                Self::ReadMissedEntries {
                    room_start_positions,
                    ..
                } => OVERHEAD_BYTES * room_start_positions.len(),
                Self::PlanDeletion { room, .. } => room.len(),
                Self::DeleteRecoveryRecord { .. } | Self::ReadRoomHistory { .. } => 0,
            }
    }

    /// Returns the room if this is an emit that the node retries (rule *retry*).
    pub(crate) fn retried_room(&self) -> Option<&Room> {
        match self {
            Self::Emit { room, emit_id, .. }
                if emit_id.starts_with(RETRIED_ID_PREFIX.as_bytes()) =>
            {
                Some(room)
            }
            _ => None,
        }
    }
}

/// A request that has no response yet.
#[derive(Clone, Debug)]
pub(super) struct PendingRequest {
    pub(super) slot: SlotNo,
    pub(super) request: SlotRequest,
    pub(super) options: RequestOptions,
    pub(super) waiter: Waiter,
    /// Time at which the waiter gives up.
    pub(super) deadline_ms: u64,
    pub(super) stage: Stage,
    pub(super) resend_timer: ResendTimer,
}

/// Who wants a request to succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Waiter {
    /// A caller, by the driver's id for the request.
    Caller(u64),
    /// The caller has timed out, and the node keeps trying.
    RetryQueue(u64),
    /// The request only takes up its window, for as long as it is on its way.
    Nobody,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Stage {
    Queued,
    InFlight {
        route: Route,
        charged_bytes: usize,
    },
    /// Refused, and queued again at the next tick.
    Refused,
}

/// One slot's unsent requests, and the state that keeps its emits in order.
#[derive(Clone, Debug, Default)]
pub(super) struct SlotQueue {
    /// Request ids and their total size, indexed by [`RequestClass`].
    pub(super) ids: [BTreeSet<u64>; 3],
    pub(super) bytes: [usize; 3],
    pub(super) in_flight_emit_count: usize,
    pub(super) last_sent_emit_id: u64,
    /// Set after an emit was refused or lost: the time from which the oldest emit is tried, alone.
    pub(super) probe_at_ms: Option<u64>,
}

/// All unanswered requests of this node.
#[derive(Clone, Debug, Default)]
pub(in crate::slots) struct RequestTable {
    /// By wire id, which increases with the time of submission. Boxed, since each removal of the
    /// oldest moves its neighbours.
    pub(super) pending: BTreeMap<u64, Box<PendingRequest>>,
    pub(super) queues: Vec<SlotQueue>,
    /// Slots that may have queued requests.
    pub(super) waiting_slots: BTreeSet<SlotNo>,
    pub(super) windows: BTreeMap<Route, SendWindow>,
    pub(super) last_tick_at_ms: u64,
    /// Size of the requests that wait for a busy route, indexed by [`RequestClass`].
    pub(super) backlog_bytes: [usize; 3],
    /// Whether emits stay queued because this node's disk takes no writes.
    pub(super) holds_emits: bool,
    /// Whether something has happened that may let queued requests leave.
    pub(in crate::slots) may_send_more: bool,
    /// Whether the node is about to stop, so that retries would come too late.
    pub(in crate::slots) gives_up_retries: bool,
    pub(in crate::slots) retry_status: RetryStatus,
}

impl RequestTable {
    pub(in crate::slots) fn new(slot_count: u16) -> Self {
        Self {
            queues: vec![SlotQueue::default(); slot_count.into()],
            ..Self::default()
        }
    }

    pub(in crate::slots) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Returns whether an emit that only this node can retry is still to be committed. Those after
    /// `last_id` count only once they are overdue.
    pub(in crate::slots) fn has_retried_emit_up_to(&self, last_id: u64) -> bool {
        let mut earlier = self.pending.range(..=last_id).map(|(_, it)| it);
        self.retry_status.queued_count > 0
            || earlier.any(|it| it.waiter != Waiter::Nobody && it.request.retried_room().is_some())
    }

    pub(super) fn insert(&mut self, id: u64, pending: Box<PendingRequest>) {
        let (queue, class) = (
            &mut self.queues[usize::from(pending.slot)],
            pending.request.class(),
        );
        match pending.stage {
            Stage::Queued => {
                queue.ids[class as usize].insert(id);
                queue.bytes[class as usize] += pending.request.estimated_bytes();
                self.waiting_slots.insert(pending.slot);
                self.may_send_more = true;
            }
            Stage::InFlight { .. } if class == RequestClass::Emit => {
                queue.in_flight_emit_count += 1;
                queue.last_sent_emit_id = id;
            }
            _ => {}
        }
        self.pending.insert(id, pending);
    }

    /// Takes a request out of the table, and out of its queue or window.
    pub(super) fn remove(&mut self, id: u64) -> Option<Box<PendingRequest>> {
        let pending = self.pending.remove(&id)?;
        let (queue, class) = (
            &mut self.queues[usize::from(pending.slot)],
            pending.request.class(),
        );
        match pending.stage {
            Stage::Queued => {
                queue.ids[class as usize].remove(&id);
                queue.bytes[class as usize] -= pending.request.estimated_bytes();
            }
            Stage::InFlight {
                route,
                charged_bytes,
            } => {
                queue.in_flight_emit_count -= usize::from(class == RequestClass::Emit);
                self.windows
                    .entry(route)
                    .or_default()
                    .release(charged_bytes);
            }
            Stage::Refused => {}
        }
        self.may_send_more |= !self.waiting_slots.is_empty();
        Some(pending)
    }

    /// Moves a request back to an earlier stage, or drops it if nobody waits for it. After an emit,
    /// the slot sends no other until `probe_at_ms`, and until those in flight have ended.
    pub(super) fn take_back(&mut self, id: u64, mut stage: Stage, probe_at_ms: u64) {
        let Some(mut pending) = self.remove(id) else {
            return;
        };
        if pending.request.class() == RequestClass::Emit {
            self.queues[usize::from(pending.slot)].probe_at_ms = Some(probe_at_ms);
            // It keeps its place ahead of later emits.
            stage = Stage::Queued;
        }
        if pending.waiter != Waiter::Nobody {
            pending.stage = stage;
            self.insert(id, pending);
        }
    }

    /// Queues all of a slot's requests again, for its new owner.
    pub(in crate::slots) fn requeue_slot(&mut self, slot: SlotNo) {
        let sent = self
            .pending
            .iter()
            .filter(|(_, it)| it.slot == slot && !matches!(it.stage, Stage::Queued));
        for id in sent.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.take_back(id, Stage::Queued, 0);
        }
        self.queues[usize::from(slot)].probe_at_ms = None;
        self.may_send_more |= self.waiting_slots.contains(&slot);
    }
}
