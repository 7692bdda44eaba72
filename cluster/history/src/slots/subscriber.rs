//! The subscriber's side of a slot's feed.
//!
//! Each slot has one stream of numbered messages. A missing message, a new owner or a timeout
//! starts a new stream that resumes from the last position. Rooms that cannot resume without a
//! possible gap are interrupted, and their sockets must be closed.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::context::Context;
use super::replica::SlotReplica;
use super::rules::Rule;
use super::{
    Action, Entry, EntryBody, EpochId, IdGenerator, NodeId, Position, Room, SlotMessage, SlotNo,
};

/// Time to wait for the owner's reply before the stream is reopened.
const RESPONSE_TIMEOUT_MS: u64 = 700;

#[derive(Clone, Debug, Default)]
struct JoinedRoom {
    /// Whether the stream delivers all of the room's entries after the current position.
    is_ready: bool,
    /// Whether the room was requested on the current stream.
    is_requested: bool,
    /// Index of the room's latest request among the stream's room additions.
    add_request_no: u64,
    /// Index in `FeedSubscriber::epochs` of the epoch in which the room became ready.
    first_epoch_index: usize,
    /// Sequence number after which the room has had no events.
    last_event_seq: u64,
    /// Ids of the joins that wait for their start position.
    pending_joins: Vec<u64>,
}

/// A node's subscription to the rooms of one slot.
#[derive(Clone, Debug, Default)]
pub(super) struct FeedSubscriber {
    owner: Option<(EpochId, NodeId)>,
    stream: u64,
    is_open: bool,
    requested_at_ms: u64,
    /// Index of the next expected message. `change_count` is that of the next `FeedChange`.
    next_index: u64,
    change_count: u64,
    /// Number of room additions requested on this stream. The owner confirms them in order.
    adds_requested: u64,
    adds_confirmed: u64,
    /// Number of messages sent according to the owner's last heartbeat.
    reported_sent_count: u64,
    /// Whether a `FeedMore` request is unanswered.
    awaits_more: bool,
    position: Option<Position>,
    rooms: BTreeMap<Room, JoinedRoom>,
    /// Epochs seen on the feed, in order. Grows by 16 bytes with each change of owner for as long
    /// as the slot has subscribers here.
    epochs: Vec<EpochId>,
}

impl FeedSubscriber {
    /// Returns the position up to which all entries of the joined rooms were delivered.
    pub(super) fn position(&self) -> Option<Position> {
        self.position
    }

    /// Returns whether a room's feed is running.
    pub(super) fn is_ready(&self, room: &Room) -> bool {
        self.rooms.get(room).is_some_and(|joined| joined.is_ready)
    }

    pub(super) fn into_rooms(self) -> impl Iterator<Item = Room> {
        self.rooms.into_keys()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rooms.is_empty()
    }

    /// Rewrites a member's position in a room in terms of the current epoch, so that it stays
    /// verifiable. If the room has had no events since, the position also advances to that of the
    /// feed.
    ///
    /// Returns `None` unless the room's feed has run without interruption since the position was
    /// issued, which proves that it is on this branch.
    pub(super) fn renew_position(&self, room: &Room, position: Position) -> Option<Position> {
        let (joined, current) = (self.rooms.get(room)?, self.position?);
        let known = self.epochs.get(joined.first_epoch_index..)?;
        if !joined.is_ready || !known.contains(&position.epoch) || position.seq > current.seq {
            return None;
        }
        let is_quiet = position.seq >= joined.last_event_seq;
        Some(Position {
            epoch: current.epoch,
            seq: if is_quiet { current.seq } else { position.seq },
        })
    }

    /// Adds a join for a room. Asks the owner for its position even if the feed is running: an idle
    /// feed may be far behind, and a client from another node may be ahead of it.
    pub(super) fn join(
        &mut self,
        slot: SlotNo,
        room: &Room,
        request_id: u64,
        context: &mut Context,
    ) {
        let joined = self.rooms.entry(room.clone()).or_default();
        joined.is_requested &= !joined.pending_joins.is_empty();
        joined.pending_joins.push(request_id);
        self.request_rooms(slot, context);
    }

