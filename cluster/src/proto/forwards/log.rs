//! The frames for one run of a peer, from their forwarding until their acknowledgement.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use super::{DroppedTopics, Position};
use crate::proto::RoomKey;

/// Maximum size of a chunk of coalesced frames.
const MAX_CHUNK_BYTES: usize = 64 << 10;
/// Estimated memory of a frame, besides its content.
const FRAME_OVERHEAD_BYTES: usize = 96;
/// Number of frames for which an emptied log keeps its capacity.
const MAX_IDLE_CAPACITY: usize = 4096;

/// A queue of length-prefixed frames, bounded in bytes. On overflow the oldest are dropped.
#[derive(Debug, Default)]
pub(crate) struct ForwardLog {
    id: u64,
    max_bytes: usize,
    /// Room beyond `max_bytes` for large frames, until the log is next empty.
    extra_bytes: usize,
    frames: VecDeque<(Bytes, Option<RoomKey>)>,
    /// Number of the first of `frames`.
    first_seq: u64,
    /// Number of frames at the front that were written to the current stream.
    sent_count: usize,
    total_bytes: usize,
    unsent_bytes: usize,
    /// The number that the current stream's reader gives its next frame, once it has a position.
    stream_seq: Option<u64>,
    /// Number of sent frames that overflowed unacknowledged. They are lost only with their stream.
    evicted_in_flight_count: u64,
    dropped_topics: DroppedTopics,
}

impl ForwardLog {
    pub(crate) fn new(id: u64, max_bytes: usize) -> Self {
        Self {
            id,
            max_bytes,
            ..Self::default()
        }
    }

    /// Keeps a frame that is large for this log from displacing others. Senders that have waited for
    /// room add at most two such frames: an event for clients, and its copy for linked servers.
    pub(crate) fn make_room_for(&mut self, frame_bytes: usize) {
        if frame_bytes > self.max_bytes / 8 {
            self.extra_bytes = self.extra_bytes.max(2 * frame_bytes);
        }
    }

    /// Appends a frame. Returns the number of unsent frames dropped for it.
    pub(crate) fn push(&mut self, frame: Bytes, topic: Option<RoomKey>) -> u64 {
        self.total_bytes += frame.len();
        self.unsent_bytes += frame.len();
        self.frames.push_back((frame, topic));
        let mut dropped_count = 0;
        while self.total_bytes > self.max_bytes + self.extra_bytes && self.frames.len() > 1 {
            match self.sent_count {
                0 => dropped_count += 1,
                _ => self.evicted_in_flight_count += 1,
            }
            self.drop_oldest();
        }
        dropped_count
    }

    /// Replaces the newest frame that equals `old`. The peer may have received it already.
    pub(crate) fn replace(&mut self, old: &Bytes, new: &Bytes) {
        let Some(index) = self.frames.iter().rposition(|it| it.0 == old) else {
            return;
        };
        self.frames[index].0 = new.clone();
        self.total_bytes = self.total_bytes - old.len() + new.len();
        if index >= self.sent_count {
            self.unsent_bytes = self.unsent_bytes - old.len() + new.len();
        }
    }

    /// Drops all frames, and returns their number.
    pub(crate) fn clear(&mut self) -> u64 {
        let count = self.frames.len() as u64;
        (0..count).for_each(|_| self.drop_oldest());
        self.frames.shrink_to_fit();
        count
    }

    /// Records that a frame of `topic` was not even queued. The log must be empty.
    pub(crate) fn skip(&mut self, topic: RoomKey) {
        debug_assert!(self.frames.is_empty());
        self.first_seq += 1;
        self.dropped_topics.insert(topic, self.first_seq);
    }

    /// Records that frames of any topic may have been meant for the peer. The log must be new.
    pub(crate) fn skip_all_topics(&mut self) {
        self.first_seq += 1;
        self.dropped_topics.unlisted_end = self.first_seq;
    }

    /// Releases the sent frames before `seq`.
    pub(crate) fn acknowledge(&mut self, seq: u64) {
        while self.first_seq < seq && self.sent_count > 0 {
            self.pop_oldest();
        }
        let unacked_count = self.first_seq.saturating_sub(seq);
        self.evicted_in_flight_count = self.evicted_in_flight_count.min(unacked_count);
        self.dropped_topics.forget_before(seq);
        if self.frames.len() < MAX_IDLE_CAPACITY / 2 {
            self.frames.shrink_to(MAX_IDLE_CAPACITY);
        }
    }

    /// Prepares to send all frames again on a new stream. Returns the number of unacknowledged
    /// frames that cannot be.
    pub(crate) fn rewind(&mut self) -> u64 {
        (self.sent_count, self.unsent_bytes, self.stream_seq) = (0, self.total_bytes, None);
        std::mem::take(&mut self.evicted_in_flight_count)
    }

    /// Returns the position that must precede the next chunk, if one is needed.
    pub(crate) fn take_position(&mut self) -> Option<Bytes> {
        let seq = self.next_unsent_seq();
        let before = self.stream_seq.replace(seq);
        (before != Some(seq)).then(|| {
            let mut dropped = self.dropped_topics.clone();
            dropped.forget_before(before.unwrap_or(0));
            Position {
                log_id: self.id,
                seq,
                dropped,
            }
            .encode()
        })
    }

    /// Returns the next unsent frames as one chunk.
    pub(crate) fn take_chunk(&mut self) -> Option<Bytes> {
        let mut unsent = self.frames.range(self.sent_count..).map(|it| &it.0);
        let mut chunk = unsent.next()?.clone();
        self.sent_count += 1;
        let max_len = MAX_CHUNK_BYTES.min(self.unsent_bytes);
        if chunk.len() < max_len {
            let mut joined = BytesMut::with_capacity(max_len);
            joined.extend_from_slice(&chunk);
            while let Some(frame) = unsent
                .next()
                .filter(|it| joined.len() + it.len() <= max_len)
            {
                joined.extend_from_slice(frame);
                self.sent_count += 1;
            }
            chunk = joined.freeze();
        }
        self.unsent_bytes -= chunk.len();
        self.stream_seq = Some(self.next_unsent_seq());
        Some(chunk)
    }

    fn next_unsent_seq(&self) -> u64 {
        self.first_seq + self.sent_count as u64
    }

    pub(crate) fn unsent_bytes(&self) -> usize {
        self.unsent_bytes
    }

    /// Returns the estimated memory of all frames.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.total_bytes + self.frames.len() * FRAME_OVERHEAD_BYTES
    }

    fn drop_oldest(&mut self) {
        if let Some(topic) = self.pop_oldest() {
            self.dropped_topics.insert(topic, self.first_seq);
        }
    }

    /// Removes the first frame, and returns its topic.
    fn pop_oldest(&mut self) -> Option<RoomKey> {
        let (frame, topic) = self.frames.pop_front()?;
        self.first_seq += 1;
        self.total_bytes -= frame.len();
        if self.frames.is_empty() {
            self.extra_bytes = 0;
        }
        match self.sent_count {
            0 => self.unsent_bytes -= frame.len(),
            _ => self.sent_count -= 1,
        }
        topic
    }
}
