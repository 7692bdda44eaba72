//! Holds a socket's output from a removal until a record without the room is committed.
//!
//! The room's events stop at once, so the cursor must not advance while a recovery could still
//! restore the room (rule *leave*). Other output waits only to stay in order.

use std::{
    collections::{HashMap, HashSet, VecDeque},
    sync::Arc,
};

use tidings_protocol::frame::{Frame, total_websocket_len};

use crate::{
    cursor::{Cursor, progress::CatchUpProgress, slot::LogOffset},
    event::{DeliveryMode, EncodedEmit, ExtraArgs},
    transport::queue_charge::QueueCharge,
};

/// A socket's uncommitted removals, and the output that waits for them.
#[derive(Default)]
pub(crate) struct RemovalBuffer {
    removals: HashMap<Arc<str>, UncommittedRemoval>,
    /// The record version that recoverable events wait for, if any.
    cursor_version: Option<u64>,
    /// Output in order, each with the record version that it waits for.
    queue: VecDeque<(u64, HeldOutput)>,
    /// The rooms of the notices that were queued since `queue` was last empty.
    held_rooms: HashSet<Arc<str>>,
    /// Number of entries in `queue` that are not replies.
    event_count: usize,
    frame_bytes: usize,
    charge: QueueCharge,
    /// Memory of `queue` apart from the frames, which carry their own charge.
    overhead_bytes: usize,
}

struct UncommittedRemoval {
    /// The first version of the record that has the removal.
    version: u64,
    /// When a backend removed the socket. A lost permission needs no tombstone, and has no time.
    removed_ms: Option<u64>,
}

/// An entry of a `RemovalBuffer`.
pub(crate) enum HeldOutput {
    /// An emit, with the room names and the offset that it had on arrival.
    Emit {
        emit: Arc<EncodedEmit>,
        room_names: ExtraArgs,
        offset: Option<(Cursor, CatchUpProgress)>,
    },
    /// A packet from the socket's linked server.
    Packet(Vec<Frame>),
    /// Acknowledgements and notices of lost rooms, which live events may overtake.
    Reply(Vec<Frame>),
}

impl RemovalBuffer {
    /// Adds a removal that the record has from `version` on.
    pub(crate) fn add_removal(&mut self, room: &Arc<str>, version: u64, removed_ms: Option<u64>) {
        let removed_ms = removed_ms.or_else(|| self.removals.get(room)?.removed_ms);
        self.removals.insert(
            room.clone(),
            UncommittedRemoval {
                version,
                removed_ms,
            },
        );
    }

    /// Makes recoverable events wait from now on, until the removal from `room` is committed.
    pub(crate) fn hold_cursor_for(&mut self, room: &str) {
        let version = self.removals.get(room).map(|it| it.version);
        self.cursor_version = self.cursor_version.max(version);
    }

    /// Makes the events of `rooms` follow the notice that is queued next.
    pub(crate) fn hold_rooms(&mut self, rooms: Vec<Arc<str>>) {
        self.held_rooms.extend(rooms);
    }

    /// Returns the record version that an emit waits for, or `None` if it may be sent now. With 0,
    /// it waits only for its turn.
    pub(crate) fn version_awaited_by(&self, emit: &EncodedEmit) -> Option<u64> {
        let is_recoverable = matches!(emit.delivery_mode, DeliveryMode::Recoverable { .. });
        // After a rejoin, a room's events follow the notice of its loss.
        let follows_notice = emit.rooms.iter().any(|room| self.held_rooms.contains(room));
        let for_order = (self.has_events() || follows_notice).then_some(0);
        self.cursor_version.filter(|_| is_recoverable).or(for_order)
    }

    pub(crate) fn has_events(&self) -> bool {
        self.event_count > 0
    }

    /// Returns whether output waits for a commit, or would if it arrived now.
    pub(crate) fn delays_output(&self) -> bool {
        self.cursor_version.is_some() || !self.queue.is_empty()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.removals.is_empty() && self.queue.is_empty()
    }

    pub(crate) fn total_bytes(&self) -> usize {
        self.frame_bytes
    }

    /// Holds output until `version` is committed and all earlier output is released.
    pub(crate) fn push(&mut self, version: u64, output: HeldOutput) {
        self.event_count += usize::from(!output.is_reply());
        self.frame_bytes += output.frame_bytes();
        self.overhead_bytes += output.overhead_bytes();
        self.charge.set(self.overhead_bytes);
        self.queue.push_back((version, output));
    }

    /// Takes the oldest output, unless it waits for a version above `version`.
    pub(crate) fn pop_up_to(&mut self, version: u64) -> Option<HeldOutput> {
        self.queue
            .front()
            .filter(|(awaited, _)| *awaited <= version)?;
        let (_, output) = self.queue.pop_front()?;
        if self.queue.is_empty() {
            self.held_rooms.clear();
        }
        self.event_count -= usize::from(!output.is_reply());
        self.frame_bytes -= output.frame_bytes();
        self.overhead_bytes -= output.overhead_bytes();
        self.charge.set(self.overhead_bytes);
        Some(output)
    }

    /// Forgets the removals that the committed `version` has.
    pub(crate) fn on_committed(&mut self, version: u64) {
        self.removals.retain(|_, it| it.version > version);
        self.cursor_version.take_if(|awaited| *awaited <= version);
    }

    /// Returns the rooms that a backend has removed, each with the time.
    pub(crate) fn backend_removals(&self) -> Vec<(Arc<str>, u64)> {
        let removals = self.removals.iter();
        removals
            .filter_map(|(room, it)| Some((room.clone(), it.removed_ms?)))
            .collect()
    }
}

impl HeldOutput {
    pub(crate) fn is_reply(&self) -> bool {
        matches!(self, Self::Reply(_))
    }

    fn frame_bytes(&self) -> usize {
        total_websocket_len(match self {
            Self::Emit { emit, .. } => emit.encoded_event.frames_without_recovery(),
            Self::Packet(frames) | Self::Reply(frames) => frames,
        })
    }

    fn overhead_bytes(&self) -> usize {
        let slot_count = match self {
            Self::Emit {
                offset: Some((cursor, _)),
                ..
            } => cursor.iter().count(),
            _ => 0,
        };
        size_of::<(u64, Self)>() + slot_count * size_of::<LogOffset>()
    }
}
