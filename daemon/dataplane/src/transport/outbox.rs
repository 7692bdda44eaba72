//! PURE: a connection's output queue.
//!
//! Frames are shared, so an entry costs only a reference and a slot. The queued bytes are capped.
//! Conflated entries are replaced in place; at the cap, volatile entries are dropped, and if that
//! is not enough, the caller closes the connection as a slow reader.

mod queue;

use std::{collections::HashMap, io::IoSlice};

use tidings_common::memory::MemoryUse;
use tidings_protocol::frame::{Frame, OutgoingFrame, total_websocket_len};

use self::queue::{InlineFirstQueue, OutboxEntry, OutboxItem};
use super::queue_charge::QueueCharge;
use crate::recovery::replay::Replay;

/// Number of a replay's events whose frames are built at a time: as many as one write takes.
const REPLAY_STEP_EVENTS: usize = 64;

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

/// The output queue of one connection.
///
/// **Invariant:** the front entry is never a replay.
#[derive(Clone, Debug, Default)]
pub struct Outbox {
    entries: InlineFirstQueue,
    /// Bytes of the front entry that have been written.
    front_bytes_written: usize,
    /// Bytes queued, including the written part of the front entry.
    queued_bytes: usize,
    /// Bytes that have left since `take_sent_bytes` was last called.
    sent_bytes: usize,
    /// Memory of the entries' extra arguments. Shared frames count themselves.
    own_bytes: usize,
    charge: QueueCharge,
    /// Bytes of replayed frames, allowed on top of the cap until the outbox next empties.
    replay_allowance_bytes: usize,
    /// Sequence number of the front entry. Entries are numbered so that `conflation_index` stays
    /// valid across pops. The numbers wrap.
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

    /// Returns the number of bytes that have left since `take_sent_bytes` was last called.
    pub fn sent_bytes(&self) -> usize {
        self.sent_bytes
    }

    /// Returns `sent_bytes`, and resets it.
    pub fn take_sent_bytes(&mut self) -> usize {
        std::mem::take(&mut self.sent_bytes)
    }

    /// Returns whether more is queued than a cap of `limit` bytes allows; 0 means no cap.
    pub fn exceeds(&self, limit: usize) -> bool {
        limit > 0 && self.queued_bytes > limit + self.replay_allowance_bytes
    }

    /// Queues a frame under a cap of `limit` bytes; 0 means no cap.
    pub fn push(
        &mut self,
        frame: impl Into<OutgoingFrame>,
        policy: DropPolicy,
        limit: usize,
    ) -> PushOutcome {
        let item = OutboxItem::Packet(frame.into());
        if let DropPolicy::ReplaceByKey(key) = policy
            && let Some(entry) = self.find_replaceable_entry(key)
        {
            let (len, own_bytes) = (item.len(), item.own_bytes());
            let replaced = std::mem::replace(&mut entry.item, item);
            self.queued_bytes = self.queued_bytes + len - replaced.len();
            self.own_bytes = self.own_bytes + own_bytes - replaced.own_bytes();
            self.update_charge();
            return PushOutcome::Replaced;
        }
        self.append_within_limit(limit, item, policy)
    }

    /// Keeps later values from replacing the queued ones, and so from overtaking other entries.
    pub(crate) fn pin_values(&mut self) {
        for at in 0..self.entries.len() {
            if let Some(entry) = self.entries.get_mut(at)
                && matches!(entry.drop_policy, DropPolicy::ReplaceByKey(_))
            {
                entry.drop_policy = DropPolicy::Never;
            }
        }
    }

    /// Queues all frames of a binary packet, or none, under a cap of `limit` bytes; 0 means no cap.
    pub fn push_all(&mut self, frames: &[Frame], limit: usize) -> PushOutcome {
        self.push_group(
            frames.iter().cloned().map(OutgoingFrame::from),
            total_websocket_len(frames),
            limit,
        )
    }

    /// Like `push_all`, for frames of `len` bytes in total. Takes none of them if they do not fit.
    pub fn push_group(
        &mut self,
        frames: impl Iterator<Item = OutgoingFrame>,
        len: usize,
        limit: usize,
    ) -> PushOutcome {
        if !self.make_space(len, limit) {
            return PushOutcome::Overflow;
        }
        for frame in frames {
            self.append(OutboxItem::Packet(frame), DropPolicy::Never);
        }
        PushOutcome::Queued
    }

