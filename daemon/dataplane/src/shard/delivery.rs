//! The state between an emit's arrival and its write: batching, conflation, the choice of
//! recipients, and the connections that await a flush.

mod coalesce;
mod conflate;
mod flush;
mod recipients;

use std::{collections::HashSet, sync::Arc, time::Instant};

use self::{coalesce::EmitBatch, conflate::Conflator, recipients::RecipientSelector};
use crate::{
    event::{DeliveryMode, EncodedEmit, ExtraArgs, NamespaceId},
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
    emit_batch: EmitBatch,
    conflator: Conflator<Arc<EncodedEmit>>,
    recipient_selector: RecipientSelector,
    /// Scratch space for the arguments of one recipient.
    pub(super) extra_args: ExtraArgs,
    /// Connections with output to flush.
    connections_to_flush: Vec<ConnectionKey>,
    /// Start times of the emits that the next flush writes, for the latency metric.
    unflushed_emit_start_times: Vec<Instant>,
    /// Whether a flush is in progress and has yielded between slices.
    is_flushing: bool,
    /// The delivery count when the last flush began.
    delivery_count_at_last_flush: u64,
}

impl DeliveryState {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            emit_batch: EmitBatch::default(),
            conflator: Conflator::new(now),
            recipient_selector: RecipientSelector::default(),
            extra_args: ExtraArgs::default(),
            connections_to_flush: Vec::new(),
            unflushed_emit_start_times: Vec::new(),
            is_flushing: false,
            delivery_count_at_last_flush: 0,
        }
    }

    /// Returns the recipients of an emit, without duplicates. Pass the list to
    /// `recycle_recipient_list` afterwards.
    pub(super) fn select_recipients(
        &mut self,
        emit: &EncodedEmit,
        rooms: &Rooms,
        sockets: &SocketTable,
    ) -> Vec<SocketIndex> {
        let find_socket = |id: &str| sockets.find_by_id(emit.namespace_id, id);
        let wants_each_room = |index| {
            sockets
                .get_by_index(index)
                .is_some_and(|it| it.wants_room_names)
        };
        let selector = &mut self.recipient_selector;
        let mut recipients = selector.select(
            emit,
            rooms,
            sockets.index_upper_bound(),
            find_socket,
            wants_each_room,
        );
        if emit.is_broadcast() {
            let is_user = |index: &SocketIndex| !sockets[*index].is_guest();
            recipients.retain(is_user);
            selector.excluded_members.retain(is_user);
        }
        recipients
    }

    /// Takes the members that the last selection has excluded from a recoverable event.
    pub(super) fn take_excluded_members(&mut self) -> Vec<SocketIndex> {
        std::mem::take(&mut self.recipient_selector.excluded_members)
    }

    /// Keeps the allocation of a list of recipients for the next emit.
    pub(super) fn recycle_recipient_list(&mut self, recipients: Vec<SocketIndex>) {
        self.recipient_selector.recycle_buffer(recipients);
    }

    /// Adds an emit to the current batch. Returns `false` if it cannot be coalesced with the
    /// batch's emits.
    pub(super) fn add_to_batch(&mut self, emit: &Arc<EncodedEmit>) -> bool {
        self.emit_batch.try_add(emit)
    }

    /// Takes the current batch. Pass it to `recycle_batch` afterwards.
    pub(super) fn take_batch(&mut self) -> EmitBatch {
        std::mem::take(&mut self.emit_batch)
    }

    /// Keeps the allocation of a delivered batch for the next one.
    pub(super) fn recycle_batch(&mut self, mut batch: EmitBatch) {
        batch.clear();
        self.emit_batch = batch;
    }

    /// Offers a conflated room's new value, and arms the room's timer if the value must wait.
    /// Returns `None` if the emit is not conflated.
    pub(super) fn offer_conflated_value(
        &mut self,
        namespace: NamespaceId,
        room: &Arc<str>,
        emit: &Arc<EncodedEmit>,
        now: Instant,
        timers: &mut Timers,
    ) -> Option<ConflateOutcome> {
        let DeliveryMode::Conflated {
            version,
            interval,
            conflation_key,
            ref series,
        } = emit.delivery_mode
        else {
            return None;
        };
        let event_key = series.is_some().then_some(conflation_key);
        let outcome =
            self.conflator
                .offer_value(namespace, (room, event_key), version, emit, interval, now);
        if let ConflateOutcome::Deferred {
            room_timer_key,
            due_at,
        } = outcome
        {
            timers.rearm(
                TimerKey::ConflationIntervalEnd(room_timer_key),
                None,
                Some(due_at),
            );
        }
        Some(outcome)
    }

    /// Takes the pending value of a conflated room whose timer has expired, and the members that
    /// already have it.
    pub(super) fn take_due_conflated_value(
        &mut self,
        room: u64,
        now: Instant,
    ) -> Option<(Arc<EncodedEmit>, HashSet<SocketIndex>)> {
        self.conflator.take_due_value(room, now)
    }

    /// Returns the values to send to a new member of a conflated room.
    pub(super) fn conflated_values_for_new_member(
        &mut self,
        namespace: NamespaceId,
        room: &str,
        member: SocketIndex,
    ) -> Vec<Arc<EncodedEmit>> {
        self.conflator
            .values_for_new_member(namespace, room, member)
    }

    /// Returns the values to send to a member that cannot wait for the end of the interval.
    pub(super) fn take_pending_conflated_values(
        &mut self,
        namespace: NamespaceId,
        room: &str,
        member: SocketIndex,
    ) -> Vec<Arc<EncodedEmit>> {
        self.conflator
            .take_pending_for_member(namespace, room, member)
    }

    /// Drops the values of a room that became empty, and cancels its timers.
    pub(super) fn remove_conflated_room(
        &mut self,
        namespace: NamespaceId,
        room: &str,
        timers: &mut Timers,
    ) {
        for (number, at) in self.conflator.remove_room(namespace, room) {
            timers.rearm(TimerKey::ConflationIntervalEnd(number), Some(at), None);
        }
    }
}