    fn request_rooms(&mut self, slot: SlotNo, context: &mut Context) {
        let Some((_, owner)) = self.owner.filter(|_| self.is_open) else {
            return;
        };
        // New requests must not extend the timeout of earlier ones.
        if !self.awaits_response() {
            self.requested_at_ms = context.now.monotonic_ms;
        }
        for (room, joined) in &mut self.rooms {
            if !joined.is_requested {
                joined.is_requested = true;
                joined.add_request_no = self.adds_requested;
                self.adds_requested += 1;
                let message = SlotMessage::FeedChange {
                    stream: self.stream,
                    index: self.change_count,
                    room: room.clone(),
                    subscribe: true,
                };
                self.change_count += 1;
                context.send(owner, slot, message);
            }
        }
    }

    /// Returns whether a request to the owner is unanswered.
    pub(super) fn awaits_response(&self) -> bool {
        let awaits = |joined: &JoinedRoom| joined.is_requested && !joined.pending_joins.is_empty();
        !self.is_open || self.awaits_more || self.rooms.values().any(awaits)
    }

    pub(super) fn leave(&mut self, slot: SlotNo, room: &Room, context: &mut Context) {
        let Some(joined) = self.rooms.remove(room) else {
            return;
        };
        let Some((_, owner)) = self.owner else {
            return;
        };
        if self.rooms.is_empty() {
            let stream = self.stream;
            context.send(owner, slot, SlotMessage::FeedClose { stream });
        } else if self.is_open && joined.is_requested {
            let message = SlotMessage::FeedChange {
                stream: self.stream,
                index: self.change_count,
                room: room.clone(),
                subscribe: false,
            };
            self.change_count += 1;
            context.send(owner, slot, message);
        }
    }

    /// Follows a change of owner, and reopens the stream if a request has timed out.
    pub(super) fn tick(
        &mut self,
        replica: &SlotReplica,
        ids: &mut IdGenerator,
        context: &mut Context,
    ) {
        self.switch_owner(replica, ids, context);
        if self.awaits_response()
            && context.now.monotonic_ms >= self.requested_at_ms + RESPONSE_TIMEOUT_MS
        {
            self.reopen(replica.slot, ids, context);
        }
    }

    /// Reopens the stream if the slot has a new owner or epoch.
    pub(super) fn switch_owner(
        &mut self,
        replica: &SlotReplica,
        ids: &mut IdGenerator,
        context: &mut Context,
    ) {
        let owner = replica.owner(context);
        if owner.is_some() && owner != self.owner {
            self.owner = owner;
            self.reopen(replica.slot, ids, context);
        }
    }

    pub(super) fn reopen(&mut self, slot: SlotNo, ids: &mut IdGenerator, context: &mut Context) {
        let Some((epoch, owner)) = self.owner else {
            return;
        };
        let stream = ids.next_id();
        (self.stream, self.is_open, self.requested_at_ms) =
            (stream, false, context.now.monotonic_ms);
        (self.next_index, self.change_count, self.reported_sent_count) = (0, 0, 0);
        (self.adds_requested, self.adds_confirmed) = (0, 0);
        self.awaits_more = false;
        let mut rooms = BTreeMap::new();
        for (room, joined) in &mut self.rooms {
            joined.is_requested = true;
            rooms.insert(room.clone(), !joined.is_ready);
        }
        let message = SlotMessage::FeedOpen {
            epoch,
            stream,
            rooms,
            after: self.position,
        };
        context.send(owner, slot, message);
    }

    /// Handles the owner's count of sent messages. Returns whether the stream must be reopened, or
    /// `None` if it is not the current stream.
    pub(super) fn on_heartbeat(&mut self, from: NodeId, stream: u64, sent: u64) -> Option<bool> {
        if self.stream != stream || self.owner.map(|it| it.1) != Some(from) {
            return None;
        }
        let is_behind = self.is_open && self.next_index < self.reported_sent_count;
        self.reported_sent_count = sent;
        Some(is_behind)
    }