    /// Queues coalesced WebSocket frames under a cap of `limit` bytes; 0 means no cap.
    pub fn push_coalesced_frames(&mut self, frames: bytes::Bytes, limit: usize) -> PushOutcome {
        self.append_within_limit(limit, OutboxItem::WebSocketBytes(frames), DropPolicy::Never)
    }

    /// Queues the events that a recovered client missed. They are exempt from the byte cap, because
    /// the history's limits bound a replay.
    pub(crate) fn push_replay(&mut self, replay: Replay) {
        if replay.remaining_bytes() > 0 {
            self.replay_allowance_bytes += replay.remaining_bytes();
            self.append(OutboxItem::Replay(Box::new(replay)), DropPolicy::Never);
            self.advance_replay_at_front();
        }
    }

    /// Queues a frame at the front. It follows an entry that is partly written.
    pub fn push_front(&mut self, frame: Frame) {
        self.queued_bytes += frame.websocket_len();
        let started = (self.front_bytes_written > 0).then(|| self.entries.pop_front());
        self.entries.push_front(OutboxEntry {
            item: OutboxItem::Packet(frame.into()),
            drop_policy: DropPolicy::Never,
        });
        if let Some(started) = started.flatten() {
            self.entries.push_front(started);
        }
        // Only a partly written entry changes its number, and that is never replaced.
        self.front_entry_seq = self.front_entry_seq.wrapping_sub(1);
    }

    /// Queues WebSocket-level bytes, regardless of the cap.
    pub fn push_control_frame(&mut self, bytes: bytes::Bytes) {
        let bytes = MemoryUse::ClientQueues.charge_buffer(bytes.into());
        self.append(OutboxItem::WebSocketBytes(bytes), DropPolicy::Never);
    }

    /// Appends all entries of `other`, none of which may be partly written.
    pub fn append_all(&mut self, mut other: Outbox) {
        self.replay_allowance_bytes += other.replay_allowance_bytes;
        while let Some(entry) = other.entries.pop_front() {
            self.append(entry.item, entry.drop_policy);
        }
    }

    /// Returns the unwritten bytes if exactly one entry is queued, and it is contiguous.
    pub fn unwritten_bytes_if_single_entry(&self) -> Option<&[u8]> {
        let [[], bytes, []] = self.entries.front()?.item.parts()? else {
            return None;
        };
        (self.entries.len() == 1).then(|| &bytes[self.front_bytes_written..])
    }

    /// Returns the size of the front entry, unless it is partly written or an attachment.
    pub(super) fn front_len_at_packet_boundary(&self) -> Option<usize> {
        let item = &self.entries.front()?.item;
        let is_attachment = matches!(item, OutboxItem::Packet(frame) if frame.is_binary());
        (self.front_bytes_written == 0 && !is_attachment).then(|| item.len())
    }

    /// Fills `into` with the unwritten bytes for a vectored write, and returns the number of
    /// slices. Takes the front entry, and further ones that end within `max_bytes`.
    pub fn fill_io_slices<'a>(&'a self, into: &mut [IoSlice<'a>], max_bytes: usize) -> usize {
        let mut offset = self.front_bytes_written;
        let (mut filled, mut end) = (0, 0);
        let entries = self.entries.iter().take_while(|entry| {
            let is_front = end == 0;
            end += entry.item.len();
            is_front || end - self.front_bytes_written <= max_bytes
        });
        for part in entries.map_while(|entry| entry.item.parts()).flatten() {
            if filled == into.len() {
                break;
            }
            if offset < part.len() {
                into[filled] = IoSlice::new(&part[offset..]);
                filled += 1;
            }
            offset = offset.saturating_sub(part.len());
        }
        filled
    }

