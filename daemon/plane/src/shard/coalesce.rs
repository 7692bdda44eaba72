//! Live emits to one room that reach a shard within one turn, joined: their frames are put behind
//! one another once, and each member gets one reference to all of them.
//!
//! So a flood costs a member one entry in its outbox for many events, and the kernel one send. The
//! joined bytes are the shard's own, so that two shards do not fight over one reference count.
//!
//! Only emits that stand next to one another in the mailbox are joined, which keeps every
//! client's order as it was; and only within a turn, so that joins, leaves and answers see
//! nothing of it.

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

/// Bytes in one joined buffer. Longer runs are delivered in parts: a slow reader is noticed
/// between two of them, and the kernel takes no more at once anyway.
const MAX_BATCH_BYTES: usize = 64 << 10;

/// Emits that wait, within one turn, for others to the same room.
#[derive(Default)]
pub(super) struct EmitBatch {
    emits: Vec<Arc<Emit>>,
    bytes: usize,
}

/// The frames of a run, joined.
struct CoalescedFrames {
    /// For clients without a `pid`.
    plain: Bytes,
    /// For clients with one; the same bytes where no event ends in a string.
    with_pid: Bytes,
}

impl EmitBatch {
    /// Adds an emit; false if it has to be delivered after what waits.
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
    /// Takes an emit in; it is delivered at the latest by the next [`State::end_run`].
    pub(super) fn batch_emit(&mut self, emit: &Arc<Emit>) {
        if self.emit_batch.add(emit) {
            return;
        }
        self.deliver_batch();
        if !self.emit_batch.add(emit) {
            self.emit(emit);
        }
    }

    /// Delivers what waits in the run. Called before anything else is done to the shard.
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
        // For its capacity.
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
            // Answers to polls are made of single packets, and so is what is held back.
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

/// Whether an emit is the same for all members of one room and must reach each.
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
        assert!(batch.add(&live("a", &long)), "one alone may be longer");
        assert!(!batch.add(&live("a", &long)));
    }

    #[test]
    fn frames_keep_order_and_pid_clients_get_a_trailing_null() {
        let emits = [live("a", "1"), live("a", "\"s\"")];
        let coalesced = CoalescedFrames::from_emits(&emits);
        let frames = |texts: [&str; 2]| texts.map(|text| Frame::text(text).ws().to_vec()).concat();
        let plain = frames(["42[\"quote\",1]", "42[\"quote\",\"s\"]"]);
        let with_pid = frames(["42[\"quote\",1]", "42[\"quote\",\"s\",null]"]);
        // An Engine.IO message has its type in front.
        assert_eq!(coalesced.plain, plain);
        assert_eq!(coalesced.with_pid, with_pid);
    }
}
