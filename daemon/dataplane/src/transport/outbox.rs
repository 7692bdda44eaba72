//! PURE: a connection's output queue.
//!
//! Frames are shared, so an entry costs only a reference and a slot. The queued bytes are capped.
//! Conflated entries are replaced in place; at the cap, volatile entries are dropped, and if that
//! is not enough, the caller closes the connection as a slow reader.

use std::{
    collections::{HashMap, VecDeque},
    io::IoSlice,
};

use crate::protocol::frame::Frame;

/// Queue length above which conflated entries are indexed for replacement. For shorter queues, that
/// would cost more than it saves.
const CONFLATE_THRESHOLD: usize = 4;

/// Determines whether an entry may be dropped for a slow reader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DropPolicy {
    /// Never dropped; the connection is closed if the entry does not fit.
    Never,
    /// Dropped when the outbox is full.
    Volatile,
    /// Replaced in place by a newer entry with the same key.
    Conflate(u64),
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
enum Item {
    /// An Engine.IO packet.
    Packet(Frame),
    /// Encoded WebSocket bytes: a pong, a close frame or coalesced packets. Never sent by polling.
    Raw(bytes::Bytes),
}

impl Item {
    fn bytes(&self) -> &bytes::Bytes {
        match self {
            Item::Packet(frame) => frame.ws(),
            Item::Raw(bytes) => bytes,
        }
    }
}

#[derive(Clone, Debug)]
struct Entry {
    item: Item,
    policy: DropPolicy,
}

/// A FIFO queue that stores its first entry inline. Nearly every flush finds just one entry, so
/// most connections never allocate.
#[derive(Clone, Debug, Default)]
struct Queue {
    first: Option<Entry>,
    /// Empty whenever `first` is `None`.
    rest: VecDeque<Entry>,
}

impl Queue {
    fn len(&self) -> usize {
        usize::from(self.first.is_some()) + self.rest.len()
    }

    fn is_empty(&self) -> bool {
        self.first.is_none()
    }

    fn front(&self) -> Option<&Entry> {
        self.first.as_ref()
    }

    fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.first.iter().chain(&self.rest)
    }

    fn get_mut(&mut self, at: usize) -> Option<&mut Entry> {
        match at.checked_sub(1) {
            None => self.first.as_mut(),
            Some(at) => self.rest.get_mut(at),
        }
    }

    fn push_back(&mut self, entry: Entry) {
        match self.first {
            None => self.first = Some(entry),
            Some(_) => self.rest.push_back(entry),
        }
    }

    fn push_front(&mut self, entry: Entry) {
        if let Some(second) = self.first.replace(entry) {
            self.rest.push_front(second);
        }
    }

    fn pop_front(&mut self) -> Option<Entry> {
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

    fn retain(&mut self, mut keep: impl FnMut(&Entry) -> bool) {
        let first = self.first.take().filter(&mut keep);
        self.rest.retain(keep);
        self.first = first.or_else(|| self.rest.pop_front());
    }
}

/// The output queue of one connection.
#[derive(Clone, Debug, Default)]
pub struct Outbox {
    entries: Queue,
    /// Bytes of the front entry that have been written.
    offset: usize,
    /// Bytes queued, including the written part of the front entry.
    bytes: usize,
    /// Bytes of replayed frames, allowed on top of the cap until the outbox next empties.
    replay_credit: usize,
    /// Sequence number of the front entry, so that `conflation_index` stays valid across pops.
    front_seq: u64,
    /// Sequence number of the queued entry for each conflation key. Built only during a backlog.
    conflation_index: Option<HashMap<u64, u64>>,
}

impl Outbox {
    /// Returns whether nothing is queued.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the number of bytes queued.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Queues a frame under a cap of `limit` bytes; 0 means no cap.
    pub fn push(&mut self, frame: Frame, policy: DropPolicy, limit: usize) -> PushOutcome {
        if let DropPolicy::Conflate(key) = policy
            && self.replace(key, &frame)
        {
            return PushOutcome::Replaced;
        }
        self.append_within_limit(limit, Item::Packet(frame), policy)
    }

    /// Queues coalesced WebSocket frames under a cap of `limit` bytes; 0 means no cap.
    pub fn push_coalesced(&mut self, frames: bytes::Bytes, limit: usize) -> PushOutcome {
        self.append_within_limit(limit, Item::Raw(frames), DropPolicy::Never)
    }

    /// Queues a replayed frame, which the history's limits bound instead of the cap.
    pub fn push_replay(&mut self, frame: Frame) -> PushOutcome {
        self.replay_credit += frame.ws_len();
        self.append(Item::Packet(frame), DropPolicy::Never);
        PushOutcome::Queued
    }

    /// Queues a frame at the front. Only for polling, where no entry can be partly written.
    pub fn push_first(&mut self, frame: Frame) {
        self.bytes += frame.ws_len();
        self.entries.push_front(Entry {
            item: Item::Packet(frame),
            policy: DropPolicy::Never,
        });
        self.conflation_index = self
            .conflation_index
            .is_some()
            .then(|| self.build_conflation_index());
    }

    /// Queues WebSocket-level bytes, regardless of the cap.
    pub fn push_control(&mut self, bytes: bytes::Bytes) {
        self.append(Item::Raw(bytes), DropPolicy::Never);
    }

