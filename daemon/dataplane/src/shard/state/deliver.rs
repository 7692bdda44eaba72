//! Delivers emits to their recipients' outboxes. A delivery costs one reference to the shared
//! frames, one queue slot and a share of a system call.

mod batch;
mod conflated;
mod cursor;

use std::{slice, sync::Arc, time::Instant};

use tidings_protocol::frame::Frame;

use super::ShardState;
use crate::{
    event::{AckReport, DeliveryMode, EncodedEmit},
    shard::{
        keys::{SocketIndex, SocketKey},
        sockets::HeldOutput,
    },
    transport::outbox::DropPolicy,
};
pub(super) use cursor::CursorUpdate;

impl ShardState {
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
                multi_room_emit_id: Some(_),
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
        let targets = self.select_and_report_recipients(slice::from_ref(emit));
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
        let mut waiting: Vec<SocketKey> = Vec::new();
        for room in emit.exclusions.iter() {
            for index in self.rooms.members(emit.namespace_id, room) {
                let socket = self.sockets.get_by_index(*index);
                if socket.is_some_and(|it| it.held.for_snapshots.is_some()) && !is_served(*index) {
                    waiting.push(self.sockets.key_of(*index));
                }
            }
        }
        waiting.sort_unstable_by_key(|key| key.index);
        waiting.dedup_by_key(|key| key.index);
        for key in waiting {
            if let Some(undecided) = self.member(key).undecided_emit(emit) {
                self.deliver_to_socket(key.index, &undecided);
            }
        }
    }

    /// Delivers one room's copy of an emit. Sockets that skip it for an earlier copy are not reported.
    fn deliver_copy(&mut self, emit: &Arc<EncodedEmit>) {
        let mut targets = self.select_recipients(emit);
        let excluded = self.delivery.take_excluded_members();
        targets.retain(|index| self.deliver_to_socket(*index, emit));
        self.report_recipients(&targets, slice::from_ref(emit));
        self.delivery.recycle_recipient_list(targets);
        self.skip_excluded_members(emit, excluded);
    }

    /// Delivers an emit that requests acknowledgements, and returns the recipients' ids.
    fn deliver_with_ack_request(&mut self, emit: &Arc<EncodedEmit>) -> Vec<Arc<str>> {
        let targets = self.select_and_report_recipients(slice::from_ref(emit));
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

    /// Returns the recipients that `emits` share, and reports the delivery to the Admin UI.
    fn select_and_report_recipients(&mut self, emits: &[Arc<EncodedEmit>]) -> Vec<SocketIndex> {
        let targets = self.select_recipients(&emits[0]);
        self.report_recipients(&targets, emits);
        targets
    }

    fn report_recipients(&mut self, targets: &[SocketIndex], emits: &[Arc<EncodedEmit>]) {
        self.admin_reporter.report_sent_emits(
            targets,
            emits,
            &self.sockets,
            &self.data_plane.room_index,
        );
    }

    fn select_recipients(&mut self, emit: &EncodedEmit) -> Vec<SocketIndex> {
        let targets = self
            .delivery
            .select_recipients(emit, &self.rooms, &self.sockets);
        if self.metrics.are_most_clients_lagging(&self.counters)
            && self.sockets.are_most_lagging(&targets, &self.connections)
        {
            // Slow down further emits to these rooms.
            self.metrics.lagging_rooms.insert_rooms_of(emit);
        }
        targets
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
            self.check_held_output(index);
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
        let is_sent = self.pass_entry(index, emit, cursor_update);
        if is_sent {
            self.queue_emit(index, emit);
            if let DeliveryMode::Recoverable {
                offset,
                multi_room_emit_id: Some(_),
                ..
            } = &emit.delivery_mode
            {
                self.cover_copy(index, &emit.rooms[0], offset.position);
            }
        }
        is_sent
    }

    #[inline]
    fn queue_emit(&mut self, index: SocketIndex, emit: &Arc<EncodedEmit>) {
        let socket = &self.sockets[index];
        let connection = socket.connection_key;
        let policy = drop_policy(&emit.delivery_mode);
        if let DeliveryMode::AckRequested(call) = &emit.delivery_mode
            && !socket.is_sse
        {
            self.sockets.expect_ack(index, call);
        }
        let socket = &mut self.sockets[index];
        self.counters.delivery_count += 1;
        let event = &emit.encoded_event;
        let extra = &mut self.delivery.extra_args;
        extra.clear();
        if socket.wants_room_names {
            let is_own = |room: &&str| {
                self.rooms.has_member(socket.namespace, room, index)
                    && socket.is_room_named(room, emit, &*self.data_plane.client_handler)
            };
            extra.push_rooms(emit.rooms.iter().map(|room| &**room).filter(is_own));
            if socket.sends_requests
                && let DeliveryMode::Recoverable { offset, .. } = &emit.delivery_mode
            {
                extra.add_mark("seq", offset.position.seq);
            }
        }
        let is_logged = matches!(emit.delivery_mode, DeliveryMode::Recoverable { .. });
        let recovery = socket
            .recovery_state
            .as_deref()
            .filter(|it| is_logged && it.has_recovery_record());
        let offset = recovery.map(|it| (it.cursor(), it.catch_up_progress()));
        if let Some(buffer) = &mut socket.held.for_removals
            && let Some(version) = buffer.version_awaited_by(emit)
        {
            let held = HeldOutput::Emit {
                emit: emit.clone(),
                room_names: std::mem::take(extra),
                offset: offset.map(|(cursor, progress)| (cursor.clone(), progress)),
            };
            buffer.push(version, held);
            return self.check_held_output(index);
        }
        if let Some((cursor, progress)) = offset {
            extra.push_offset(cursor, progress);
        }
        if matches!(emit.delivery_mode, DeliveryMode::Volatile)
            && self
                .connections
                .drops_volatile_event(connection, &mut self.counters)
        {
            return;
        }
        let (limits, counters) = (self.connections.outbox_limits(), &mut self.counters);
        let Some(client) = self.connections.get_mut(connection) else {
            return;
        };
        let queued = if extra.is_empty() && !socket.is_sse {
            // The event's recipients share the work of compressing.
            let compress = |frame: &Frame| event.compress_frame(frame);
            client.queue_frames(socket.frames_of(event), compress, policy, limits, counters)
        } else {
            client.queue_event(event, extra, policy, limits, counters)
        };
        self.schedule_flush_or_close(connection, queued);
    }
}

pub(super) fn drop_policy(mode: &DeliveryMode) -> DropPolicy {
    match mode {
        DeliveryMode::Live | DeliveryMode::AckRequested(_) | DeliveryMode::Recoverable { .. } => {
            DropPolicy::Never
        }
        DeliveryMode::Volatile | DeliveryMode::BestEffort => DropPolicy::WhenFull,
        DeliveryMode::Conflated { conflation_key, .. } => DropPolicy::ReplaceByKey(*conflation_key),
    }
}