    /// Handles the next message of the stream. Returns true if an earlier message is missing.
    pub(super) fn on_data(
        &mut self,
        slot: SlotNo,
        data: SlotMessage,
        context: &mut Context,
    ) -> bool {
        let SlotMessage::FeedData {
            stream,
            index: nth,
            interrupted,
            entries,
            added,
            position,
            has_more,
        } = data
        else {
            return false;
        };
        if stream != self.stream || nth < self.next_index {
            return false;
        }
        if nth > self.next_index && (!self.is_open || context.rules.is_enabled(Rule::FeedInOrder)) {
            return self.is_open;
        }
        self.next_index = nth + 1;
        for room in interrupted {
            self.rooms.remove(&room);
            context.actions.push(Action::InterruptFeed { slot, room });
        }
        self.deliver(slot, entries, context);
        self.position = Some(position);
        if !self.epochs.contains(&position.epoch) {
            self.epochs.push(position.epoch);
        }
        if nth == 0 {
            self.is_open = true;
            let requested = self.rooms.iter().filter(|(_, joined)| joined.is_requested);
            let requested: Vec<Room> = requested.map(|(room, _)| room.clone()).collect();
            requested
                .iter()
                .for_each(|room| self.mark_ready(slot, room, position, context));
            self.request_rooms(slot, context);
        }
        if let Some(room) = added {
            let add_request_no = self.rooms.get(&room).map(|joined| joined.add_request_no);
            if add_request_no == Some(self.adds_confirmed)
                || !context.rules.is_enabled(Rule::FeedAwaitsLatestJoin)
            {
                self.mark_ready(slot, &room, position, context);
            }
            self.adds_confirmed += 1;
        }
        self.awaits_more = has_more;
        if let Some((_, owner)) = self.owner.filter(|_| has_more && !self.is_empty()) {
            self.requested_at_ms = context.now.monotonic_ms;
            let (stream, nth) = (self.stream, self.next_index);
            context.send(owner, slot, SlotMessage::FeedMore { stream, index: nth });
        }
        false
    }

    /// Delivers the entries of ready rooms, and interrupts a room when it reaches a gap.
    fn deliver(&mut self, slot: SlotNo, mut entries: Vec<Arc<Entry>>, context: &mut Context) {
        while !entries.is_empty() {
            let gap_at = entries.iter().position(|entry| entry.is_gap());
            let rest = entries.split_off(gap_at.map_or(entries.len(), |at| at + 1));
            let gap = entries.pop_if(|entry| entry.is_gap());
            entries.retain(|entry| match &entry.body {
                EntryBody::Event { room, .. } => match self.rooms.get_mut(room) {
                    Some(joined) if joined.is_ready => {
                        joined.last_event_seq = entry.position.seq;
                        true
                    }
                    _ => false,
                },
                EntryBody::Record { .. } => false,
            });
            if !entries.is_empty() {
                context.actions.push(Action::Deliver { slot, entries });
            }
            // Interrupt before any later entry, which would move the clients' cursors past the gap.
            if let Some(EntryBody::Event { room, .. }) = gap.as_ref().map(|gap| &gap.body)
                && self.is_ready(room)
                && context.rules.is_enabled(Rule::GapInterruptsFeed)
            {
                self.leave(slot, room, context);
                let room = room.clone();
                context.actions.push(Action::InterruptFeed { slot, room });
            }
            entries = rest;
        }
    }

    fn mark_ready(&mut self, slot: SlotNo, room: &Room, start: Position, context: &mut Context) {
        if let Some(joined) = self.rooms.get_mut(room) {
            if !joined.is_ready {
                let mut epochs = self.epochs.iter();
                joined.first_epoch_index =
                    epochs.rposition(|epoch| *epoch == start.epoch).unwrap_or(0);
                joined.last_event_seq = start.seq;
            }
            joined.is_ready = true;
            for request_id in std::mem::take(&mut joined.pending_joins) {
                context.actions.push(Action::Joined {
                    slot,
                    request_id,
                    start,
                });
            }
        }
    }
}
