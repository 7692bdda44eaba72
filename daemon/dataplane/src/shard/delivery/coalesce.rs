//! Coalesces consecutive live emits to one room into a single buffer that all members share.
//!
//! A burst then costs each member one outbox entry and one system call. The buffer belongs to this
//! shard, so shards do not contend on a reference count.
//!
//! Only emits that are adjacent in the mailbox are coalesced, which preserves each client's order.
//! A batch never outlasts a turn, so joins, leaves and replies are unaffected.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use crate::{
    event::{Delivery, Emit, EncodedEvent},
    protocol::frame::{Frame, total_ws_len},
};

/// Maximum size of a coalesced buffer. Slow readers are detected between batches, and the kernel
/// accepts no more in one write anyway.
const MAX_BATCH_BYTES: usize = 64 << 10;

/// Consecutive emits to one room, collected within a turn.
#[derive(Default)]
pub(crate) struct EmitBatch {
    emits: Vec<Arc<Emit>>,
    bytes: usize,
}

/// The concatenated frames of a batch.
pub(crate) struct CoalescedFrames {
    /// For clients without a `pid`.
    plain: Bytes,
    /// For clients with a `pid`. Shares `plain` unless an event ends in a string.
    with_pid: Bytes,
}

impl EmitBatch {
    /// Returns the emits, in order.
    pub(crate) fn emits(&self) -> &[Arc<Emit>] {
        &self.emits
    }

    /// Empties the batch, keeping its allocation.
    pub(super) fn clear(&mut self) {
        self.emits.clear();
        self.bytes = 0;
    }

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

impl CoalescedFrames {
    /// Concatenates the frames of `emits`.
    pub(crate) fn from_emits(emits: &[Arc<Emit>]) -> Self {
        let plain = concat_frames(emits, EncodedEvent::plain_frames);
        let differs = emits.iter().any(|emit| emit.body.has_distinct_pid_frames());
        let with_pid = if differs {
            concat_frames(emits, EncodedEvent::pid_frames)
        } else {
            plain.clone()
        };
        Self { plain, with_pid }
    }

    /// Returns the frames for a client with or without a `pid`.
    pub(crate) fn for_client(&self, has_pid: bool) -> &Bytes {
        match has_pid {
            true => &self.with_pid,
            false => &self.plain,
        }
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
