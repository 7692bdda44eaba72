//! PURE: a connection's output queue.
//!
//! Frames are shared, so an entry costs only a reference and a slot. The queued bytes are capped.
//! Conflated entries are replaced in place; at the cap, volatile entries are dropped, and if that
//! is not enough, the caller closes the connection as a slow reader.

use std::{
    collections::{HashMap, VecDeque},
    io::IoSlice,
};

use crate::protocol::frame::{Frame, total_websocket_len};

/// Queue length above which conflated entries are indexed for replacement. For shorter queues, that
/// would cost more than it saves.
const MAX_UNINDEXED_QUEUE_LEN: usize = 4;

/// Determines whether an entry may be dropped for a slow reader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DropPolicy {
    /// Never dropped; the connection is closed if the entry does not fit.
    Never,
    /// Dropped when the outbox is full.
    WhenFull,
    /// Replaced in place by a newer entry with the same key.
    ReplaceByKey(u64),
}

/// The result of pushing an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PushOutcome {
    /// The entry was appended.
    Queued,
    /// The entry replaced an older value.
    Replaced,
    /// The entry was volatile and did not fit.
    Dropped,
    /// The entry does not fit and may not be dropped: the reader is too slow.
    Overflow,
}

#[derive(Clone, Debug)]
enum OutboxItem {
    /// An Engine.IO packet.
    Packet(Frame),
    /// Encoded WebSocket bytes: a pong, a close frame or coalesced packets. Never sent by polling.
    WebSocketBytes(bytes::Bytes),
}

impl OutboxItem {
    fn bytes(&self) -> &bytes::Bytes {
        match self {
            OutboxItem::Packet(frame) => frame.websocket_bytes(),
            OutboxItem::WebSocketBytes(bytes) => bytes,
        }
    }
}

#[derive(Clone, Debug)]
struct OutboxEntry {
    item: OutboxItem,
    drop_policy: DropPolicy,
}

/// A FIFO queue that stores its first entry inline. Nearly every flush finds just one entry, so
/// most connections never allocate.
#[derive(Clone, Debug, Default)]
struct InlineFirstQueue {
    first: Option<OutboxEntry>,
    /// The entries after the first. Empty whenever `first` is `None`.
    rest: VecDeque<OutboxEntry>,
}

impl InlineFirstQueue {
    fn len(&self) -> usize {
        usize::from(self.first.is_some()) + self.rest.len()
    }

    fn is_empty(&self) -> bool {
        self.first.is_none()
    }

    fn front(&self) -> Option<&OutboxEntry> {
        self.first.as_ref()
    }

    fn iter(&self) -> impl Iterator<Item = &OutboxEntry> {
        self.first.iter().chain(&self.rest)
    }

    fn get_mut(&mut self, at: usize) -> Option<&mut OutboxEntry> {
        match at.checked_sub(1) {
            None => self.first.as_mut(),
            Some(at) => self.rest.get_mut(at),
        }
    }

    fn push_back(&mut self, entry: OutboxEntry) {
        match self.first {
            None => self.first = Some(entry),
            Some(_) => self.rest.push_back(entry),
        }
    }

    fn push_front(&mut self, entry: OutboxEntry) {
        if let Some(second) = self.first.replace(entry) {
            self.rest.push_front(second);
        }
    }

    fn pop_front(&mut self) -> Option<OutboxEntry> {
        let front = std::mem::replace(&mut self.first, self.rest.pop_front());
        if self.rest.is_empty() && self.rest.capacity() > 0 && self.first.is_none() {
            // Free the memory after a backlog.
            self.rest = VecDeque::new();
        }
        front
    }

    /// Keeps the first `len` entries.
    fn truncate(&mut self, len: usize) {
        self.rest.truncate(len.saturating_sub(1));
        if len == 0 {
            self.first = None;
        }
    }

    fn retain(&mut self, mut keep: impl FnMut(&OutboxEntry) -> bool) {
        let first = self.first.take().filter(&mut keep);
        self.rest.retain(keep);
        self.first = first.or_else(|| self.rest.pop_front());
    }
}

/// The output queue of one connection.
#[derive(Clone, Debug, Default)]
pub struct Outbox {
    entries: InlineFirstQueue,
    /// Bytes of the front entry that have been written.
    front_bytes_written: usize,
    /// Bytes queued, including the written part of the front entry.
    queued_bytes: usize,
    /// Bytes of replayed frames, allowed on top of the cap until the outbox next empties.
    replay_allowance_bytes: usize,
    /// Sequence number of the front entry. Entries are numbered so that `conflation_index` stays
    /// valid across pops.
    front_entry_seq: u64,
    /// Sequence number of the queued entry for each conflation key. Built only during a backlog.
    seq_by_conflation_key: Option<HashMap<u64, u64>>,
}

