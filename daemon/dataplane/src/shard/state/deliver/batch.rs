//! Collects consecutive emits in an `EmitBatch`, and delivers them as one buffer.

use std::sync::Arc;

use crate::{
    event::EncodedEmit,
    shard::{delivery::CoalescedFrames, state::ShardState},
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
                let targets = self.recipients().select_and_report(emits);
                let mut coalesced = CoalescedFrames::from_emits(emits);
                for index in &targets {
                    match self
                        .outboxes()
                        .try_queue_batch(*index, emits, &mut coalesced)
                    {
                        Some(Ok(())) => {}
                        Some(Err(failure)) => self.handle_queue_failure(failure),
                        None => {
                            for emit in emits {
                                self.deliver_to_socket(*index, emit);
                            }
                        }
                    }
                }
                self.delivery.recycle_recipient_list(targets);
                if self.counters.delivery_count > before {
                    self.delivery.record_emit_start_times(emits);
                }
            }
        }
        self.delivery.recycle_batch(batch);
    }
}
