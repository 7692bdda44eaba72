//! Delivers emits to their recipients' outboxes. A delivery costs one reference to the shared
//! frames, one queue slot and a share of a system call.

mod batch;
mod conflated;

use std::{slice, sync::Arc, time::Instant};

use tidings_protocol::frame::Frame;

use super::ShardState;
use crate::{
    event::{AckReport, DeliveryMode, EncodedEmit},
    shard::{keys::SocketIndex, sockets::BufferedItem},
    transport::outbox::DropPolicy,
};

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
        for index in &targets {
            self.deliver_to_socket(*index, emit);
        }
        self.delivery.recycle_recipient_list(targets);
    }

    /// Delivers an emit that requests acknowledgements, and returns the recipients' ids.
    fn deliver_with_ack_request(&mut self, emit: &Arc<EncodedEmit>) -> Vec<Arc<str>> {
        let targets = self.select_and_report_recipients(slice::from_ref(emit));
        let mut sent = Vec::with_capacity(targets.len());
        for index in &targets {
            self.deliver_to_socket(*index, emit);
            if let Some(socket) = self.sockets.get_by_index(*index)
                && socket.receives(&emit.delivery_mode)
            {
                sent.push(socket.id.clone());
            }
        }
        self.delivery.recycle_recipient_list(targets);
        sent
    }

    /// Returns the recipients that `emits` share, and reports the delivery to the Admin UI.
    fn select_and_report_recipients(&mut self, emits: &[Arc<EncodedEmit>]) -> Vec<SocketIndex> {
        let targets = self
            .delivery
            .select_recipients(&emits[0], &self.rooms, &self.sockets);
        self.admin_reporter.report_sent_emits(
            &targets,
            emits,
            &self.sockets,
            &self.data_plane.room_index,
        );
        if self.metrics.are_most_clients_lagging(&self.counters)
            && self.sockets.are_most_lagging(&targets, &self.connections)
        {
            // Slow down further emits to these rooms.
            self.metrics.lagging_rooms.insert_rooms_of(&emits[0]);
        }
        targets
    }

    /// Delivers an emit to one socket, or buffers it during a CONNECT or a snapshot.
    pub(super) fn deliver_to_socket(&mut self, index: SocketIndex, emit: &Arc<EncodedEmit>) {
        let Some(socket) = self.sockets.get_by_index_mut(index) else {
            return;
        };
        if !socket.receives(&emit.delivery_mode) {
            return;
        }
        let connection = socket.connection_key;
        if let Some(held) = &mut socket.pre_connect_buffer {
            held.push(BufferedItem::Emit(emit.clone()));
            return self.check_held_output(index);
        }
        if let Some(buffer) = &mut socket.snapshot_buffer
            && buffer.must_buffer_emit(emit)
        {
            buffer.push(emit.clone());
            return self.check_held_output(index);
        }
        if let DeliveryMode::Recoverable {
            offset,
            multi_room_emit_id: Some(id),
        } = &emit.delivery_mode
            && !socket.wants_room_names
            && let Some(recovery) = &mut socket.recovery_state
        {
            let room = &emit.rooms[0];
            if !self.recovery_tracker.mark_multi_room_emit_received(
                recovery,
                id,
                room,
                offset.position,
            ) {
                // The socket already got this emit through another room.
                recovery.try_advance_cursor(room, *offset);
                return;
            }
        }
        let policy = match &emit.delivery_mode {
            DeliveryMode::Live
            | DeliveryMode::AckRequested(_)
            | DeliveryMode::Recoverable { .. } => DropPolicy::Never,
            DeliveryMode::Volatile | DeliveryMode::BestEffort => DropPolicy::WhenFull,
            DeliveryMode::Conflated { conflation_key, .. } => {
                DropPolicy::ReplaceByKey(*conflation_key)
            }
        };
        if let DeliveryMode::AckRequested(call) = &emit.delivery_mode {
            socket.pending_acks.insert(call.packet_id, call.clone());
        }
        self.counters.delivery_count += 1;
        let event = &emit.encoded_event;
        let extra = &mut self.delivery.extra_args;
        extra.clear();
        if socket.wants_room_names {
            let is_own = |room: &&str| self.rooms.has_member(socket.namespace, room, index);
            extra.push_rooms(emit.rooms.iter().map(|room| &**room).filter(is_own));
        }
        if let DeliveryMode::Recoverable { offset: logged, .. } = &emit.delivery_mode
            && let Some(recovery) = &mut socket.recovery_state
        {
            // A log entry always has exactly one room.
            if !recovery.try_advance_cursor(&emit.rooms[0], *logged) {
                return;
            }
            if recovery.has_recovery_record() {
                extra.push_offset(recovery.cursor(), recovery.catch_up_progress());
            }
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
        let queued = if extra.is_empty() {
            // The event's recipients share the work of compressing.
            let compress = |frame: &Frame| event.compress_frame(frame);
            client.queue_frames(socket.frames_of(event), compress, policy, limits, counters)
        } else {
            client.queue_event(event, extra, policy, limits, counters)
        };
        self.schedule_flush_or_close(connection, queued);
    }
}
