//! PURE: determines what a reconnecting client has missed, from its record and the offset that it
//! presents.
//!
//! The connection first joins all its rooms on this node and buffers their live entries. Once a
//! slot's feeds are running, its owner is asked for the entries between each room's position and
//! the feed's position. Everything later arrives through the feed and is buffered.
//!
//! The responding node may no longer own the slot. Its response still proves that all of the
//! client's positions are on the feed's branch, and not after the feed's position. The feed's next
//! step then decides whether that branch survives: if the feed cannot resume, its rooms are
//! interrupted and this connection is closed. A position ahead of the feed could not be verified
//! this way.
//!
//! A client receives one copy of a multi-room emit, through whichever room came first. The owner
//! therefore also returns the copies before the client's positions, and only emits of which the
//! client has no copy are replayed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::rules::{Rule, Rules};
use super::{Entry, Position, RecoveryRecord, Room, SlotNo, SlotRequest, SlotResponse};

/// For each slot, the position up to which all entries have been queued on a socket.
pub type Cursor = BTreeMap<SlotNo, Position>;

/// The offset that a reconnecting client presented.
#[derive(Clone, Copy, Debug)]
pub enum PresentedOffset<'a> {
    /// The client sent no offset.
    Absent,
    /// An offset and its decoded cursor.
    Valid(&'a Bytes, &'a Cursor),
    /// A string that is not a valid offset.
    Unreadable(&'a Bytes),
}

/// State machine for the recovery of one client.
#[derive(Debug)]
pub(crate) struct Recovery {
    /// For each slot and room, the position after which to read.
    read_from: BTreeMap<SlotNo, BTreeMap<Room, Position>>,
    /// For each slot, all positions that the client was given. They must be on one branch, since
    /// positions on different branches cannot be compared.
    required_positions: BTreeMap<SlotNo, BTreeSet<Position>>,
    /// Rooms whose feed has not started yet.
    pending_joins: BTreeSet<(SlotNo, Room)>,
    /// Slots that are not fully read, each with the requested end position.
    pending_reads: BTreeMap<SlotNo, Position>,
    /// Missed entries that have been read so far.
    missed: Vec<Arc<Entry>>,
    /// Position at which the client joined each room.
    join_positions: BTreeMap<Room, Position>,
    /// Copies of multi-room emits that the client has already received.
    received_copies: Vec<Arc<Entry>>,
    /// For each room, the position up to which the client has everything after the replay.
    replayed_up_to: BTreeMap<Room, Position>,
    /// Position from which each room resumed.
    resume_positions: BTreeMap<Room, (SlotNo, Position)>,
    /// The cursor from the client's offset.
    cursor_before: Cursor,
    /// The cursor after the missed entries.
    cursor_after: Cursor,
    rules: Rules,
}

/// The next step of a `Recovery`.
#[derive(Debug)]
pub(crate) enum RecoveryStep {
    /// Wait for more feeds or responses.
    Wait,
    /// Read this slot up to its feed's position.
    Read(SlotNo),
    /// Recovery succeeded. Send CONNECT with the same pid, then the missed entries, then the
    /// buffered live entries that are newer.
    Recovered {
        /// Missed entries, in log order within each slot.
        missed: Vec<Arc<Entry>>,
        /// Copies of multi-room emits that the client has after the replay. It must not be sent
        /// another copy of these emits.
        received_copies: Vec<Arc<Entry>>,
        /// The socket's cursor before the first missed entry. The cursor must continue from here,
        /// as an offset that omitted a slot would repeat that slot's events.
        cursor_before: Cursor,
        /// The socket's cursor after the last missed entry.
        cursor_after: Cursor,
        /// For each room, the position up to which live entries are duplicates: they are replayed,
        /// or the client already had them.
        replayed_up_to: BTreeMap<Room, Position>,
        /// New room positions for the record, expressed in the current epoch so that they stay
        /// verifiable.
        rooms: BTreeMap<Room, (SlotNo, Position)>,
    },
    /// The missed events cannot be determined. The client gets a new pid.
    Unrecoverable,
    /// The owner did not respond, or the feed is behind the client. The client should reconnect.
    RetryLater,
}

impl Recovery {
    /// Starts recovery from a record that was taken over. Returns `None` if the offset is
    /// unreadable.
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
        // Keep slots without rooms too, as the other side of a partition may know of rooms in them.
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
            // Sequence numbers increase along a branch, so the later position can be chosen without
            // the log.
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

    /// Returns the rooms that must be joined before reading.
    pub(crate) fn rooms_to_join(&self) -> Vec<(SlotNo, Room)> {
        self.pending_joins.iter().cloned().collect()
    }

    /// Records that a room's feed has started, and returns the next step.
    pub(crate) fn on_joined(&mut self, slot: SlotNo, room: &Room) -> RecoveryStep {
        self.pending_joins.remove(&(slot, room.clone()));
        if self.pending_joins.iter().any(|(other, _)| *other == slot) {
            return RecoveryStep::Wait;
        }
        RecoveryStep::Read(slot)
    }

    /// Builds the read request for a slot whose feeds are all running and have reached `up_to`.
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

    /// Handles the owner's response. If it is partial, the slot must be read again, up to the
    /// feed's position at that time.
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
                        // The read succeeded, so all of these positions are on this branch.
                        let seq = match self.join_positions.get(room) {
                            // Keep the join position, so that another recovery still finds the
                            // received copies.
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

    /// Records the copies that the client has received: those between its join and its resume
    /// position. The others are being replayed or predate the join.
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

    /// Removes missed copies of emits that the client gets through another room.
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

    /// Returns `Recovered` if all slots are read, and `Wait` otherwise.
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

    /// Recovers a client that joined a room at 80 and had reached 88, with the feed at the given
    /// position.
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
        // No simulation seed fails without this rule now that a join returns the owner's position,
        // so test it here.
        let without = Rules::without(Rule::NotAheadOfFeed);
        assert!(matches!(
            recover_with_feed_at(at(6, 86), without),
            RecoveryStep::Recovered { .. }
        ));
    }
}
