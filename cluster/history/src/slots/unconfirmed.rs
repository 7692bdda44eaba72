//! Events that were accepted without a quorum, and the gaps that report their loss.
//!
//! An epoch that is not quorum-committed may be dropped with its branch. Clients that received its
//! events notice, as their positions are not on the surviving branch. The room's other clients
//! cannot notice. The replicas of such an epoch therefore store the position of each room's latest
//! event until the owner of a quorum-committed epoch has confirmed it. If that owner does not have
//! the event, it first appends a *gap* to the room. A gap disconnects the room's clients and fails
//! every recovery across it.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};

use super::chunk::ChunkBudget;
use super::context::NodeContext;
use super::entry::GAP_MARKER_ID_PREFIX;
use super::replica::{ReplicaRole, SlotReplica};
use super::resend::ResendTimers;
use super::rules::Rule;
use super::{
    Action, Entry, EntryBody, EpochChain, EpochId, LogWrite, NodeId, Position, Room, SlotMessage,
};

/// Maximum number of rooms with unconfirmed events in one slot. Emits to further rooms are refused
/// until the slot has a quorum again.
const MAX_UNCONFIRMED_ROOMS: usize = 4096;

/// Bytes that a position and the length of a room's name take in a message.
const EVENT_OVERHEAD_BYTES: usize = 28;

/// The latest unconfirmed event of each room and branch, in one slot.
#[derive(Clone, Debug, Default)]
pub(super) struct UnconfirmedEvents {
    /// Sequence numbers by room and epoch.
    latest_event_seqs: BTreeMap<(Room, EpochId), u64>,
    resend_timers: ResendTimers,
}

