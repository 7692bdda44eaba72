//! The entries of an outbox, and the queue that holds them.

use std::collections::VecDeque;

use bytes::Bytes;
use tidings_protocol::frame::OutgoingFrame;

use super::DropPolicy;
use crate::recovery::replay::Replay;

/// Capacity below which shrinking a queue is not worth a reallocation.
const MIN_SHRUNK_CAPACITY: usize = 64;

/// The allocator's overhead for the part of a frame that is not shared.
const ALLOCATION_OVERHEAD_BYTES: usize = 16;

#[derive(Clone, Debug)]
pub(super) enum OutboxItem {
    /// An Engine.IO packet.
    Packet(OutgoingFrame),
    /// Encoded WebSocket bytes: a pong, a close frame or coalesced packets. Never sent by polling.
    WebSocketBytes(Bytes),
    /// Missed events, which turn into packets as they reach the front.
    Replay(Box<Replay>),
}

#[derive(Clone, Debug)]
pub(super) struct OutboxEntry {
    pub(super) item: OutboxItem,
    pub(super) drop_policy: DropPolicy,
}

impl OutboxItem {
    /// Returns the bytes to write to a WebSocket, or `None` for a replay.
    pub(super) fn parts(&self) -> Option<[&[u8]; 3]> {
        match self {
            Self::Packet(frame) => Some(frame.websocket_parts()),
            Self::WebSocketBytes(bytes) => Some([&[], bytes, &[]]),
            Self::Replay(_) => None,
        }
    }

    pub(super) fn len(&self) -> usize {
        match self {
            Self::Packet(frame) => frame.websocket_len(),
            Self::WebSocketBytes(bytes) => bytes.len(),
            Self::Replay(replay) => replay.remaining_bytes(),
        }
    }

    /// Returns the memory that the item neither shares nor counts by itself.
    pub(super) fn own_bytes(&self) -> usize {
        match self {
            Self::Packet(frame) if frame.own_len() > 0 => {
                frame.own_len() + ALLOCATION_OVERHEAD_BYTES
            }
            _ => 0,
        }
    }
}

/// A FIFO queue that stores its first entry inline. Nearly every flush finds just one entry, so
/// most connections never allocate.
#[derive(Clone, Debug, Default)]
pub(super) struct InlineFirstQueue {
    first: Option<OutboxEntry>,
    /// The entries after the first. Empty whenever `first` is `None`.
    rest: VecDeque<OutboxEntry>,
}

impl InlineFirstQueue {
    pub(super) fn len(&self) -> usize {
        usize::from(self.first.is_some()) + self.rest.len()
    }

    /// Returns the memory of the queue's own allocation.
    pub(super) fn allocated_bytes(&self) -> usize {
        self.rest.capacity() * size_of::<OutboxEntry>()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.first.is_none()
    }

    pub(super) fn front(&self) -> Option<&OutboxEntry> {
        self.first.as_ref()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &OutboxEntry> {
        self.first.iter().chain(&self.rest)
    }

    pub(super) fn get_mut(&mut self, at: usize) -> Option<&mut OutboxEntry> {
        match at.checked_sub(1) {
            None => self.first.as_mut(),
            Some(at) => self.rest.get_mut(at),
        }
    }

    pub(super) fn push_back(&mut self, entry: OutboxEntry) {
        match self.first {
            None => self.first = Some(entry),
            Some(_) => self.rest.push_back(entry),
        }
    }

    pub(super) fn push_front(&mut self, entry: OutboxEntry) {
        if let Some(second) = self.first.replace(entry) {
            self.rest.push_front(second);
        }
    }

    pub(super) fn pop_front(&mut self) -> Option<OutboxEntry> {
        let front = std::mem::replace(&mut self.first, self.rest.pop_front());
        // Free the memory after a backlog.
        if self.rest.capacity() > 0 && self.first.is_none() {
            self.rest = VecDeque::new();
        } else if self.rest.capacity() > 4 * self.rest.len().max(MIN_SHRUNK_CAPACITY) {
            self.rest.shrink_to(2 * self.rest.len());
        }
        front
    }

    /// Keeps the first `len` entries.
    pub(super) fn truncate(&mut self, len: usize) {
        self.rest.truncate(len.saturating_sub(1));
        self.rest.shrink_to_fit();
        if len == 0 {
            self.first = None;
        }
    }

    pub(super) fn retain(&mut self, mut keep: impl FnMut(&OutboxEntry) -> bool) {
        let first = self.first.take().filter(&mut keep);
        self.rest.retain(keep);
        self.first = first.or_else(|| self.rest.pop_front());
    }
}
