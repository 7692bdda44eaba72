//! The owner's side of feeds: streams of committed entries to nodes with subscribers.
//!
//! A backlog that exceeds one message is pulled chunk by chunk. This gives a lagging subscriber
//! backpressure, and the owner needs no buffer because the entries are in the log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::chunk::ChunkBudget;
use super::context::Context;
use super::log::{PositionError, SlotLog};
use super::replica::{Role, SlotReplica};
use super::rules::Rule;
use super::{Entry, EntryBody, EpochId, NodeId, Position, Room, SlotMessage, SlotNo};

/// The feed to one subscriber node.
#[derive(Clone, Debug, Default)]
struct OutboundFeed {
    stream: u64,
    /// Number of messages sent on this stream.
    sent_count: u64,
    /// Number of `FeedChange` messages applied.
    change_count: u64,
    rooms: BTreeSet<Room>,
    /// Position up to which all entries of the rooms were sent.
    position: Position,
    /// Whether a backlog remains that the subscriber must request with `FeedMore`.
    is_behind: bool,
}

/// The content of one `FeedData` message.
#[derive(Default)]
struct FeedChunk {
    /// Rooms that cannot resume from the subscriber's position.
    interrupted: Vec<Room>,
    entries: Vec<Arc<Entry>>,
    /// A room whose feed starts with this message.
    added: Option<Room>,
    /// Whether the subscriber must request the remaining backlog.
    has_more: bool,
}

impl OutboundFeed {
    /// Returns whether an entry is a readable event of a subscribed room.
    fn includes(&self, entry: &Entry) -> bool {
        let is_in = |room| self.rooms.contains(room) && !entry.is_stub();
        matches!(&entry.body, EntryBody::Event { room, .. } if is_in(room))
    }

    /// Returns whether everything up to this position was sent, possibly by early notification.
    fn has_sent(&self, up_to: Position) -> bool {
        self.position.epoch == up_to.epoch && self.position.seq >= up_to.seq
    }

    /// Sends the next chunk of entries up to `commit`, if there are any or the subscriber expects a
    /// reply.
    fn send_next_chunk(
        &mut self,
        node: NodeId,
        slot: SlotNo,
        log: &SlotLog,
        commit: Position,
        interrupted: Vec<Room>,
        context: &mut Context,
    ) {
        let mut chunk = ChunkBudget::new(&context.settings);
        let mut entries = Vec::new();
        let must_reply = self.sent_count == 0 || self.is_behind;
        self.is_behind = false;
        let before = std::mem::replace(&mut self.position, commit);
        for entry in log.range(before.seq, commit.seq) {
            if !self.includes(entry) {
                continue;
            }
            if !chunk.try_add(entry.encoded_len()) {
                self.is_behind = true;
                break;
            }
            entries.push(Arc::clone(entry));
        }
        if let Some(last) = entries.last().filter(|_| self.is_behind) {
            self.position = last.position;
        }
        if !entries.is_empty() || must_reply {
            let chunk = FeedChunk {
                interrupted,
                entries,
                added: None,
                has_more: self.is_behind,
            };
            self.send(node, slot, chunk, context);
        }
    }

    fn send(&mut self, node: NodeId, slot: SlotNo, chunk: FeedChunk, context: &mut Context) {
        let message = SlotMessage::FeedData {
            stream: self.stream,
            index: self.sent_count,
            interrupted: chunk.interrupted,
            entries: chunk.entries,
            added: chunk.added,
            position: self.position,
            has_more: chunk.has_more,
        };
        self.sent_count += 1;
        context.send(node, slot, message);
    }
}

/// The feeds of one slot to all its subscriber nodes.
#[derive(Clone, Debug, Default)]
pub(super) struct FeedSenders {
    by_node: BTreeMap<NodeId, OutboundFeed>,
}

impl FeedSenders {
    /// Returns the subscriber, stream id and number of sent messages of each feed.
    pub(super) fn streams(&self) -> impl Iterator<Item = (NodeId, u64, u64)> + '_ {
        let feeds = self.by_node.iter();
        feeds.map(|(node, feed)| (*node, feed.stream, feed.sent_count))
    }

    /// Returns whether a node's feed is caught up and includes this entry.
    pub(super) fn will_send(&self, node: NodeId, entry: &Entry) -> bool {
        let feed = self.by_node.get(&node);
        feed.is_some_and(|feed| !feed.is_behind && feed.includes(entry))
    }

    /// Advances the follower's feed for an early notification. Returns the stream id, the message
    /// index and the entries' sequence numbers, or `None` if there is nothing to send.
    pub(super) fn next_early_chunk(
        &mut self,
        node: NodeId,
        log: &SlotLog,
        up_to: Position,
    ) -> Option<(u64, u64, Vec<u64>)> {
        let feed = self.by_node.get_mut(&node);
        let feed = feed.filter(|feed| !feed.is_behind && !feed.has_sent(up_to))?;
        let entries = log.range(feed.position.seq, up_to.seq);
        let entries = entries.filter(|entry| feed.includes(entry));
        let entries: Vec<u64> = entries.map(|entry| entry.position.seq).collect();
        if entries.is_empty() {
            return None;
        }
        let index = feed.sent_count;
        (feed.position, feed.sent_count) = (up_to, index + 1);
        Some((feed.stream, index, entries))
    }
}

