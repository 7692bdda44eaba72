//! Coalesces consecutive live emits to one room into a single buffer that all members share.
//!
//! A burst then costs each member one outbox entry and one system call. The buffer belongs to this
//! shard, so shards do not contend on a reference count.
//!
//! Only emits that are adjacent in the mailbox are coalesced, which preserves each client's order.
//! A batch never outlasts a turn, so joins, leaves and replies are unaffected.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use super::{
    rooms::SocketIndex,
    state::{ShardState, connection_of},
};
use crate::{
    event::{Delivery, Emit, EncodedEvent},
    protocol::frame::{Frame, total_ws_len},
};

/// Maximum size of a coalesced buffer. Slow readers are detected between batches, and the kernel
/// accepts no more in one write anyway.
const MAX_BATCH_BYTES: usize = 64 << 10;

/// Consecutive emits to one room, collected within a turn.
#[derive(Default)]
pub(super) struct EmitBatch {
    emits: Vec<Arc<Emit>>,
    bytes: usize,
}

/// The concatenated frames of a batch.
struct CoalescedFrames {
    /// For clients without a `pid`.
    plain: Bytes,
    /// For clients with a `pid`. Shares `plain` unless an event ends in a string.
    with_pid: Bytes,
}

impl EmitBatch {
    /// Adds an emit. Returns `false` if it cannot be coalesced with this batch.
    pub(super) fn add(&mut self, emit: &Arc<Emit>) -> bool {
        let bytes = total_ws_len(emit.body.pid_frames());
        let fits = match self.emits.first() {
            None => can_coalesce(emit),
            Some(first) => {
                can_coalesce(emit)
                    && first.namespace == emit.namespace
                    && first.rooms == emit.rooms
                    && self.bytes + bytes <= MAX_BATCH_BYTES
            }
        };
        if fits {
            self.emits.push(emit.clone());
            self.bytes += bytes;
        }
        fits
    }
}

impl ShardState {
    /// Batches an emit if possible. It is delivered no later than the next `deliver_batch`.
    pub(super) fn batch_emit(&mut self, emit: &Arc<Emit>) {
        if self.emit_batch.add(emit) {
            return;
        }
        self.deliver_batch();
        if !self.emit_batch.add(emit) {
            self.emit(emit);
        }
    }

    /// Delivers the current batch. Must be called before any other operation on the shard.
    pub(super) fn deliver_batch(&mut self) {
        let mut batch = std::mem::take(&mut self.emit_batch);
        match &batch.emits[..] {
            [] => {}
            [emit] => self.emit(emit),
            emits => {
                let before = self.counters.deliveries;
                let targets = self.collect_targets(&emits[0]);
                let coalesced = CoalescedFrames::from_emits(emits);
                self.report_sent(&targets, emits);
                for index in &targets {
                    self.deliver_batch_to(*index, emits, &coalesced);
                }
                self.targets = targets;
                self.track_unflushed(before, emits);
            }
        }
        batch.emits.clear();
        batch.bytes = 0;
        // Reuse the allocation.
        self.emit_batch = batch;
    }

    fn deliver_batch_to(
        &mut self,
        index: SocketIndex,
        emits: &[Arc<Emit>],
        coalesced: &CoalescedFrames,
    ) {
        let limits = self.outbox_limits();
        let Some(socket) = self.sockets.get(index as usize) else {
            return;
        };
        let key = socket.connection;
        let bytes = match socket.has_record() {
            true => &coalesced.with_pid,
            false => &coalesced.plain,
        };
        let is_held = socket.connect_buffer.is_some() || socket.snapshot_buffer.is_some();
        let connection = connection_of(&mut self.connections, key);
        let Some(connection) = connection.filter(|it| !is_held && it.websocket.is_some()) else {
            // Poll responses and buffers need individual packets.
            return emits.iter().for_each(|emit| self.deliver_to(index, emit));
        };
        let before = connection.outbox.bytes();
        let queued = connection.queue(limits, |outbox, limit| {
            outbox.push_coalesced(bytes.clone(), limit)
        });
        self.counters
            .update_outbox_bytes(before, connection.outbox.bytes());
        self.counters.deliveries += emits.len() as u64;
        self.counters.packets_out += emits.len() as u64;
        self.after_enqueue(key, queued.err());
    }
}

impl CoalescedFrames {
    fn from_emits(emits: &[Arc<Emit>]) -> Self {
        let plain = concat_frames(emits, EncodedEvent::plain_frames);
        let differs = emits.iter().any(|emit| emit.body.has_distinct_pid_frames());
        let with_pid = if differs {
            concat_frames(emits, EncodedEvent::pid_frames)
        } else {
            plain.clone()
        };
        Self { plain, with_pid }
    }
}

fn concat_frames(emits: &[Arc<Emit>], frames: impl Fn(&EncodedEvent) -> &[Frame]) -> Bytes {
    let frames = || emits.iter().flat_map(|emit| frames(&emit.body));
    let mut bytes = BytesMut::with_capacity(frames().map(Frame::ws_len).sum());
    frames().for_each(|frame| bytes.extend_from_slice(frame.ws()));
    bytes.freeze()
}

/// Returns whether an emit is live and goes to all members of exactly one room.
fn can_coalesce(emit: &Emit) -> bool {
    matches!(emit.delivery, Delivery::Live) && emit.rooms.len() == 1 && emit.except.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::Event;

    fn emit(room: &str, arg: &str, delivery: Delivery) -> Arc<Emit> {
        Arc::new(Emit::for_test(
            &Event::for_test("quote", &[arg]),
            room,
            delivery,
        ))
    }

    fn live(room: &str, arg: &str) -> Arc<Emit> {
        emit(room, arg, Delivery::Live)
    }

    #[test]
    fn coalesces_only_adjacent_live_emits_to_one_room() {
        let mut batch = EmitBatch::default();
        assert!(batch.add(&live("a", "1")));
        assert!(batch.add(&live("a", "2")));
        assert!(!batch.add(&live("b", "3")));
        assert!(!batch.add(&emit("a", "3", Delivery::Volatile)));
        let mut except = live("a", "3");
        Arc::get_mut(&mut except).unwrap().except = vec!["b".into()];
        assert!(!batch.add(&except));
        let mut elsewhere = live("a", "3");
        Arc::get_mut(&mut elsewhere).unwrap().namespace = 1;
        assert!(!batch.add(&elsewhere));
        assert_eq!(batch.emits.len(), 2);
    }

    #[test]
    fn batch_is_bounded_in_bytes() {
        let mut batch = EmitBatch::default();
        let long = format!("\"{}\"", "x".repeat(MAX_BATCH_BYTES * 2 / 3));
        assert!(
            batch.add(&live("a", &long)),
            "the first emit is always accepted"
        );
        assert!(!batch.add(&live("a", &long)));
    }

    #[test]
    fn frames_keep_order_and_pid_clients_get_a_trailing_null() {
        let emits = [live("a", "1"), live("a", "\"s\"")];
        let coalesced = CoalescedFrames::from_emits(&emits);
        let frames = |texts: [&str; 2]| texts.map(|text| Frame::text(text).ws().to_vec()).concat();
        let plain = frames(["42[\"quote\",1]", "42[\"quote\",\"s\"]"]);
        let with_pid = frames(["42[\"quote\",1]", "42[\"quote\",\"s\",null]"]);
        // The leading `4` is the Engine.IO message type.
        assert_eq!(coalesced.plain, plain);
        assert_eq!(coalesced.with_pid, with_pid);
    }
}