impl Outbox {
    /// Returns whether nothing is queued.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the number of bytes queued.
    pub fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    /// Returns the number of queued bytes that have not been written.
    pub fn unwritten_bytes(&self) -> usize {
        self.queued_bytes - self.front_bytes_written
    }

    /// Returns whether more is queued than a cap of `limit` bytes allows; 0 means no cap.
    pub fn exceeds(&self, limit: usize) -> bool {
        limit > 0 && self.queued_bytes > limit + self.replay_allowance_bytes
    }

    /// Queues a frame under a cap of `limit` bytes; 0 means no cap.
    pub fn push(&mut self, frame: Frame, policy: DropPolicy, limit: usize) -> PushOutcome {
        if let DropPolicy::ReplaceByKey(key) = policy
            && self.replace_conflated_entry(key, &frame)
        {
            return PushOutcome::Replaced;
        }
        self.append_within_limit(limit, OutboxItem::Packet(frame), policy)
    }

    /// Queues all frames of a binary packet, or none, under a cap of `limit` bytes; 0 means no cap.
    pub fn push_all(&mut self, frames: &[Frame], limit: usize) -> PushOutcome {
        if !self.make_space(total_websocket_len(frames), limit) {
            return PushOutcome::Overflow;
        }
        for frame in frames {
            self.append(OutboxItem::Packet(frame.clone()), DropPolicy::Never);
        }
        PushOutcome::Queued
    }

    /// Queues coalesced WebSocket frames under a cap of `limit` bytes; 0 means no cap.
    pub fn push_coalesced_frames(&mut self, frames: bytes::Bytes, limit: usize) -> PushOutcome {
        self.append_within_limit(limit, OutboxItem::WebSocketBytes(frames), DropPolicy::Never)
    }

    /// Queues a frame that is replayed to a recovered client. It is exempt from the byte cap,
    /// because the history's limits bound a replay.
    pub fn push_replayed_frame(&mut self, frame: Frame) -> PushOutcome {
        self.replay_allowance_bytes += frame.websocket_len();
        self.append(OutboxItem::Packet(frame), DropPolicy::Never);
        PushOutcome::Queued
    }

    /// Queues a frame at the front. It follows an entry that is partly written.
    pub fn push_front(&mut self, frame: Frame) {
        self.queued_bytes += frame.websocket_len();
        let started = (self.front_bytes_written > 0).then(|| self.entries.pop_front());
        self.entries.push_front(OutboxEntry {
            item: OutboxItem::Packet(frame),
            drop_policy: DropPolicy::Never,
        });
        if let Some(started) = started.flatten() {
            self.entries.push_front(started);
        }
        self.seq_by_conflation_key = self
            .seq_by_conflation_key
            .is_some()
            .then(|| self.build_conflation_index());
    }

    /// Queues WebSocket-level bytes, regardless of the cap.
    pub fn push_control_frame(&mut self, bytes: bytes::Bytes) {
        self.append(OutboxItem::WebSocketBytes(bytes), DropPolicy::Never);
    }

    /// Appends all entries of `other`, none of which may be partly written.
    pub fn append_all(&mut self, mut other: Outbox) {
        self.replay_allowance_bytes += other.replay_allowance_bytes;
        while let Some(entry) = other.entries.pop_front() {
            self.append(entry.item, entry.drop_policy);
        }
    }

    /// Returns the unwritten bytes if exactly one entry is queued.
    pub fn unwritten_bytes_if_single_entry(&self) -> Option<&[u8]> {
        let front = self.entries.front()?;
        (self.entries.len() == 1).then(|| &front.item.bytes()[self.front_bytes_written..])
    }

    /// Fills `into` with the unwritten bytes for a vectored write, and returns the number of
    /// slices.
    pub fn fill_io_slices<'a>(&'a self, into: &mut [IoSlice<'a>]) -> usize {
        let mut offset = self.front_bytes_written;
        let mut filled = 0;
        for (slot, entry) in into.iter_mut().zip(self.entries.iter()) {
            *slot = IoSlice::new(&entry.item.bytes()[offset..]);
            offset = 0;
            filled += 1;
        }
        filled
    }

    /// Consumes `written` bytes from the front.
    pub fn consume_written_bytes(&mut self, mut written: usize) {
        while written > 0 {
            let Some(front) = self.entries.front() else {
                break;
            };
            let left = front.item.bytes().len() - self.front_bytes_written;
            if written < left {
                self.front_bytes_written += written;
                return;
            }
            written -= left;
            self.pop();
        }
        self.reset_if_empty();
    }

    /// Takes the packets for one poll response: at most `max_packets`, and at most `payload` bytes
    /// unless it is a single packet. A packet's attachments may fall into the next response.
    pub fn take_poll_response_frames(&mut self, payload: usize, max_packets: usize) -> Vec<Frame> {
        let mut frames = Vec::new();
        let mut bytes = 0;
        while let Some(front) = self.entries.front() {
            let len = front.item.bytes().len();
            if frames.len() == max_packets
                || (!frames.is_empty() && payload > 0 && bytes + len > payload)
            {
                break;
            }
            bytes += len;
            if let Some(OutboxItem::Packet(frame)) = self.pop() {
                frames.push(frame);
            }
        }
        self.reset_if_empty();
        frames
    }

