//! Collects consecutive emits in an `EmitBatch`, and delivers them as one buffer.

use std::sync::Arc;

use crate::{
    event::{BROADCAST_ROOM, EncodedEmit},
    shard::{delivery::CoalescedFrames, keys::SocketIndex, state::ShardState},
};

impl ShardState {
    /// Batches an emit if possible. It is delivered no later than the next `deliver_emit_batch`.
    pub(in crate::shard) fn batch_or_deliver_emit(&mut self, emit: &Arc<EncodedEmit>) {
        if self.delivery.add_to_batch(emit) {
            return;
        }
        self.deliver_emit_batch();
        if !self.delivery.add_to_batch(emit) {
            self.deliver_emit(emit);
        }
    }

    /// Delivers the current batch. Must be called before any other operation on the shard.
    pub(in crate::shard) fn deliver_emit_batch(&mut self) {
        let batch = self.delivery.take_batch();
        match batch.emits() {
            [] => {}
            [emit] => self.deliver_emit(emit),
            emits => {
                let before = self.counters.delivery_count;
                let targets = self.select_and_report_recipients(emits);
                let mut coalesced = CoalescedFrames::from_emits(emits);
                for index in &targets {
                    self.deliver_batch_to_socket(*index, emits, &mut coalesced);
                }
                self.delivery.recycle_recipient_list(targets);
                if self.counters.delivery_count > before {
                    self.delivery.record_emit_start_times(emits);
                }
            }
        }
        self.delivery.recycle_batch(batch);
    }

    fn deliver_batch_to_socket(
        &mut self,
        index: SocketIndex,
        emits: &[Arc<EncodedEmit>],
        coalesced: &mut CoalescedFrames,
    ) {
        let limits = self.connections.outbox_limits();
        let Some(socket) = self.sockets.get_by_index(index) else {
            return;
        };
        let key = socket.connection_key;
        let has_pid = socket.has_recovery_record();
        let is_held = socket.held.is_active();
        let room = &*emits[0].rooms[0];
        let names_room = socket.wants_room_names
            && room != BROADCAST_ROOM
            && socket.is_room_named(room, &emits[0], &*self.data_plane.client_handler)
            && self.rooms.has_member(socket.namespace, room, index);
        let connection = self.connections.get_mut(key);
        let Some(connection) = connection.filter(|it| {
            !is_held
                && it.accepts_coalesced_frames()
                && !(names_room && it.per_message_deflate().is_some())
        }) else {
            // Poll responses, buffers and compressed room names need individual packets.
            for emit in emits {
                self.deliver_to_socket(index, emit);
            }
            return;
        };
        let bytes = match connection.per_message_deflate() {
            None if names_room => coalesced.with_room_name(emits),
            None => coalesced.for_client(has_pid),
            Some(deflate) => coalesced.compressed_for_client(emits, has_pid, deflate),
        };
        let queued = connection.queue_coalesced_frames(bytes, limits, &mut self.counters);
        self.counters.delivery_count += emits.len() as u64;
        self.counters.packets_out += emits.len() as u64;
        self.schedule_flush_or_close(key, queued);
    }
}