impl SlotReplica {
    pub(super) fn on_feed_open(
        &mut self,
        from: NodeId,
        epoch: EpochId,
        stream: u64,
        rooms: BTreeMap<Room, bool>,
        after: Option<Position>,
        context: &mut Context,
    ) {
        let Role::Owner(owner_state) = &self.role else {
            return;
        };
        if owner_state.epoch != epoch && context.rules.is_enabled(Rule::FeedBoundToEpoch) {
            return;
        }
        if owner_state
            .feeds
            .by_node
            .get(&from)
            .is_some_and(|feed| feed.stream >= stream)
        {
            return;
        }
        if let Some(after) = after.filter(|after| after.epoch == epoch) {
            // A follower that delivered entries by early notification has stored them.
            self.on_replicate_ack(from, epoch, after.seq, context);
        }
        let commit = self.commit_position();
        let (mut interrupted, mut old, mut new) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
        for (room, is_new) in rooms {
            if is_new {
                new.insert(room);
                continue;
            }
            match after.map(|after| self.check_position(&room, after, commit.seq, context)) {
                Some(Ok(())) => drop(old.insert(room)),
                _ if !context.rules.is_enabled(Rule::FeedResumes) => drop(new.insert(room)),
                Some(Err(PositionError::NotBackfilled)) if self.backfill.is_some() => return,
                _ => interrupted.push(room),
            }
        }
        // New rooms start where the first chunk ends.
        let position = after.filter(|_| !old.is_empty()).unwrap_or(commit);
        let mut feed = OutboundFeed {
            stream,
            rooms: old,
            position,
            ..OutboundFeed::default()
        };
        feed.send_next_chunk(from, self.slot, &self.log, commit, interrupted, context);
        feed.rooms.append(&mut new);
        if let Role::Owner(owner_state) = &mut self.role {
            owner_state.feeds.by_node.insert(from, feed);
        }
    }

    /// Handles a subscriber's request for the next chunk of its backlog.
    pub(super) fn on_feed_more(
        &mut self,
        from: NodeId,
        stream: u64,
        index: u64,
        context: &mut Context,
    ) {
        let (commit, slot) = (self.commit_position(), self.slot);
        let Role::Owner(owner_state) = &mut self.role else {
            return;
        };
        let Some(feed) = owner_state.feeds.by_node.get_mut(&from) else {
            return;
        };
        if feed.stream != stream || feed.sent_count != index || !feed.is_behind {
            return;
        }
        // Interrupt rooms whose entries were trimmed before they were sent.
        let (log, after) = (&self.log, feed.position);
        let lacks = |room: &&Room| log.check_position(room, after, commit.seq).is_err();
        let interrupted: Vec<Room> = feed.rooms.iter().filter(lacks).cloned().collect();
        feed.rooms.retain(|room| !interrupted.contains(room));
        feed.send_next_chunk(from, slot, log, commit, interrupted, context);
    }

    pub(super) fn on_feed_change(
        &mut self,
        from: NodeId,
        stream: u64,
        index: u64,
        room: Room,
        subscribe: bool,
        context: &mut Context,
    ) {
        let slot = self.slot;
        let Role::Owner(owner_state) = &mut self.role else {
            return;
        };
        let Some(feed) = owner_state.feeds.by_node.get_mut(&from) else {
            return;
        };
        if feed.stream != stream || feed.change_count != index {
            // The change is late, duplicated, or follows a lost one. The subscriber times out and
            // reopens.
            return;
        }
        feed.change_count += 1;
        if !subscribe {
            feed.rooms.remove(&room);
            return;
        }
        feed.rooms.insert(room.clone());
        let chunk = FeedChunk {
            added: Some(room),
            has_more: feed.is_behind,
            ..FeedChunk::default()
        };
        feed.send(from, slot, chunk, context);
    }

    pub(super) fn on_feed_close(&mut self, from: NodeId, stream: u64) {
        if let Role::Owner(owner_state) = &mut self.role {
            owner_state
                .feeds
                .by_node
                .retain(|node, feed| *node != from || feed.stream != stream);
        }
    }

    /// Sends newly committed entries on all feeds that are caught up.
    pub(super) fn feed(&mut self, context: &mut Context) {
        let mut commit = self.commit_position();
        if !context.rules.is_enabled(Rule::FeedOnlyCommitted) {
            commit.seq = self.log.end_seq;
        }
        let Role::Owner(owner_state) = &mut self.role else {
            return;
        };
        for (node, feed) in &mut owner_state.feeds.by_node {
            if !feed.is_behind && !feed.has_sent(commit) {
                feed.send_next_chunk(*node, self.slot, &self.log, commit, Vec::new(), context);
            }
        }
    }

    /// Returns the position up to which this owner's log is committed.
    fn commit_position(&self) -> Position {
        match &self.role {
            Role::Owner(owner_state) => Position {
                epoch: owner_state.epoch,
                seq: owner_state.commit_seq,
            },
            _ => Position::default(),
        }
    }
}
