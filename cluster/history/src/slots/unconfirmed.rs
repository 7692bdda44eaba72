//! Events that were accepted without a quorum, and the gaps that report their loss.
//!
//! An epoch that is not kept may be dropped with its branch. Clients that were fed from it notice,
//! as their positions are not on the surviving branch. The room's other clients cannot notice. So
//! the nodes of such an epoch store where each room's latest event is, until the owner of a kept
//! epoch has confirmed it. If that owner does not have the event, it first appends a *gap* to the
//! room. A gap disconnects the room's clients, and fails every recovery across it.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};

use super::chunk::Piece;
use super::context::Context;
use super::entry::GAP_PREFIX;
use super::replica::{Machine, Role};
use super::rules::Rule;
use super::{Action, Body, Chain, Eid, Entry, Message, NodeId, Position, Room, Write};

/// Maximum number of rooms with unconfirmed events in one slot. Emits to further rooms are refused
/// until the slot has a quorum again.
const MAX_ROOMS: usize = 4096;
/// Interval at which confirmation is requested.
const CONFIRM_INTERVAL_MS: u64 = 250;
/// Bytes that a position and the length of a room's name take in a message.
const EVENT_OVERHEAD: usize = 28;

/// The latest unconfirmed event of each room and branch, in one slot.
#[derive(Clone, Debug, Default)]
pub(super) struct Unconfirmed {
    /// Sequence numbers by room and epoch.
    latest: BTreeMap<(Room, Eid), u64>,
    requested_at_ms: u64,
}

impl Unconfirmed {
    pub(super) fn load(latest: BTreeMap<(Room, Eid), u64>) -> Self {
        Self {
            latest,
            requested_at_ms: 0,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.latest.len()
    }

    /// Whether another event of this room can be tracked.
    pub(super) fn has_room_for(&self, room: &Room) -> bool {
        self.latest.len() < MAX_ROOMS || self.of(room).next().is_some()
    }

    fn of<'a>(&'a self, room: &'a Room) -> impl Iterator<Item = Position> + 'a {
        let from = self.latest.range((room.clone(), Eid::default())..);
        let of_room = from.take_while(move |((of, _), _)| of == room);
        of_room.map(|((_, eid), seq)| Position {
            eid: *eid,
            seq: *seq,
        })
    }

    /// Tracks an entry of a log with this chain, if it is an event.
    fn track(&mut self, entry: &Entry, chain: &Chain, writes: &mut Vec<Write>) {
        let Body::Event { room, .. } = &entry.body else {
            return;
        };
        let Position { eid, seq } = entry.position;
        // A branch that has this event has all that preceded it.
        let is_implied = |it: &Position| it.eid != eid && it.seq < seq && chain.holds(*it, seq);
        for earlier in self.of(room).filter(is_implied).collect::<Vec<_>>() {
            self.remove(room, earlier, writes);
        }
        let latest = self.latest.entry((room.clone(), eid)).or_default();
        if *latest < seq {
            *latest = seq;
            writes.push(Write::Unconfirmed(room.clone(), eid, Some(seq)));
        }
    }

    fn remove(&mut self, room: &Room, position: Position, writes: &mut Vec<Write>) {
        let key = (room.clone(), position.eid);
        if self.latest.get(&key) == Some(&position.seq) {
            self.latest.remove(&key);
            writes.push(Write::Unconfirmed(key.0, key.1, None));
        }
    }
}

impl Machine {
    /// Rule *unconfirmed*: tracks the events of this node's log above `seq`.
    pub(super) fn mark_unconfirmed_after(
        &mut self,
        seq: u64,
        writes: &mut Vec<Write>,
        context: &Context,
    ) {
        self.mark_unconfirmed(seq, self.log.end, writes, context);
    }

