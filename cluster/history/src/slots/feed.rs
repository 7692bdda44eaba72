//! Feeding committed entries to nodes that have listeners: the owner's side.
//!
//! What does not fit into one message is asked for piece by piece, so that a listener that is far
//! behind gets no more at a time than it takes, and the owner need not keep it: the log has it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::chunk::ChunkBudget;
use super::context::Context;
use super::log::{PositionError, SlotLog};
use super::replica::{Role, SlotReplica};
use super::rules::Rule;
use super::{Entry, EntryBody, EpochId, NodeId, Position, Room, SlotMessage, SlotNo};

/// One node that listens.
#[derive(Clone, Debug, Default)]
struct OutboundFeed {
    stream: u64,
    /// How many messages were sent.
    sent_count: u64,
    /// How many changes of its rooms were made.
    change_count: u64,
    rooms: BTreeSet<Room>,
    /// Everything of the rooms up to here was sent.
    position: Position,
    /// There is more, and the listener must ask for it.
    is_behind: bool,
}

/// What one message of a feed brings.
#[derive(Default)]
struct FeedChunk {
    /// Rooms that cannot go on from where they were.
    interrupted: Vec<Room>,
    entries: Vec<Arc<Entry>>,
    /// A room that is fed from here on.
    added: Option<Room>,
    /// Whether the listener must ask for the rest.
    has_more: bool,
}

impl OutboundFeed {
    /// Whether an entry is fed.
    fn includes(&self, entry: &Entry) -> bool {
        let is_in = |room| self.rooms.contains(room) && !entry.is_stub();
        matches!(&entry.body, EntryBody::Event { room, .. } if is_in(room))
    }

    /// Whether all up to here was sent, if ahead of time.
    fn has_sent(&self, up_to: Position) -> bool {
        self.position.epoch == up_to.epoch && self.position.seq >= up_to.seq
    }

    /// Sends the next piece, if there is anything to say.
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

/// All nodes that listen to a slot.
#[derive(Clone, Debug, Default)]
pub(super) struct FeedSenders {
    by_node: BTreeMap<NodeId, OutboundFeed>,
}

impl FeedSenders {
    /// Which streams there are, and how much was sent on each.
    pub(super) fn streams(&self) -> impl Iterator<Item = (NodeId, u64, u64)> + '_ {
        let feeds = self.by_node.iter();
        feeds.map(|(node, feed)| (*node, feed.stream, feed.sent_count))
    }

    /// Whether an entry is fed to a node.
    pub(super) fn will_send(&self, node: NodeId, entry: &Entry) -> bool {
        let feed = self.by_node.get(&node);
        feed.is_some_and(|feed| !feed.is_behind && feed.includes(entry))
    }

    /// The next message for a node that has the log up to a position: its stream, its number, and
    /// those of the entries; none if there is none for it.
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
            // A follower that was fed ahead has what it was fed.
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
        // New rooms are fed from where the first piece ends.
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

    /// The listener has room for more.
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
        // Trimmed before it was sent.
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
            // Late, repeated, or after one that was lost; the listener notices.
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

    /// Feeds what was committed.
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

    /// Up to where this owner's log can be read.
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
