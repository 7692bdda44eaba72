//! The owner's side of feeds: streams of committed entries to nodes with subscribers.
//!
//! A backlog that exceeds one message or meets a backlogged link is pulled chunk by chunk. This gives
//! a lagging subscriber backpressure, and
//! the owner needs no buffer because the entries are in the log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::chunk::ChunkBudget;
use super::context::NodeContext;
use super::log::{PositionError, SlotLog};
use super::replica::{ReplicaRole, SlotReplica};
use super::rows::EntryRow;
use super::rules::Rule;
use super::{Entry, EpochId, NodeId, Position, Room, SlotMessage, SlotNo};

/// The feed to one subscriber node.
#[derive(Clone, Debug, Default)]
struct OutboundFeed {
    stream_id: u64,
    /// Number of messages sent on this stream.
    sent_message_count: u64,
    /// Number of `FeedRoomChange` messages applied.
    applied_room_change_count: u64,
    rooms: BTreeSet<Room>,
    /// Position up to which all entries of the rooms were sent.
    sent_up_to: Position,
    /// Whether a backlog remains that the subscriber must request with `FeedBacklogRequest`.
    has_backlog: bool,
}

/// The content of one `FeedData` message.
#[derive(Default)]
struct FeedChunk {
    /// Rooms that cannot resume from the subscriber's position.
    interrupted_rooms: Vec<Room>,
    entries: Vec<Arc<Entry>>,
    /// A room whose feed starts with this message.
    added_room: Option<Room>,
    /// Whether the subscriber must request the remaining backlog.
    has_more: bool,
}

impl OutboundFeed {
    /// Returns whether an entry is a readable event of a subscribed room.
    fn includes_entry(&self, row: &EntryRow) -> bool {
        row.readable_event()
            .is_some_and(|event| self.rooms.contains(event.room))
    }

    /// Returns whether everything up to this position was sent, possibly by early notification.
    fn has_sent_up_to(&self, up_to: Position) -> bool {
        self.sent_up_to.epoch == up_to.epoch && self.sent_up_to.seq >= up_to.seq
    }

    /// Sends the next chunk of entries up to `commit`, if there are any or the subscriber expects a
    /// reply.
    fn send_next_chunk<'a>(
        &mut self,
        node: NodeId,
        slot: SlotNo,
        unsent_events: impl Iterator<Item = (u64, &'a [u8], &'a EntryRow)>,
        commit: Position,
        interrupted_rooms: Vec<Room>,
        context: &mut NodeContext,
    ) {
        let mut chunk = ChunkBudget::new(&context.settings);
        let mut entries = Vec::new();
        let was_pulled = self.has_backlog;
        let must_reply = self.sent_message_count == 0 || self.has_backlog;
        self.has_backlog = false;
        self.sent_up_to = commit;
        for (seq, room, row) in unsent_events {
            if !self.rooms.contains(room) {
                continue;
            }
            let entry = row.to_entry(seq);
            if !chunk.try_add_item(entry.encoded_len()) {
                self.has_backlog = true;
                break;
            }
            entries.push(entry);
        }
        if let Some(last) = entries.last().filter(|_| self.has_backlog) {
            self.sent_up_to = last.position;
        }
        let pulled_bytes = was_pulled.then(|| entries.iter().map(|it| it.encoded_len()).sum());
        if !entries.is_empty() || must_reply {
            let chunk = FeedChunk {
                interrupted_rooms,
                entries,
                added_room: None,
                has_more: self.has_backlog,
            };
            self.send_chunk(node, slot, chunk, context);
        }
        if let Some(bytes) = pulled_bytes {
            context.count_feed_backlog(node, bytes);
        }
    }

    /// Tells the subscriber to ask for the next entries, which it can do only once it has received all
    /// that is queued for it.
    fn defer(&mut self, node: NodeId, slot: SlotNo, context: &mut NodeContext) {
        self.has_backlog = true;
        let chunk = FeedChunk {
            has_more: true,
            ..FeedChunk::default()
        };
        self.send_chunk(node, slot, chunk, context);
    }

    fn send_chunk(
        &mut self,
        node: NodeId,
        slot: SlotNo,
        chunk: FeedChunk,
        context: &mut NodeContext,
    ) {
        let message = SlotMessage::FeedData {
            stream_id: self.stream_id,
            message_index: self.sent_message_count,
            interrupted_rooms: chunk.interrupted_rooms,
            entries: chunk.entries,
            added_room: chunk.added_room,
            sent_up_to: self.sent_up_to,
            has_more: chunk.has_more,
        };
        self.sent_message_count += 1;
        context.send_message(node, slot, message);
    }
}

/// Returns the sequence number, room and row of each readable event in `(after, up_to]`.
fn readable_events(
    log: &SlotLog,
    after: u64,
    up_to: u64,
) -> impl Iterator<Item = (u64, &[u8], &EntryRow)> {
    let rows = log.entries.range(after, up_to);
    rows.filter_map(|(seq, row)| Some((seq, row.readable_event()?.room, row)))
}

