//! Listening to a slot's rooms: the side of the node that is fed.
//!
//! One stream per slot, numbered; a gap, another owner or silence means a new stream that goes on
//! at the position. Rooms for which that cannot be proved are cut: their sockets must be closed.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::context::Context;
use super::replica::SlotReplica;
use super::rules::Rule;
use super::{
    Action, Entry, EntryBody, EpochId, IdGenerator, NodeId, Position, Room, SlotMessage, SlotNo,
};

/// How long an answer of the owner is waited for.
const RESPONSE_TIMEOUT_MS: u64 = 700;

#[derive(Clone, Debug, Default)]
struct JoinedRoom {
    /// Everything of it after the position comes on the stream.
    is_ready: bool,
    /// The present stream was asked for it.
    is_requested: bool,
    /// By which of the changes that want a room.
    add_request_no: u64,
    /// Which of the epochs that were heard of was the first since it is ready.
    first_epoch_index: usize,
    /// Nothing came of it after this.
    last_event_seq: u64,
    /// Who waits to be told from where on.
    pending_joins: Vec<u64>,
}

/// What a node hears of one slot.
#[derive(Clone, Debug, Default)]
pub(super) struct FeedSubscriber {
    owner: Option<(EpochId, NodeId)>,
    stream: u64,
    is_open: bool,
    requested_at_ms: u64,
    /// The next message of the stream, and the next change that is asked for.
    next_index: u64,
    change_count: u64,
    /// How many of the changes wanted a room, and how many of those were answered, in order.
    adds_requested: u64,
    adds_confirmed: u64,
    /// How much the owner said that it had sent.
    reported_sent_count: u64,
    /// More was asked for.
    awaits_more: bool,
    position: Option<Position>,
    rooms: BTreeMap<Room, JoinedRoom>,
    /// Epochs of the branch that is heard, in the order in which they were. Sixteen bytes for each
    /// owner that the slot has while anybody here listens.
    epochs: Vec<EpochId>,
}

impl FeedSubscriber {
    /// Up to where everything of the joined rooms was delivered.
    pub(super) fn position(&self) -> Option<Position> {
        self.position
    }

    /// Whether a room is fed.
    pub(super) fn is_ready(&self, room: &Room) -> bool {
        self.rooms.get(room).is_some_and(|joined| joined.is_ready)
    }

    pub(super) fn into_rooms(self) -> impl Iterator<Item = Room> {
        self.rooms.into_keys()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rooms.is_empty()
    }

    /// A place in a room, of a member that is here since, so that it does not age: if nothing came
    /// after it, then where the feed is, else on the branch of the present epoch. It was given while
    /// the room was fed here, without a break since: so it is on this branch.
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

    /// The owner is asked where it is, though the room is fed: the feed may have stood still for
    /// long, if nothing came of its rooms, and a client that comes from elsewhere be ahead of it.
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
        // Whatever is asked meanwhile, what was asked before is not waited for any longer.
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

    /// Whether the owner has been asked for something and has not answered.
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

    /// Asks again what was not answered.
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

    /// Goes to another owner.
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

    /// What an owner says that it has sent. True if the stream is to be opened again.
    pub(super) fn on_heartbeat(&mut self, from: NodeId, stream: u64, sent: u64) -> Option<bool> {
        if self.stream != stream || self.owner.map(|it| it.1) != Some(from) {
            return None;
        }
        let is_behind = self.is_open && self.next_index < self.reported_sent_count;
        self.reported_sent_count = sent;
        Some(is_behind)
    }

    /// The next of a stream. True if one before it is missing.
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

    /// Delivers the entries of the rooms that are fed, and cuts a room at its gap.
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
            // Before any later entry, which would move the clients' cursors past the gap.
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
