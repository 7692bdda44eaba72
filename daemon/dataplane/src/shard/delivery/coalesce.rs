//! Coalesces consecutive live emits to one room into a single buffer that all members share.
//!
//! A burst then costs each member one outbox entry and one system call. The buffer belongs to this
//! shard, so shards do not contend on a reference count.
//!
//! Only emits that are adjacent in the mailbox are coalesced, which preserves each client's order.
//! A batch never outlasts a turn, so joins, leaves and replies are unaffected.

use std::sync::Arc;

use bytes::Bytes;
use tidings_common::memory::MemoryUse;
use tidings_protocol::frame::{Frame, total_websocket_len};

use crate::{
    compression::PerMessageDeflate,
    event::{DeliveryMode, EncodedEmit, EncodedEvent, ExtraArgs},
};

/// Maximum size of a coalesced buffer. Slow readers are detected between batches, and the kernel
/// accepts no more in one write anyway.
const MAX_BATCH_BYTES: usize = 64 << 10;

/// Consecutive emits to one room, collected within a turn.
#[derive(Default)]
pub(crate) struct EmitBatch {
    emits: Vec<Arc<EncodedEmit>>,
    total_bytes: usize,
}

/// The concatenated frames of a batch.
pub(crate) struct CoalescedFrames {
    /// Frames for clients without a recovery id (`pid`).
    for_plain_clients: Bytes,
    /// Frames for clients with a recovery id (`pid`). Shares the buffer of `without_pid` unless an
    /// event ends in a string.
    for_recoverable_clients: Bytes,
    /// Frames for clients that use permessage-deflate, by whether they have a `pid` and by their
    /// settings. Each buffer is built for the first client that needs it.
    compressed: Vec<((bool, PerMessageDeflate), Bytes)>,
    /// Frames that name their room, built for the first client that wants them.
    with_room_name: Option<Bytes>,
}

impl EmitBatch {
    /// Returns the emits, in order.
    pub(crate) fn emits(&self) -> &[Arc<EncodedEmit>] {
        &self.emits
    }

    /// Empties the batch, keeping its allocation.
    pub(super) fn clear(&mut self) {
        self.emits.clear();
        self.total_bytes = 0;
    }

    /// Adds an emit. Returns `false` if it cannot be coalesced with this batch.
    pub(super) fn try_add(&mut self, emit: &Arc<EncodedEmit>) -> bool {
        let bytes = total_websocket_len(emit.encoded_event.frames_for_recovery_clients());
        let fits = match self.emits.first() {
            None => can_coalesce(emit),
            Some(first) => {
                can_coalesce(emit)
                    && first.namespace_id == emit.namespace_id
                    && first.rooms == emit.rooms
                    && self.total_bytes + bytes <= MAX_BATCH_BYTES
            }
        };
        if fits {
            self.emits.push(emit.clone());
            self.total_bytes += bytes;
        }
        fits
    }
}

impl CoalescedFrames {
    /// Concatenates the frames of `emits`.
    pub(crate) fn from_emits(emits: &[Arc<EncodedEmit>]) -> Self {
        let for_plain_clients = concat_frames(emits, EncodedEvent::frames_without_recovery);
        let differs = emits
            .iter()
            .any(|emit| emit.encoded_event.has_distinct_recovery_frames());
        let for_recoverable_clients = if differs {
            concat_frames(emits, EncodedEvent::frames_for_recovery_clients)
        } else {
            for_plain_clients.clone()
        };
        Self {
            for_plain_clients,
            for_recoverable_clients,
            compressed: Vec::new(),
            with_room_name: None,
        }
    }

    /// Returns the frames for a client with or without a `pid`.
    pub(crate) fn for_client(&self, has_pid: bool) -> &Bytes {
        match has_pid {
            true => &self.for_recoverable_clients,
            false => &self.for_plain_clients,
        }
    }

    /// Returns frames that name the room of `emits`, which must be those that `from_emits` was given.
    pub(crate) fn with_room_name(&mut self, emits: &[Arc<EncodedEmit>]) -> &Bytes {
        self.with_room_name.get_or_insert_with(|| {
            let mut bytes = Vec::new();
            let mut extra = ExtraArgs::default();
            extra.push_rooms([&*emits[0].rooms[0]]);
            for emit in emits {
                let (text, attachments) = emit.encoded_event.frames_with_extra_args(&extra, None);
                for part in text.websocket_parts() {
                    bytes.extend_from_slice(part);
                }
                for frame in attachments {
                    bytes.extend_from_slice(frame.websocket_bytes());
                }
            }
            bytes.shrink_to_fit();
            MemoryUse::ClientQueues.charge_buffer(bytes)
        })
    }