impl UnconfirmedEvents {
    pub(super) fn load(latest_event_seqs: BTreeMap<(Room, EpochId), u64>) -> Self {
        Self {
            latest_event_seqs,
            resend_timers: ResendTimers::default(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.latest_event_seqs.len()
    }

    /// Whether another event of this room can be tracked.
    pub(super) fn can_track_room(&self, room: &Room) -> bool {
        self.latest_event_seqs.len() < MAX_UNCONFIRMED_ROOMS
            || self.positions_in_room(room).next().is_some()
    }

    fn positions_in_room<'a>(&'a self, room: &'a Room) -> impl Iterator<Item = Position> + 'a {
        let from = self
            .latest_event_seqs
            .range((room.clone(), EpochId::default())..);
        let of_room = from.take_while(move |((room_key, _), _)| room_key == room);
        of_room.map(|((_, epoch), seq)| Position {
            epoch: *epoch,
            seq: *seq,
        })
    }

    /// Tracks an entry of a log with this chain, if it is an event.
    fn track_event(&mut self, entry: &Entry, chain: &EpochChain, writes: &mut Vec<LogWrite>) {
        let EntryBody::Event { room, .. } = &entry.body else {
            return;
        };
        let Position { epoch, seq } = entry.position;
        // A branch that has this event has all that preceded it.
        let is_implied =
            |it: &Position| it.epoch != epoch && it.seq < seq && chain.contains_position(*it, seq);
        for earlier in self
            .positions_in_room(room)
            .filter(is_implied)
            .collect::<Vec<_>>()
        {
            self.remove(room, earlier, writes);
        }
        let latest = self
            .latest_event_seqs
            .entry((room.clone(), epoch))
            .or_default();
        if *latest < seq {
            *latest = seq;
            writes.push(LogWrite::SetUnconfirmedEvent(
                room.clone(),
                epoch,
                Some(seq),
            ));
        }
    }

    fn remove(&mut self, room: &Room, position: Position, writes: &mut Vec<LogWrite>) {
        let key = (room.clone(), position.epoch);
        if self.latest_event_seqs.get(&key) == Some(&position.seq) {
            self.latest_event_seqs.remove(&key);
            writes.push(LogWrite::SetUnconfirmedEvent(key.0, key.1, None));
        }
    }
}

impl SlotReplica {
    /// Tracks the events of this node's log above `seq` as accepted without a quorum (rule
    /// *unconfirmed*).
    pub(super) fn mark_events_unconfirmed_after(
        &mut self,
        seq: u64,
        writes: &mut Vec<LogWrite>,
        context: &NodeContext,
    ) {
        self.mark_events_unconfirmed(seq, self.log.end_seq, writes, context);
    }

    /// Tracks an event that this node has given up appending, at a position that no branch has, so
    /// that it becomes a gap (rule *retry*). Returns false if the slot has too many such rooms.
    pub(super) fn mark_event_lost(&mut self, room: &Room, context: &mut NodeContext) -> bool {
        let events = &mut self.unconfirmed_events;
        if !events.can_track_room(room) {
            return false;
        }
        // Real epochs count from 1. Each loss has a position of its own, and so a gap of its own.
        let earlier = events
            .positions_in_room(room)
            .find(|it| it.epoch.counter == 0);
        let (epoch, seq) = match earlier {
            Some(earlier) => (earlier.epoch, earlier.seq + 1),
            None => (
                EpochId {
                    counter: 0,
                    random_tiebreaker: context.next_random(),
                },
                1,
            ),
        };
        events.latest_event_seqs.insert((room.clone(), epoch), seq);
        let write = LogWrite::SetUnconfirmedEvent(room.clone(), epoch, Some(seq));
        context.store_log_writes(self.slot, vec![write], None);
        true
    }

    /// Tracks all events of this node's log as unconfirmed.
    pub(super) fn mark_all_events_unconfirmed(&mut self, context: &mut NodeContext) {
        let mut writes = Vec::new();
        self.mark_events_unconfirmed_after(0, &mut writes, context);
        context.store_log_writes(self.slot, writes, None);
    }

    /// Responds, without a quorum, to a retried emit whose event an earlier epoch appended (rule
    /// *unconfirmed*). That epoch may have had a quorum and never have committed the event, so the
    /// event is tracked as unconfirmed first.
    pub(super) fn respond_to_retried_emit(
        &mut self,
        seq: u64,
        to: NodeId,
        response: SlotMessage,
        context: &mut NodeContext,
    ) {
        let mut writes = Vec::new();
        if context.enabled_rules.is_enabled(Rule::TrackRetriedEvents) {
            self.mark_events_unconfirmed(seq.saturating_sub(1), seq, &mut writes, context);
        }
        let after_write = context.send_after_write(to, self.slot, response);
        context.store_log_writes(self.slot, writes, Some(after_write));
    }

    /// Tracks the events in `(after, up_to]`.
    fn mark_events_unconfirmed(
        &mut self,
        after: u64,
        up_to: u64,
        writes: &mut Vec<LogWrite>,
        context: &NodeContext,
    ) {
        if !context
            .enabled_rules
            .is_enabled(Rule::TrackUnconfirmedEvents)
        {
            return;
        }
        for entry in self.log.entries_in_range(after, up_to) {
            self.unconfirmed_events
                .track_event(&entry, &self.log.epoch_chain, writes);
        }
    }

    /// Asks the slot's owner to confirm events. Returns whether a response is expected.
    pub(super) fn request_event_confirmation(&mut self, context: &mut NodeContext) -> bool {
        if self.unconfirmed_events.latest_event_seqs.is_empty() || !context.has_quorum() {
            self.unconfirmed_events.resend_timers = ResendTimers::default();
            return false;
        }
        self.send_confirm_events_request(context);
        true
    }

    fn send_confirm_events_request(&mut self, context: &mut NodeContext) {
        let Some((_, owner)) = self.presumed_owner(context) else {
            return;
        };
        if !self.unconfirmed_events.resend_timers.poll(owner, context) {
            return;
        }
        let mut budget = ChunkBudget::new(&context.settings);
        let latest = self.unconfirmed_events.latest_event_seqs.iter();
        let latest = latest
            .take_while(|((room, _), _)| budget.try_add_item(room.len() + EVENT_OVERHEAD_BYTES));
        let events = latest.map(|((room, epoch), seq)| {
            let (epoch, seq) = (*epoch, *seq);
            (room.clone(), Position { epoch, seq })
        });
        let events = events.collect();
        context.send_message(owner, self.slot, SlotMessage::ConfirmEvents { events });
    }

    /// Confirms each of `events` that is committed here or whose gap marker is committed, and
    /// appends a gap marker for each lost one (rule *gap*). The requester retries until all are
    /// confirmed.
    pub(super) fn on_confirm_events_request(
        &mut self,
        from: NodeId,
        mut events: Vec<(Room, Position)>,
        context: &mut NodeContext,
    ) {
        let commit = match &self.role {
            ReplicaRole::Owner(owner_state) if owner_state.quorum_committed => {
                owner_state.commit_seq
            }
            ReplicaRole::Owner(owner_state)
                if !context
                    .enabled_rules
                    .is_enabled(Rule::ConfirmEventsOnlyWithQuorum) =>
            {
                owner_state.commit_seq
            }
            _ => return,
        };
        events.retain(|(room, position)| {
            if self.needs_backfill_to_verify(*position) {
                return false;
            }
            if self.log.contains_position(*position, self.log.end_seq) {
                return position.seq <= commit;
            }
            let emit_id = gap_marker_id(*position);
            if let Some(gap) = self.log.find_by_emit_id(room, &emit_id) {
                return gap.position.seq <= commit;
            }
            let (room, payload) = (room.clone(), Some(Bytes::new()));
            self.append_entry(
                EntryBody::Event {
                    room,
                    emit_id,
                    payload,
                },
                context,
            );
            context
                .queued_actions
                .push(Action::GapMarkerAppended { slot: self.slot });
            false
        });
        if !events.is_empty() {
            context.send_message(from, self.slot, SlotMessage::ConfirmEventsAck { events });
        }
    }

    pub(super) fn on_confirm_events_ack(
        &mut self,
        events: Vec<(Room, Position)>,
        context: &mut NodeContext,
    ) {
        self.unconfirmed_events.resend_timers = ResendTimers::default();
        let mut writes = Vec::new();
        for (room, position) in events {
            self.unconfirmed_events.remove(&room, position, &mut writes);
        }
        context.store_log_writes(self.slot, writes, None);
    }
}

/// Returns the id of the gap for a lost event. It is deterministic, so that a retry appends no
/// second gap.
fn gap_marker_id(lost: Position) -> Bytes {
    let mut id = BytesMut::new();
    id.put_u8(GAP_MARKER_ID_PREFIX);
    id.put_u64(lost.epoch.counter);
    id.put_u64(lost.epoch.random_tiebreaker);
    id.put_u64(lost.seq);
    // Ensures that the id does not end with `MULTI_ROOM_ID_SUFFIX`.
    id.put_u8(0);
    id.freeze()
}