    /// Appends all entries of `other`, none of which may be partly written.
    pub fn append_all(&mut self, mut other: Outbox) {
        self.replay_credit += other.replay_credit;
        while let Some(entry) = other.entries.pop_front() {
            self.append(entry.item, entry.policy);
        }
    }

    /// Returns the unwritten bytes if exactly one entry is queued.
    pub fn single_slice(&self) -> Option<&[u8]> {
        let front = self.entries.front()?;
        (self.entries.len() == 1).then(|| &front.item.bytes()[self.offset..])
    }

    /// Fills `into` with the unwritten bytes for a vectored write, and returns the number of
    /// slices.
    pub fn slices<'a>(&'a self, into: &mut [IoSlice<'a>]) -> usize {
        let mut offset = self.offset;
        let mut filled = 0;
        for (slot, entry) in into.iter_mut().zip(self.entries.iter()) {
            *slot = IoSlice::new(&entry.item.bytes()[offset..]);
            offset = 0;
            filled += 1;
        }
        filled
    }

    /// Consumes `written` bytes from the front.
    pub fn advance(&mut self, mut written: usize) {
        while written > 0 {
            let Some(front) = self.entries.front() else {
                break;
            };
            let left = front.item.bytes().len() - self.offset;
            if written < left {
                self.offset += written;
                return;
            }
            written -= left;
            self.pop();
        }
        self.reset_if_empty();
    }

    /// Takes the packets for one poll response: at most `max_packets`, and at most `payload` bytes
    /// unless it is a single packet. A packet's attachments may fall into the next response.
    pub fn take_poll(&mut self, payload: usize, max_packets: usize) -> Vec<Frame> {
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
            if let Some(Item::Packet(frame)) = self.pop() {
                frames.push(frame);
            }
        }
        self.reset_if_empty();
        frames
    }

    /// Drops all entries except a partly written one, which the peer must receive in full.
    pub fn discard_unstarted(&mut self) {
        self.entries.truncate(usize::from(self.offset > 0));
        self.bytes = self
            .entries
            .iter()
            .map(|entry| entry.item.bytes().len())
            .sum();
        self.conflation_index = None;
    }

    fn append_within_limit(&mut self, limit: usize, item: Item, policy: DropPolicy) -> PushOutcome {
        let len = item.bytes().len();
        let is_over = |outbox: &Self| outbox.bytes + len > limit + outbox.replay_credit;
        if limit > 0 && is_over(self) && !self.entries.is_empty() {
            if policy == DropPolicy::Volatile {
                return PushOutcome::Dropped;
            }
            self.drop_volatile();
            if is_over(self) {
                return PushOutcome::Overflow;
            }
        }
        self.append(item, policy);
        PushOutcome::Queued
    }

    fn append(&mut self, item: Item, policy: DropPolicy) {
        let seq = self.front_seq + self.entries.len() as u64;
        self.bytes += item.bytes().len();
        self.entries.push_back(Entry { item, policy });
        if let DropPolicy::Conflate(key) = policy {
            if let Some(conflation_index) = &mut self.conflation_index {
                conflation_index.insert(key, seq);
            } else if self.entries.len() > CONFLATE_THRESHOLD {
                self.conflation_index = Some(self.build_conflation_index());
            }
        }
    }

    fn build_conflation_index(&self) -> HashMap<u64, u64> {
        let keyed =
            self.entries
                .iter()
                .zip(self.front_seq..)
                .filter_map(|(entry, seq)| match entry.policy {
                    DropPolicy::Conflate(key) => Some((key, seq)),
                    DropPolicy::Never | DropPolicy::Volatile => None,
                });
        keyed.collect()
    }

    /// Replaces the queued entry for `key` with `frame`, unless it is partly written. Returns
    /// whether it did.
    fn replace(&mut self, key: u64, frame: &Frame) -> bool {
        let Some(seq) = self
            .conflation_index
            .as_ref()
            .and_then(|conflation_index| conflation_index.get(&key))
            .copied()
        else {
            return false;
        };
        let Some(at) = seq.checked_sub(self.front_seq).map(|at| at as usize) else {
            return false;
        };
        let half_written = at == 0 && self.offset > 0;
        let Some(entry) = self.entries.get_mut(at).filter(|_| !half_written) else {
            return false;
        };
        if entry.policy != DropPolicy::Conflate(key) {
            return false;
        }
        self.bytes = self.bytes - entry.item.bytes().len() + frame.ws_len();
        entry.item = Item::Packet(frame.clone());
        true
    }

    fn drop_volatile(&mut self) {
        let half_written = self.offset > 0;
        let mut index = 0;
        let mut freed = 0;
        self.entries.retain(|entry| {
            let first = index == 0;
            index += 1;
            let keep = entry.policy != DropPolicy::Volatile || (first && half_written);
            if !keep {
                freed += entry.item.bytes().len();
            }
            keep
        });
        if freed > 0 {
            self.bytes -= freed;
            self.conflation_index = self
                .conflation_index
                .is_some()
                .then(|| self.build_conflation_index());
        }
    }

    fn pop(&mut self) -> Option<Item> {
        let entry = self.entries.pop_front()?;
        self.bytes -= entry.item.bytes().len();
        self.offset = 0;
        self.front_seq += 1;
        Some(entry.item)
    }

    fn reset_if_empty(&mut self) {
        if self.entries.is_empty() {
            self.replay_credit = 0;
            self.conflation_index = None;
        }
    }
}

#[cfg(test)]
mod tests;
