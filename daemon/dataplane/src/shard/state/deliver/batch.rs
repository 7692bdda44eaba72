//! Collects consecutive emits in an `EmitBatch`, and delivers them as one buffer.

use std::sync::Arc;

use crate::{
    event::Emit,
    shard::{delivery::CoalescedFrames, keys::SocketIndex, state::ShardState},
};

impl ShardState {
    /// Batches an emit if possible. It is delivered no later than the next `deliver_batch`.
    pub(in crate::shard) fn batch_emit(&mut self, emit: &Arc<Emit>) {
        if self.delivery.add_to_batch(emit) {
            return;
        }
        self.deliver_batch();
        if !self.delivery.add_to_batch(emit) {
            self.emit(emit);
        }
    }

    /// Delivers the current batch. Must be called before any other operation on the shard.
    pub(in crate::shard) fn deliver_batch(&mut self) {
        let batch = self.delivery.take_batch();
        match batch.emits() {
            [] => {}
            [emit] => self.emit(emit),
            emits => {
                let before = self.counters.deliveries;
                let targets = self.begin_delivery(emits);
                let coalesced = CoalescedFrames::from_emits(emits);
                for index in &targets {
                    self.deliver_batch_to(*index, emits, &coalesced);
                }
                self.delivery.recycle_recipients(targets);
                if self.counters.deliveries > before {
                    self.delivery.track_unflushed(emits);
                }
            }
        }
        self.delivery.recycle_batch(batch);
    }

    fn deliver_batch_to(
        &mut self,
        index: SocketIndex,
        emits: &[Arc<Emit>],
        coalesced: &CoalescedFrames,
    ) {
        let limits = self.outbox_limits();
        let Some(socket) = self.sockets.at(index) else {
            return;
        };
        let key = socket.connection;
        let bytes = coalesced.for_client(socket.has_record());
        let is_held = socket.connect_buffer.is_some() || socket.snapshot_buffer.is_some();
        let connection = self.connections.get_mut(key);
        let Some(connection) = connection.filter(|it| !is_held && it.websocket.is_some()) else {
            // Poll responses and buffers need individual packets.
            return emits.iter().for_each(|emit| self.deliver_to(index, emit));
        };
        let close_reason = connection.queue_coalesced(bytes, limits, &mut self.counters);
        self.counters.deliveries += emits.len() as u64;
        self.counters.packets_out += emits.len() as u64;
        self.after_enqueue(key, close_reason);
    }
}