    /// Like `for_client`, for a client that uses permessage-deflate. `emits` must be those that
    /// `from_emits` was given.
    pub(crate) fn compressed_for_client(
        &mut self,
        emits: &[Arc<EncodedEmit>],
        has_pid: bool,
        deflate: PerMessageDeflate,
    ) -> &Bytes {
        let key = (has_pid, deflate);
        let known = self.compressed.iter().position(|(other, _)| *other == key);
        let index = known.unwrap_or_else(|| {
            let bytes = concat_compressed_frames(emits, has_pid, deflate);
            self.compressed.push((key, bytes));
            self.compressed.len() - 1
        });
        &self.compressed[index].1
    }
}

fn concat_compressed_frames(
    emits: &[Arc<EncodedEmit>],
    has_pid: bool,
    deflate: PerMessageDeflate,
) -> Bytes {
    let mut bytes = Vec::new();
    for event in emits.iter().map(|emit| &emit.encoded_event) {
        let frames = match has_pid {
            true => event.frames_for_recovery_clients(),
            false => event.frames_without_recovery(),
        };
        for frame in frames {
            let compressed = deflate
                .applies_to(frame)
                .then(|| event.compress_frame(frame));
            bytes.extend_from_slice(compressed.as_ref().unwrap_or(frame).websocket_bytes());
        }
    }
    bytes.shrink_to_fit();
    MemoryUse::ClientQueues.charge_buffer(bytes)
}

fn concat_frames(emits: &[Arc<EncodedEmit>], frames: impl Fn(&EncodedEvent) -> &[Frame]) -> Bytes {
    let frames = || emits.iter().flat_map(|emit| frames(&emit.encoded_event));
    let mut bytes = Vec::with_capacity(frames().map(Frame::websocket_len).sum());
    frames().for_each(|frame| bytes.extend_from_slice(frame.websocket_bytes()));
    MemoryUse::ClientQueues.charge_buffer(bytes)
}

/// Returns whether an emit is live and goes to all members of exactly one room.
fn can_coalesce(emit: &EncodedEmit) -> bool {
    matches!(emit.delivery_mode, DeliveryMode::Live)
        && emit.rooms.len() == 1
        && emit.exclusions.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::{Event, Exclusions};

    fn make_emit(room: &str, arg: &str, delivery: DeliveryMode) -> Arc<EncodedEmit> {
        Arc::new(EncodedEmit::for_test(
            &Event::for_test("quote", &[arg]),
            room,
            delivery,
        ))
    }

    fn make_live_emit(room: &str, arg: &str) -> Arc<EncodedEmit> {
        make_emit(room, arg, DeliveryMode::Live)
    }

    #[test]
    fn coalesces_only_adjacent_live_emits_to_one_room() {
        let mut batch = EmitBatch::default();
        assert!(batch.try_add(&make_live_emit("a", "1")));
        assert!(batch.try_add(&make_live_emit("a", "2")));
        assert!(!batch.try_add(&make_live_emit("b", "3")));
        assert!(!batch.try_add(&make_emit("a", "3", DeliveryMode::Volatile)));
        let mut except = make_live_emit("a", "3");
        Arc::get_mut(&mut except).unwrap().exclusions = Exclusions::for_test(&["b"]);
        assert!(!batch.try_add(&except));
        let mut elsewhere = make_live_emit("a", "3");
        Arc::get_mut(&mut elsewhere).unwrap().namespace_id = 1;
        assert!(!batch.try_add(&elsewhere));
        assert_eq!(batch.emits.len(), 2);
    }

    #[test]
    fn batch_is_bounded_in_bytes() {
        let mut batch = EmitBatch::default();
        let long = format!("\"{}\"", "x".repeat(MAX_BATCH_BYTES * 2 / 3));
        assert!(
            batch.try_add(&make_live_emit("a", &long)),
            "the first emit is always accepted"
        );
        assert!(!batch.try_add(&make_live_emit("a", &long)));
    }

    #[test]
    fn coalescing_keeps_order_and_appends_null_for_recoverable_clients() {
        let emits = [make_live_emit("a", "1"), make_live_emit("a", "\"s\"")];
        let coalesced = CoalescedFrames::from_emits(&emits);
        let frames = |texts: [&str; 2]| {
            texts
                .map(|text| Frame::text(text).websocket_bytes().to_vec())
                .concat()
        };
        let plain = frames(["42[\"quote\",1]", "42[\"quote\",\"s\"]"]);
        let with_pid = frames(["42[\"quote\",1]", "42[\"quote\",\"s\",null]"]);
        // The leading `4` is the Engine.IO message type.
        assert_eq!(coalesced.for_plain_clients, plain);
        assert_eq!(coalesced.for_recoverable_clients, with_pid);
    }
}