/// The feeds of one slot to all its subscriber nodes.
#[derive(Clone, Debug, Default)]
pub(super) struct OutboundFeeds {
    by_node: BTreeMap<NodeId, OutboundFeed>,
}

impl OutboundFeeds {
    /// Returns the subscriber, stream id and number of sent messages of each feed.
    pub(super) fn stream_progress(&self) -> impl Iterator<Item = (NodeId, u64, u64)> + '_ {
        let feeds = self.by_node.iter();
        feeds.map(|(node, feed)| (*node, feed.stream_id, feed.sent_message_count))
    }

    /// Tells the subscribers how far their feeds have got. From an older position, they could not resume
    /// until the next owner has finished its backfill.
    pub(super) fn send_final_positions(&mut self, slot: SlotNo, context: &mut NodeContext) {
        for (node, feed) in self.by_node.iter_mut().filter(|(_, it)| !it.has_backlog) {
            feed.send_chunk(*node, slot, FeedChunk::default(), context);
        }
    }

    /// Returns the rooms of all feeds, once for each subscriber node.
    pub(super) fn rooms(&self) -> impl Iterator<Item = &Room> {
        self.by_node.values().flat_map(|feed| &feed.rooms)
    }

    /// Returns whether a node's feed is caught up and includes this entry.
    pub(super) fn will_send_entry(&self, node: NodeId, entry: &EntryRow) -> bool {
        let feed = self.by_node.get(&node);
        feed.is_some_and(|feed| !feed.has_backlog && feed.includes_entry(entry))
    }

    /// Advances the follower's feed for an early notification. Returns the stream id, the message
    /// index and the entries' sequence numbers, or `None` if there is nothing to send.
    pub(super) fn take_early_notify_chunk(
        &mut self,
        node: NodeId,
        log: &SlotLog,
        up_to: Position,
    ) -> Option<(u64, u64, Vec<u64>)> {
        let feed = self.by_node.get_mut(&node);
        let feed = feed.filter(|feed| !feed.has_backlog && !feed.has_sent_up_to(up_to))?;
        let entries = log.entries.range(feed.sent_up_to.seq, up_to.seq);
        let entries = entries.filter(|(_, row)| feed.includes_entry(row));
        let entries: Vec<u64> = entries.map(|(seq, _)| seq).collect();
        if entries.is_empty() {
            return None;
        }
        let index = feed.sent_message_count;
        (feed.sent_up_to, feed.sent_message_count) = (up_to, index + 1);
        Some((feed.stream_id, index, entries))
    }
}

impl SlotReplica {
    pub(super) fn on_feed_open(
        &mut self,
        from: NodeId,
        epoch: EpochId,
        stream_id: u64,
        rooms: BTreeMap<Room, bool>,
        after: Option<Position>,
        context: &mut NodeContext,
    ) {
        let ReplicaRole::Owner(owner_state) = &self.role else {
            return;
        };
        if owner_state.epoch != epoch && context.enabled_rules.is_enabled(Rule::FeedBoundToEpoch) {
            return;
        }
        if owner_state
            .subscriber_feeds
            .by_node
            .get(&from)
            .is_some_and(|feed| feed.stream_id >= stream_id)
        {
            return;
        }
        if let Some(after) = after.filter(|after| after.epoch == epoch) {
            // A follower that delivered entries by early notification has stored them.
            self.on_replicate_ack(from, epoch, after.seq, context);
        }
        let commit = self.commit_position();
        let needs_backfill = self.backfill.is_some()
            && after.is_some_and(|after| {
                rooms.iter().any(|(room, is_new)| {
                    !is_new
                        && matches!(
                            self.check_readable_from(room, after, commit.seq, context),
                            Err(PositionError::NotBackfilled)
                        )
                })
            });
        if let Some(backfill) = self.backfill.as_mut().filter(|_| needs_backfill) {
            backfill.is_awaited = true;
            backfill.waiting_feeds.insert(
                from,
                SlotMessage::FeedOpen {
                    epoch,
                    stream_id,
                    rooms,
                    resume_after: after,
                },
            );
            return;
        }
        let (mut interrupted, mut old, mut new) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
        for (room, is_new) in rooms {
            if is_new {
                new.insert(room);
                continue;
            }
            let can_resume = |after| {
                let wall_ms = context.now.wall_clock_ms;
                self.check_readable_from(&room, after, commit.seq, context)
                    .is_ok()
                    && self.log.first_loss_after(&room, after, wall_ms).is_none()
            };
            match after.is_some_and(can_resume) {
                true => drop(old.insert(room)),
                _ if !context
                    .enabled_rules
                    .is_enabled(Rule::ResumeFeedFromLastPosition) =>
                {
                    let _ = new.insert(room);
                }

                _ => interrupted.push(room),
            }
        }
        // New rooms start where the first chunk ends.
        let sent_up_to = after.filter(|_| !old.is_empty()).unwrap_or(commit);
        let mut feed = OutboundFeed {
            stream_id,
            rooms: old,
            sent_up_to,
            ..OutboundFeed::default()
        };
        let unsent = readable_events(&self.log, sent_up_to.seq, commit.seq);
        feed.send_next_chunk(from, self.slot, unsent, commit, interrupted, context);
        feed.rooms.append(&mut new);
        if let ReplicaRole::Owner(owner_state) = &mut self.role {
            owner_state.subscriber_feeds.by_node.insert(from, feed);
        }
    }

