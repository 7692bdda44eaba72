//! Delivers emits to their recipients' outboxes. A delivery costs one reference to the shared
//! frames, one queue slot and a share of a system call.

mod batch;
mod conflated;
mod skips;

use std::{slice, sync::Arc, time::Instant};

use super::ShardState;
use crate::{
    event::{AckReport, DeliveryMode, EncodedEmit},
    shard::{
        keys::SocketIndex,
        recipients::Recipients,
        recovery::{CursorUpdate, EntryOutcome},
    },
};

impl ShardState {
    fn recipients(&mut self) -> Recipients<'_> {
        Recipients {
            room_index: &self.data_plane.room_index,
            metrics: &self.metrics,
            counters: &self.counters,
            connections: &self.connections,
            sockets: &self.sockets,
            rooms: &self.rooms,
            delivery: &mut self.delivery,
            admin_reporter: &mut self.admin_reporter,
        }
    }

    /// Delivers an emit to its recipients on this shard.
    pub(super) fn deliver_emit(&mut self, emit: &Arc<EncodedEmit>) {
        let before = self.counters.delivery_count;
        self.dispatch_by_delivery_mode(emit);
        if self.counters.delivery_count > before {
            self.delivery.record_emit_start_times(slice::from_ref(emit));
        }
    }

    fn dispatch_by_delivery_mode(&mut self, emit: &Arc<EncodedEmit>) {
        match &emit.delivery_mode {
            DeliveryMode::Conflated { .. } => self.conflate_emit(emit, Instant::now()),
            DeliveryMode::AckRequested(call) => {
                let call = call.clone();
                let sent = self.deliver_with_ack_request(emit);
                let _ = call.report_tx.send(AckReport::SentToSockets(sent));
            }
            DeliveryMode::Recoverable {
                multi_room_emit_number: Some(_),
                ..
            } => self.deliver_copy(emit),
            DeliveryMode::Live
            | DeliveryMode::Volatile
            | DeliveryMode::BestEffort
            | DeliveryMode::Recoverable { .. } => {
                self.deliver_to_recipients(emit);
            }
        }
    }

    fn deliver_to_recipients(&mut self, emit: &Arc<EncodedEmit>) {
        let targets = self.recipients().select_and_report(slice::from_ref(emit));
        let excluded = self.delivery.take_excluded_members();
        for index in &targets {
            self.deliver_to_socket(*index, emit);
        }
        self.delivery.recycle_recipient_list(targets);
        self.skip_excluded_members(emit, excluded);
        if matches!(
            emit.delivery_mode,
            DeliveryMode::Live | DeliveryMode::Conflated { .. }
        ) {
            self.hold_for_pending_members(emit, |_| false);
        }
    }

    /// Holds an emit for the sockets that only pending rooms exclude, unless they have had it.
    fn hold_for_pending_members(
        &mut self,
        emit: &EncodedEmit,
        is_served: impl Fn(SocketIndex) -> bool,
    ) {
        if emit.exclusions.is_empty() {
            return;
        }
        for key in self.recipients().find_pending_members(emit, is_served) {
            if let Some(undecided) = self.member(key).undecided_emit(emit) {
                self.deliver_to_socket(key.index, &undecided);
            }
        }
    }

    /// Delivers one room's copy of an emit. Sockets that skip it for an earlier copy are not reported.
    fn deliver_copy(&mut self, emit: &Arc<EncodedEmit>) {
        let mut targets = self.recipients().select(emit);
        let excluded = self.delivery.take_excluded_members();
        targets.retain(|index| self.deliver_to_socket(*index, emit));
        self.recipients().report(&targets, slice::from_ref(emit));
        self.delivery.recycle_recipient_list(targets);
        self.skip_excluded_members(emit, excluded);
    }

    /// Delivers an emit that requests acknowledgements, and returns the recipients' ids.
    fn deliver_with_ack_request(&mut self, emit: &Arc<EncodedEmit>) -> Vec<Arc<str>> {
        let targets = self.recipients().select_and_report(slice::from_ref(emit));
        let mut sent = Vec::with_capacity(targets.len());
        for index in &targets {
            self.deliver_to_socket(*index, emit);
            if let Some(socket) = self.sockets.get_by_index(*index)
                && socket.receives(&emit.delivery_mode)
                && !socket.is_sse
            {
                sent.push(socket.id.clone());
            }
        }
        self.delivery.recycle_recipient_list(targets);
        sent
    }

    /// Delivers an emit to one socket, or holds it back. Returns `false` if the socket skips it.
    pub(super) fn deliver_to_socket(
        &mut self,
        index: SocketIndex,
        emit: &Arc<EncodedEmit>,
    ) -> bool {
        let Some(socket) = self
            .sockets
            .get_by_index_mut(index)
            .filter(|it| it.receives(&emit.delivery_mode))
        else {
            return false;
        };
        if socket.held.try_hold(emit) {
            self.queue_output(|it| it.check_held_output(index));
            return true;
        }
        self.send_emit(index, emit, CursorUpdate::Advance)
    }

    /// Queues an emit for an existing socket, or holds it until a removal is committed. Returns
    /// `false` if the socket skips it.
    #[inline]
    pub(super) fn send_emit(
        &mut self,
        index: SocketIndex,
        emit: &Arc<EncodedEmit>,
        cursor_update: CursorUpdate,
    ) -> bool {
        match self
            .recovery_tracker
            .pass_entry(&mut self.sockets[index], emit, cursor_update)
        {
            EntryOutcome::Send => {}
            EntryOutcome::Drop => return false,
            EntryOutcome::SaveSkip => {
                self.schedule_write_of_skips(self.sockets.key_of(index));
                return false;
            }
        }
        self.queue_output(|it| it.queue_emit(index, emit));
        if let DeliveryMode::Recoverable {
            offset,
            multi_room_emit_number: Some(_),
            ..
        } = &emit.delivery_mode
            && let Some(socket) = self.sockets.get_by_index_mut(index)
            && self
                .rooms
                .has_member(socket.namespace, &emit.rooms[0], index)
            && socket.cover_copy(&emit.rooms[0], offset.position)
        {
            self.write_recovery_record(self.sockets.key_of(index));
        }
        true
    }
}
