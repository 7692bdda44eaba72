//! The state between an emit's arrival and its write: batching, conflation, the choice of
//! recipients, and the connections that await a flush.

mod coalesce;
mod conflate;
mod flush;
mod recipients;

use std::{sync::Arc, time::Instant};

use self::{coalesce::EmitBatch, conflate::Conflator, recipients::RecipientSelector};
use crate::{
    event::{Delivery, Emit, NamespaceId},
    shard::{
        keys::{ConnectionKey, SocketIndex},
        rooms::Rooms,
        sockets::SocketTable,
        timers::{TimerKey, Timers},
    },
};

pub(super) use self::{coalesce::CoalescedFrames, conflate::ConflateOutcome};

/// The delivery state of one shard.
pub(super) struct DeliveryState {
    /// Emits of this turn that may be coalesced with the next one.
    batch: EmitBatch,
    conflator: Conflator<Arc<Emit>>,
    recipients: RecipientSelector,
    /// Connections with output to flush.
    dirty: Vec<ConnectionKey>,
    /// Start times of the emits that the next flush writes, for the latency metric.
    unflushed_emit_times: Vec<Instant>,
    /// Whether a flush is in progress and has yielded between slices.
    flushing: bool,
    /// The delivery count when the last flush began.
    deliveries_at_flush: u64,
}

impl DeliveryState {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            batch: EmitBatch::default(),
            conflator: Conflator::new(now),
            recipients: RecipientSelector::default(),
            dirty: Vec::new(),
            unflushed_emit_times: Vec::new(),
            flushing: false,
            deliveries_at_flush: 0,
        }
    }

    /// Returns the recipients of an emit, without duplicates. Pass the list to
    /// `recycle_recipients` afterwards.
    pub(super) fn select_recipients(
        &mut self,
        emit: &Emit,
        rooms: &Rooms,
        sockets: &SocketTable,
    ) -> Vec<SocketIndex> {
        let find_socket = |id: &str| sockets.find(emit.namespace, id);
        self.recipients
            .select(emit, rooms, sockets.index_bound(), find_socket)
    }

    /// Keeps the allocation of a list of recipients for the next emit.
    pub(super) fn recycle_recipients(&mut self, recipients: Vec<SocketIndex>) {
        self.recipients.recycle(recipients);
    }

    /// Adds an emit to the current batch. Returns `false` if it cannot be coalesced with that.
    pub(super) fn add_to_batch(&mut self, emit: &Arc<Emit>) -> bool {
        self.batch.add(emit)
    }

    /// Takes the current batch. Pass it to `recycle_batch` afterwards.
    pub(super) fn take_batch(&mut self) -> EmitBatch {
        std::mem::take(&mut self.batch)
    }

    /// Keeps the allocation of a delivered batch for the next one.
    pub(super) fn recycle_batch(&mut self, mut batch: EmitBatch) {
        batch.clear();
        self.batch = batch;
    }

    /// Offers a conflated room's new value, and arms the room's timer if the value must wait.
    /// Returns `None` if the emit is not conflated.
    pub(super) fn offer_value(
        &mut self,
        namespace: NamespaceId,
        room: &Arc<str>,
        emit: &Arc<Emit>,
        now: Instant,
        timers: &mut Timers,
    ) -> Option<ConflateOutcome> {
        let Delivery::Conflated {
            stamp, interval, ..
        } = emit.delivery
        else {
            return None;
        };
        let outcome = self
            .conflator
            .offer(namespace, room, stamp, emit, interval, now);
        if let ConflateOutcome::Deferred { room, at } = outcome {
            timers.rearm(TimerKey::Room(room), None, Some(at));
        }
        Some(outcome)
    }

    /// Takes the pending value of a conflated room whose timer has expired.
    pub(super) fn take_due_value(&mut self, room: u64, now: Instant) -> Option<Arc<Emit>> {
        self.conflator.take_due(room, now).map(|(_, _, emit)| emit)
    }

    /// Returns the value last delivered to a conflated room's members.
    pub(super) fn delivered_value(&self, namespace: NamespaceId, room: &str) -> Option<Arc<Emit>> {
        self.conflator.delivered(namespace, room).cloned()
    }

    /// Drops the values of a room that became empty, and cancels its timer.
    pub(super) fn remove_room(&mut self, namespace: NamespaceId, room: &str, timers: &mut Timers) {
        if let Some((number, at)) = self.conflator.remove_room(namespace, room) {
            timers.rearm(TimerKey::Room(number), Some(at), None);
        }
    }
}