    /// Drops all entries except a partly written one, which the peer must receive in full.
    pub fn discard_unstarted_entries(&mut self) {
        self.entries
            .truncate(usize::from(self.front_bytes_written > 0));
        self.queued_bytes = self
            .entries
            .iter()
            .map(|entry| entry.item.bytes().len())
            .sum();
        self.seq_by_conflation_key = None;
    }

    fn append_within_limit(
        &mut self,
        limit: usize,
        item: OutboxItem,
        policy: DropPolicy,
    ) -> PushOutcome {
        let len = item.bytes().len();
        if policy == DropPolicy::WhenFull && !self.has_space(len, limit) {
            return PushOutcome::Dropped;
        }
        if !self.make_space(len, limit) {
            return PushOutcome::Overflow;
        }
        self.append(item, policy);
        PushOutcome::Queued
    }

    /// Returns whether `len` more bytes fit under the cap. An empty outbox takes any size.
    fn has_space(&self, len: usize, limit: usize) -> bool {
        limit == 0
            || self.entries.is_empty()
            || self.queued_bytes + len <= limit + self.replay_allowance_bytes
    }

    /// Drops volatile entries if `len` more bytes do not fit, and returns whether they fit then.
    fn make_space(&mut self, len: usize, limit: usize) -> bool {
        // An outbox beyond the cap has dropped them already. Searching it again for each entry
        // would make a burst quadratic.
        if !self.has_space(len, limit) && !self.exceeds(limit) {
            self.drop_volatile_entries();
        }
        self.has_space(len, limit)
    }

    fn append(&mut self, item: OutboxItem, drop_policy: DropPolicy) {
        let seq = self.front_entry_seq + self.entries.len() as u64;
        self.queued_bytes += item.bytes().len();
        self.entries.push_back(OutboxEntry { item, drop_policy });
        if let DropPolicy::ReplaceByKey(key) = drop_policy {
            if let Some(conflation_index) = &mut self.seq_by_conflation_key {
                conflation_index.insert(key, seq);
            } else if self.entries.len() > MAX_UNINDEXED_QUEUE_LEN {
                self.seq_by_conflation_key = Some(self.build_conflation_index());
            }
        }
    }

    fn build_conflation_index(&self) -> HashMap<u64, u64> {
        let keyed = self
            .entries
            .iter()
            .zip(self.front_entry_seq..)
            .filter_map(|(entry, seq)| match entry.drop_policy {
                DropPolicy::ReplaceByKey(key) => Some((key, seq)),
                DropPolicy::Never | DropPolicy::WhenFull => None,
            });
        keyed.collect()
    }

    /// Replaces the queued entry for `key` with `frame`, unless it is partly written. Returns
    /// whether it did.
    fn replace_conflated_entry(&mut self, key: u64, frame: &Frame) -> bool {
        let Some(seq) = self
            .seq_by_conflation_key
            .as_ref()
            .and_then(|conflation_index| conflation_index.get(&key))
            .copied()
        else {
            return false;
        };
        let Some(at) = seq.checked_sub(self.front_entry_seq).map(|at| at as usize) else {
            return false;
        };
        let half_written = at == 0 && self.front_bytes_written > 0;
        let Some(entry) = self.entries.get_mut(at).filter(|_| !half_written) else {
            return false;
        };
        if entry.drop_policy != DropPolicy::ReplaceByKey(key) {
            return false;
        }
        self.queued_bytes = self.queued_bytes - entry.item.bytes().len() + frame.websocket_len();
        entry.item = OutboxItem::Packet(frame.clone());
        true
    }

    fn drop_volatile_entries(&mut self) {
        let half_written = self.front_bytes_written > 0;
        let mut index = 0;
        let mut freed = 0;
        self.entries.retain(|entry| {
            let first = index == 0;
            index += 1;
            let keep = entry.drop_policy != DropPolicy::WhenFull || (first && half_written);
            if !keep {
                freed += entry.item.bytes().len();
            }
            keep
        });
        if freed > 0 {
            self.queued_bytes -= freed;
            self.seq_by_conflation_key = self
                .seq_by_conflation_key
                .is_some()
                .then(|| self.build_conflation_index());
        }
    }

    fn pop(&mut self) -> Option<OutboxItem> {
        let entry = self.entries.pop_front()?;
        self.queued_bytes -= entry.item.bytes().len();
        self.front_bytes_written = 0;
        self.front_entry_seq += 1;
        Some(entry.item)
    }

    fn reset_if_empty(&mut self) {
        if self.entries.is_empty() {
            self.replay_allowance_bytes = 0;
            self.seq_by_conflation_key = None;
        }
    }
}

#[cfg(test)]
mod tests;
