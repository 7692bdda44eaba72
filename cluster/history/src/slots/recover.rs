//! PURE: recovery of a client, from its record and the offset that it presents to what it has
//! missed.
//!
//! The connection first joins all its rooms here and holds what arrives live. Once a slot's rooms
//! are fed, its owner is asked for what is after each room's position and up to where the feed is:
//! up to there the feed has delivered everything, and what comes after is held.
//!
//! Whoever answers may own the slot no more. But it shows that all positions that the client was
//! given are on one branch with the feed's, and before it. So the feed's next step decides whether
//! all of it is on the branch that goes on: if the feed cannot go on from where it is, the rooms are
//! cut, and this connection with them. Nothing would prove a position that is ahead of the feed.
//!
//! Of an emit to many rooms a client is given one copy, by whichever of its rooms came first. So
//! owners also name the copies before the client's positions, and what is replayed is what it has no
//! copy of.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::rules::{Rule, Rules};
use super::{Entry, Position, RecoveryRecord, Room, SlotNo, SlotRequest, SlotResponse};

/// For each slot, up to where everything has been enqueued on a socket.
pub type Cursor = BTreeMap<SlotNo, Position>;

/// What a client returned.
#[derive(Clone, Copy, Debug)]
pub enum PresentedOffset<'a> {
    /// No offset.
    Absent,
    /// An offset, and what it says.
    Valid(&'a Bytes, &'a Cursor),
    /// Something that is no offset of ours.
    Unreadable(&'a Bytes),
}

/// A client's way back.
#[derive(Debug)]
pub(crate) struct Recovery {
    /// By slot: where each room is to be read from.
    read_from: BTreeMap<SlotNo, BTreeMap<Room, Position>>,
    /// By slot: all positions that the client was given, of which the later counts. They must be on
    /// one branch: the order of two positions says nothing if it forked in between.
    required_positions: BTreeMap<SlotNo, BTreeSet<Position>>,
    /// Rooms that are not fed yet.
    pending_joins: BTreeSet<(SlotNo, Room)>,
    /// Slots that have not been read to the end, and up to where each was asked to be.
    pending_reads: BTreeMap<SlotNo, Position>,
    /// What was missed.
    missed: Vec<Arc<Entry>>,
    /// Since when the client is in each room.
    join_positions: BTreeMap<Room, Position>,
    /// Copies of emits to many rooms that the client was given before.
    received_copies: Vec<Arc<Entry>>,
    /// Up to where each room was read, or had been seen.
    replayed_up_to: BTreeMap<Room, Position>,
    /// Where each was taken up.
    resume_positions: BTreeMap<Room, (SlotNo, Position)>,
    /// What the client's offset says of these slots.
    cursor_before: Cursor,
    /// And what it says after what was missed.
    cursor_after: Cursor,
    rules: Rules,
}

/// What is next on a client's way back.
#[derive(Debug)]
pub(crate) enum RecoveryStep {
    /// Nothing yet.
    Wait,
    /// Read a slot, up to where the feed is.
    Read(SlotNo),
    /// Send CONNECT with the same pid, then the missed entries, then what was held and is new.
    Recovered {
        /// In the order of each slot.
        missed: Vec<Arc<Entry>>,
        /// Copies of emits to many rooms that the client has now, these included: it is to be given
        /// no other.
        received_copies: Vec<Arc<Entry>>,
        /// What the socket's cursor says before the first of them. The cursor must go on from
        /// here: an offset that left out a slot would repeat its events.
        cursor_before: Cursor,
        /// What it says after the last.
        cursor_after: Cursor,
        /// By room: live entries up to here are among them, or were seen before.
        replayed_up_to: BTreeMap<Room, Position>,
        /// What the record's rooms are from now on: where it was taken up, named so that it can be
        /// proved for long.
        rooms: BTreeMap<Room, (SlotNo, Position)>,
    },
    /// It cannot be proved what was missed: a new pid.
    Unrecoverable,
    /// Nobody answered, or the feed is not where the client has been: it is to come again.
    RetryLater,
}