    /// Consumes `written` bytes from the front.
    pub fn consume_written_bytes(&mut self, mut written: usize) {
        self.sent_bytes += written;
        while written > 0 {
            let Some(front) = self.entries.front() else {
                break;
            };
            let left = front.item.len() - self.front_bytes_written;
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
    pub fn take_poll_response_frames(
        &mut self,
        payload: usize,
        max_packets: usize,
    ) -> Vec<OutgoingFrame> {
        let mut frames = Vec::new();
        let mut bytes = 0;
        while let Some(front) = self.entries.front() {
            let len = front.item.len();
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
        self.sent_bytes += bytes;
        self.reset_if_empty();
        frames
    }

    /// Passes the front packet to a transport that rewrites it and calls `add_sent_bytes`. Until
    /// `rewrite` returns `true`, the packet stays queued like one that is partly written.
    pub(super) fn rewrite_front(&mut self, rewrite: impl FnOnce(&OutgoingFrame) -> bool) {
        if let Some(OutboxItem::Packet(frame)) = self.entries.front().map(|it| &it.item)
            && !rewrite(frame)
        {
            self.front_bytes_written = 1;
            return;
        }
        self.pop();
        self.reset_if_empty();
    }

    /// Counts bytes that were written for packets from `rewrite_front`.
    pub(super) fn add_sent_bytes(&mut self, bytes: usize) {
        self.sent_bytes += bytes;
    }

    /// Drops all entries except a partly written one, which the peer must receive in full.
    pub fn discard_unstarted_entries(&mut self) {
        self.entries
            .truncate(usize::from(self.front_bytes_written > 0));
        self.queued_bytes = self.entries.iter().map(|entry| entry.item.len()).sum();
        self.own_bytes = self
            .entries
            .iter()
            .map(|entry| entry.item.own_bytes())
            .sum();
        self.update_charge();
        self.seq_by_conflation_key = None;
    }

    fn append_within_limit(
        &mut self,
        limit: usize,
        item: OutboxItem,
        policy: DropPolicy,
    ) -> PushOutcome {
        let len = item.len();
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
        let seq = self.front_entry_seq.wrapping_add(self.entries.len() as u64);
        self.queued_bytes += item.len();
        self.own_bytes += item.own_bytes();
        self.entries.push_back(OutboxEntry { item, drop_policy });
        self.update_charge();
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
            .zip((0..).map(|at| self.front_entry_seq.wrapping_add(at)))
            .filter_map(|(entry, seq)| match entry.drop_policy {
                DropPolicy::ReplaceByKey(key) => Some((key, seq)),
                DropPolicy::Never | DropPolicy::WhenFull => None,
            });
        keyed.collect()
    }

    /// Returns the queued entry for a conflation key, unless it is partly written.
    fn find_replaceable_entry(&mut self, key: u64) -> Option<&mut OutboxEntry> {
        let seq = self.seq_by_conflation_key.as_ref()?.get(&key)?;
        let at = seq.wrapping_sub(self.front_entry_seq) as usize;
        let half_written = at == 0 && self.front_bytes_written > 0;
        let entry = self.entries.get_mut(at)?;
        (!half_written && entry.drop_policy == DropPolicy::ReplaceByKey(key)).then_some(entry)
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
                freed += entry.item.len();
                self.own_bytes -= entry.item.own_bytes();
            }
            keep
        });
        if freed > 0 {
            self.queued_bytes -= freed;
            self.advance_replay_at_front();
            self.seq_by_conflation_key = self
                .seq_by_conflation_key
                .is_some()
                .then(|| self.build_conflation_index());
        }
    }

    fn pop(&mut self) -> Option<OutboxItem> {
        let entry = self.entries.pop_front()?;
        self.queued_bytes -= entry.item.len();
        self.front_bytes_written = 0;
        self.front_entry_seq = self.front_entry_seq.wrapping_add(1);
        self.own_bytes -= entry.item.own_bytes();
        self.advance_replay_at_front();
        self.update_charge();
        Some(entry.item)
    }

    /// Builds the next frames of a replay that has reached the front, and puts them before it.
    #[inline]
    fn advance_replay_at_front(&mut self) {
        let Some(OutboxItem::Replay(replay)) = self.entries.get_mut(0).map(|entry| &mut entry.item)
        else {
            return;
        };
        let before = replay.remaining_bytes();
        let frames = replay.take_frames(REPLAY_STEP_EVENTS);
        let after = replay.remaining_bytes()
            + frames
                .iter()
                .map(OutgoingFrame::websocket_len)
                .sum::<usize>();
        if replay.remaining_bytes() == 0 {
            self.entries.pop_front();
            self.front_entry_seq = self.front_entry_seq.wrapping_add(1);
        }
        self.queued_bytes = self.queued_bytes + after - before;
        self.replay_allowance_bytes = self.replay_allowance_bytes + after - before;
        for item in frames.into_iter().rev().map(OutboxItem::Packet) {
            self.own_bytes += item.own_bytes();
            self.front_entry_seq = self.front_entry_seq.wrapping_sub(1);
            self.entries.push_front(OutboxEntry {
                item,
                drop_policy: DropPolicy::Never,
            });
        }
    }

    fn update_charge(&mut self) {
        self.charge
            .set(self.own_bytes + self.entries.allocated_bytes());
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