    /// Handles a subscriber's request for the next chunk of its backlog.
    pub(super) fn on_feed_backlog_request(
        &mut self,
        from: NodeId,
        stream: u64,
        index: u64,
        context: &mut NodeContext,
    ) {
        let (commit, slot) = (self.commit_position(), self.slot);
        let ReplicaRole::Owner(owner_state) = &mut self.role else {
            return;
        };
        let Some(feed) = owner_state.subscriber_feeds.by_node.get_mut(&from) else {
            return;
        };
        if feed.stream_id != stream || feed.sent_message_count != index || !feed.has_backlog {
            return;
        }
        if !context.may_send_feed_backlog(from) {
            return feed.defer(from, slot, context);
        }
        // Interrupt rooms whose entries were trimmed before they were sent.
        let (log, after) = (&self.log, feed.sent_up_to);
        let lacks = |room: &&Room| {
            log.check_readable_from(room, after, commit.seq, context.now.wall_clock_ms)
                .is_err()
        };
        let interrupted: Vec<Room> = feed.rooms.iter().filter(lacks).cloned().collect();
        feed.rooms.retain(|room| !interrupted.contains(room));
        let unsent = readable_events(log, after.seq, commit.seq);
        feed.send_next_chunk(from, slot, unsent, commit, interrupted, context);
    }

    pub(super) fn on_feed_change(
        &mut self,
        from: NodeId,
        stream: u64,
        index: u64,
        room: Room,
        subscribe: bool,
        context: &mut NodeContext,
    ) {
        let slot = self.slot;
        let ReplicaRole::Owner(owner_state) = &mut self.role else {
            return;
        };
        let Some(feed) = owner_state.subscriber_feeds.by_node.get_mut(&from) else {
            return;
        };
        if feed.stream_id != stream || feed.applied_room_change_count != index {
            // The change is late, duplicated, or follows a lost one. The subscriber times out and
            // reopens.
            return;
        }
        feed.applied_room_change_count += 1;
        if !subscribe {
            feed.rooms.remove(&room);
            return;
        }
        feed.rooms.insert(room.clone());
        let chunk = FeedChunk {
            added_room: Some(room),
            has_more: feed.has_backlog,
            ..FeedChunk::default()
        };
        feed.send_chunk(from, slot, chunk, context);
    }

    pub(super) fn on_feed_close(&mut self, from: NodeId, stream: u64) {
        if let ReplicaRole::Owner(owner_state) = &mut self.role {
            owner_state
                .subscriber_feeds
                .by_node
                .retain(|node, feed| *node != from || feed.stream_id != stream);
        }
    }

    /// Sends newly committed entries on all feeds that are caught up.
    pub(super) fn send_committed_to_feeds(&mut self, context: &mut NodeContext) {
        let mut commit = self.commit_position();
        if !context
            .enabled_rules
            .is_enabled(Rule::FeedOnlyCommittedEntries)
        {
            commit.seq = self.log.end_seq;
        }
        let ReplicaRole::Owner(owner_state) = &mut self.role else {
            return;
        };
        let feeds = &mut owner_state.subscriber_feeds.by_node;
        let is_due = |feed: &OutboundFeed| !feed.has_backlog && !feed.has_sent_up_to(commit);
        let starts = feeds
            .values()
            .filter(|it| is_due(it))
            .map(|it| it.sent_up_to.seq);
        let Some(start) = starts.min() else {
            return;
        };
        // Read the log once, however many nodes subscribe.
        let events: Vec<_> = readable_events(&self.log, start, commit.seq).collect();
        for (node, feed) in feeds.iter_mut().filter(|(_, it)| is_due(it)) {
            // A response must not overtake its event.
            if context.is_link_backlogged(*node)
                && !owner_state.commit_waiters.has_request_after(*node, 0)
            {
                feed.defer(*node, self.slot, context);
                continue;
            }
            let unsent = &events[events.partition_point(|(seq, ..)| *seq <= feed.sent_up_to.seq)..];
            feed.send_next_chunk(
                *node,
                self.slot,
                unsent.iter().copied(),
                commit,
                Vec::new(),
                context,
            );
        }
    }

    /// Returns the position up to which this owner's log is committed.
    fn commit_position(&self) -> Position {
        match &self.role {
            ReplicaRole::Owner(owner_state) => Position {
                epoch: owner_state.epoch,
                seq: owner_state.commit_seq,
            },
            _ => Position::default(),
        }
    }
}