impl Recovery {
    /// Begins with a record that was taken; none if the offset proves nothing.
    pub(crate) fn with_rules(
        record: &RecoveryRecord,
        presented: PresentedOffset<'_>,
        rules: Rules,
    ) -> Option<Self> {
        let stale = record
            .stale_offset
            .as_ref()
            .filter(|_| rules.is_enabled(Rule::IgnoreStaleOffset));
        let cursor = match presented {
            PresentedOffset::Valid(text, cursor) if stale != Some(text) => Some(cursor),
            PresentedOffset::Unreadable(text) if stale != Some(text) => return None,
            _ => None,
        };
        let mut rooms = BTreeMap::<_, BTreeMap<_, _>>::new();
        // Slots without a room stay as well: another side of a partition may know of rooms there.
        let mut before = cursor.cloned().unwrap_or_default();
        if !rules.is_enabled(Rule::ContinueCursor) {
            before.clear();
        }
        let mut required_positions = BTreeMap::<_, BTreeSet<_>>::new();
        for (room, (slot, start)) in &record.rooms {
            let sent = cursor.and_then(|cursor| cursor.get(slot));
            let required_positions = required_positions.entry(*slot).or_default();
            required_positions.insert(*start);
            required_positions.extend(sent.copied());
            // Along a branch numbers rise, so the later of two positions needs no log.
            let position = match sent {
                Some(sent) if rules.is_enabled(Rule::ReadFromLaterPosition) => *sent.max(start),
                Some(sent) => *sent,
                None => *start,
            };
            rooms
                .entry(*slot)
                .or_default()
                .insert(room.clone(), position);
        }
        if !rules.is_enabled(Rule::BothPositionsOnBranch) {
            required_positions.clear();
        }
        let all = rooms.iter();
        let resume_positions = all.clone().flat_map(|(slot, of)| {
            let positions = of.iter();
            positions.map(|(room, after)| (room.clone(), (*slot, *after)))
        });
        let resume_positions = resume_positions.collect();
        let join_positions = record.rooms.iter();
        let join_positions = join_positions.map(|(room, (_, start))| (room.clone(), *start));
        let pending_joins = all.flat_map(|(slot, of)| of.keys().map(|room| (*slot, room.clone())));
        Some(Self {
            pending_joins: pending_joins.collect(),
            required_positions,
            pending_reads: rooms
                .keys()
                .map(|slot| (*slot, Position::default()))
                .collect(),
            read_from: rooms,
            missed: Vec::new(),
            join_positions: join_positions.collect(),
            received_copies: Vec::new(),
            replayed_up_to: BTreeMap::new(),
            resume_positions,
            cursor_after: before.clone(),
            cursor_before: before,
            rules,
        })
    }

    /// The rooms that are to be joined first.
    pub(crate) fn rooms_to_join(&self) -> Vec<(SlotNo, Room)> {
        self.pending_joins.iter().cloned().collect()
    }

    /// A room is fed.
    pub(crate) fn on_joined(&mut self, slot: SlotNo, room: &Room) -> RecoveryStep {
        self.pending_joins.remove(&(slot, room.clone()));
        if self.pending_joins.iter().any(|(other, _)| *other == slot) {
            return RecoveryStep::Wait;
        }
        RecoveryStep::Read(slot)
    }

    /// What to ask the owner of a slot whose rooms are all fed, up to `upto`.
    pub(crate) fn read_request(&mut self, slot: SlotNo, up_to: Position) -> SlotRequest {
        self.pending_reads.insert(slot, up_to);
        let rooms = self.read_from.get(&slot).into_iter().flatten();
        SlotRequest::ReadMissed {
            rooms: rooms.map(|(room, after)| (room.clone(), *after)).collect(),
            required_positions: self
                .required_positions
                .get(&slot)
                .into_iter()
                .flatten()
                .copied()
                .collect(),
            up_to: Some(up_to),
        }
    }

    /// What the owner answered. If it is not all, the slot is to be read again, up to where its feed
    /// is then.
    pub(crate) fn on_read_response(
        &mut self,
        slot: SlotNo,
        response: SlotResponse,
    ) -> RecoveryStep {
        match response {
            SlotResponse::Entries { entries, up_to } => {
                let (received_copies, missed) =
                    entries.into_iter().partition(|entry| entry.is_stub());
                self.record_received_copies(received_copies);
                self.missed.extend::<Vec<_>>(missed);
                if self
                    .pending_reads
                    .get(&slot)
                    .is_some_and(|requested| up_to < *requested)
                {
                    let rooms = self.read_from.get_mut(&slot);
                    for after in rooms.into_iter().flat_map(BTreeMap::values_mut) {
                        *after = up_to.max(*after);
                    }
                    return RecoveryStep::Read(slot);
                }
                let required_positions =
                    self.required_positions.get(&slot).and_then(BTreeSet::last);
                let is_ahead = required_positions
                    .is_some_and(|required_positions| required_positions.seq > up_to.seq);
                if is_ahead && self.rules.is_enabled(Rule::NotAheadOfFeed) {
                    return RecoveryStep::RetryLater;
                }
                for room in self
                    .read_from
                    .get(&slot)
                    .into_iter()
                    .flat_map(BTreeMap::keys)
                {
                    self.replayed_up_to.insert(room.clone(), up_to);
                    let missed = self.missed.iter().any(|entry| entry.is_in_room(room));
                    let received_copies = self
                        .received_copies
                        .iter()
                        .any(|entry| entry.is_in_room(room));
                    if let Some((_, position)) = self.resume_positions.get_mut(room) {
                        // All of these are on this branch, or it would not have been read.
                        let seq = match self.join_positions.get(room) {
                            // Should it come back once more, it still has these.
                            Some(start) if received_copies => start.seq,
                            _ if missed => position.seq,
                            _ => up_to.seq,
                        };
                        *position = Position { seq, ..up_to };
                    }
                }
                self.cursor_after.insert(slot, up_to);
                self.pending_reads.remove(&slot);
                self.try_finish()
            }
            SlotResponse::Invalid => RecoveryStep::Unrecoverable,
            _ => RecoveryStep::RetryLater,
        }
    }