    /// Rule *unconfirmed*: responds, without a quorum, to a retried emit whose event an earlier epoch
    /// appended. That epoch may have been kept and never have committed the event, so the event is
    /// tracked first.
    pub(super) fn respond_to_retry(
        &mut self,
        seq: u64,
        to: NodeId,
        response: Message,
        context: &mut Context,
    ) {
        let mut writes = Vec::new();
        if context.rules.keep(Rule::TrackRetried) {
            self.mark_unconfirmed(seq.saturating_sub(1), seq, &mut writes, context);
        }
        let then = context.send_stored(to, self.slot, response);
        context.store(self.slot, writes, Some(then));
    }

    /// Tracks the events in `(after, upto]`.
    fn mark_unconfirmed(
        &mut self,
        after: u64,
        upto: u64,
        writes: &mut Vec<Write>,
        context: &Context,
    ) {
        if !context.supports_rosters(context.id) || !context.rules.keep(Rule::TrackUnconfirmed) {
            return;
        }
        for entry in self.log.range(after, upto) {
            self.unconfirmed.track(entry, &self.log.chain, writes);
        }
    }

    /// Asks the slot's owner to confirm events. Returns whether a response is expected.
    pub(super) fn request_confirmation(&mut self, context: &mut Context) -> bool {
        if self.unconfirmed.latest.is_empty() || !context.has_quorum() {
            return false;
        }
        if context.now.ms >= self.unconfirmed.requested_at_ms + CONFIRM_INTERVAL_MS {
            self.send_confirm(context);
        }
        true
    }

    fn send_confirm(&mut self, context: &mut Context) {
        let Some((_, owner)) = self.owner(context) else {
            return;
        };
        self.unconfirmed.requested_at_ms = context.now.ms;
        let mut piece = Piece::new(&context.settings);
        let latest = self.unconfirmed.latest.iter();
        let latest = latest.take_while(|((room, _), _)| piece.fits(room.len() + EVENT_OVERHEAD));
        let events = latest.map(|((room, eid), seq)| {
            let (eid, seq) = (*eid, *seq);
            (room.clone(), Position { eid, seq })
        });
        let events = events.collect();
        context.send(owner, self.slot, Message::Confirm { events });
    }

    /// Rule *gap*: confirms the events that are committed here or whose gap is, and appends a gap
    /// for each that is lost. The requester retries until all are confirmed.
    pub(super) fn on_confirm(
        &mut self,
        from: NodeId,
        mut events: Vec<(Room, Position)>,
        context: &mut Context,
    ) {
        let commit = match &self.role {
            Role::Open(owned) if owned.kept => owned.commit,
            Role::Open(owned) if !context.rules.keep(Rule::ConfirmWhenKept) => owned.commit,
            _ => return,
        };
        events.retain(|(room, position)| {
            if self.log.chain.holds(*position, self.log.end) {
                return position.seq <= commit;
            }
            let id = gap_id(*position);
            if let Some(gap) = self.log.known(room, &id) {
                return gap.position.seq <= commit;
            }
            let (room, payload) = (room.clone(), Some(Bytes::new()));
            self.append(Body::Event { room, id, payload }, context);
            context.actions.push(Action::Gap { slot: self.slot });
            false
        });
        if !events.is_empty() {
            context.send(from, self.slot, Message::Confirmed { events });
        }
    }

    pub(super) fn on_confirmed(&mut self, events: Vec<(Room, Position)>, context: &mut Context) {
        let mut writes = Vec::new();
        for (room, position) in events {
            self.unconfirmed.remove(&room, position, &mut writes);
        }
        context.store(self.slot, writes, None);
    }
}

/// The id of the gap for a lost event, so that a repeated request appends no second one.
fn gap_id(lost: Position) -> Bytes {
    let mut id = BytesMut::new();
    id.put_u8(GAP_PREFIX);
    id.put_u64(lost.eid.counter);
    id.put_u64(lost.eid.random);
    id.put_u64(lost.seq);
    // No suffix of it may be mistaken for `MANY`.
    id.put_u8(0);
    id.freeze()
}