    /// Notes which of these copies the client was given: those since it joined the room, up to where
    /// it had everything. Others name what is replayed, or was before its time.
    fn record_received_copies(&mut self, copies: Vec<Arc<Entry>>) {
        let received_copies = copies.into_iter().filter(|entry| {
            let seq = entry.position.seq;
            let room = entry.multi_room_copy().map(|(room, _)| room);
            let start = room.and_then(|room| self.join_positions.get(room));
            let up_to = room.and_then(|room| self.resume_positions.get(room));
            start.is_some_and(|start| start.seq < seq)
                && up_to.is_some_and(|(_, up_to)| seq <= up_to.seq)
        });
        self.received_copies.extend(received_copies);
    }

    /// Leaves out what the client has by another of its rooms.
    fn dedup_multi_room_copies(&mut self) {
        let id = |entry: &Arc<Entry>| entry.multi_room_copy().map(|(_, id)| id.clone());
        let mut ids: BTreeSet<Bytes> = self.received_copies.iter().filter_map(id).collect();
        let is_first = |entry: &Arc<Entry>| id(entry).is_none_or(|id| ids.insert(id));
        self.missed.retain(is_first);
        let copies = self
            .missed
            .iter()
            .filter(|entry| entry.multi_room_copy().is_some());
        self.received_copies.extend(copies.cloned());
    }

    /// The end, if all is read.
    pub(crate) fn try_finish(&mut self) -> RecoveryStep {
        if !self.pending_reads.is_empty() {
            return RecoveryStep::Wait;
        }
        self.dedup_multi_room_copies();
        RecoveryStep::Recovered {
            missed: std::mem::take(&mut self.missed),
            received_copies: std::mem::take(&mut self.received_copies),
            cursor_before: std::mem::take(&mut self.cursor_before),
            cursor_after: std::mem::take(&mut self.cursor_after),
            replayed_up_to: std::mem::take(&mut self.replayed_up_to),
            rooms: std::mem::take(&mut self.resume_positions),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slots::EpochId;

    fn at(counter: u64, seq: u64) -> Position {
        let epoch = EpochId { counter, random: 7 };
        Position { epoch, seq }
    }

    /// What comes of a client that was at 88, in a room that it joined at 80, where a feed is.
    fn recover_with_feed_at(feed: Position, rules: Rules) -> RecoveryStep {
        let room = Bytes::from_static(b"trades:u1");
        let record = RecoveryRecord {
            rooms: BTreeMap::from([(room.clone(), (3, at(6, 80)))]),
            ..RecoveryRecord::default()
        };
        let cursor = Cursor::from([(3, at(7, 88))]);
        let text = Bytes::from_static(b"offset");
        let presented = PresentedOffset::Valid(&text, &cursor);
        let mut recovery = Recovery::with_rules(&record, presented, rules).unwrap();
        assert!(matches!(
            recovery.on_joined(3, &room),
            RecoveryStep::Read(3)
        ));
        recovery.read_request(3, feed);
        let (entries, up_to) = (Vec::new(), feed);
        recovery.on_read_response(3, SlotResponse::Entries { entries, up_to })
    }

    #[test]
    fn client_ahead_of_feed_must_retry() {
        let all = Rules::default();
        assert!(matches!(
            recover_with_feed_at(at(6, 86), all),
            RecoveryStep::RetryLater
        ));
        for feed in [at(7, 88), at(8, 88), at(8, 95)] {
            assert!(
                matches!(
                    recover_with_feed_at(feed, all),
                    RecoveryStep::Recovered { .. }
                ),
                "{feed:?}"
            );
        }
        // No world is known that misses it since whoever joins is told where the owner is.
        let without = Rules::without(Rule::NotAheadOfFeed);
        assert!(matches!(
            recover_with_feed_at(at(6, 86), without),
            RecoveryStep::Recovered { .. }
        ));
    }
}
