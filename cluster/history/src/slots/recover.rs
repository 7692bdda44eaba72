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

use super::rules::{EnabledRules, Rule};
use super::{Entry, EntryBody, Position, RecoveryRecord, Room, SlotNo, SlotRequest, SlotResponse};

/// For each slot, the position up to which all entries have been queued on a socket.
pub type DeliveryCursor = BTreeMap<SlotNo, Position>;

/// The offset that a reconnecting client presented.
#[derive(Clone, Copy, Debug)]
pub enum ReconnectOffset<'a> {
    /// The client sent no offset.
    Absent,
    /// An offset and its decoded cursor.
    Valid(&'a Bytes, &'a DeliveryCursor),
    /// A string that is not a valid offset.
    Unreadable(&'a Bytes),
}

/// State machine for the recovery of one client.
#[derive(Debug)]
pub(crate) struct ClientRecovery {
    /// For each slot and room, the position after which to read.
    read_start_positions: BTreeMap<SlotNo, BTreeMap<Room, Position>>,
    /// For each slot, all positions that the client was given. They must be on one branch, since
    /// positions on different branches cannot be compared.
    positions_to_verify: BTreeMap<SlotNo, BTreeSet<Position>>,
    /// Rooms whose feed has not started yet.
    pending_joins: BTreeSet<(SlotNo, Room)>,
    /// Slots that are not fully read, each with the requested end position.
    pending_reads: BTreeMap<SlotNo, Position>,
    /// Missed entries that have been read so far.
    missed_entries: Vec<Arc<Entry>>,
    /// Position at which the client joined each room.
    join_positions: BTreeMap<Room, Position>,
    /// Copies of multi-room emits that the client has already received.
    received_multi_room_events: Vec<Arc<Entry>>,
    /// The rooms of `missed_entries`.
    rooms_with_missed_entries: BTreeSet<Room>,
    /// The rooms of `received_multi_room_events`.
    rooms_with_received_copies: BTreeSet<Room>,
    /// Whether the client wants every copy of a multi-room emit.
    pub(crate) keeps_copies: bool,
    /// For each room, the position up to which the client has everything after the replay.
    replayed_up_to: BTreeMap<Room, Position>,
    /// Position from which each room resumed.
    resume_positions: BTreeMap<Room, (SlotNo, Position)>,
    /// The cursor from the client's offset.
    cursor_before_replay: DeliveryCursor,
    /// The cursor after the missed entries.
    cursor_after_replay: DeliveryCursor,
    enabled_rules: EnabledRules,
}

/// The next step of a `ClientRecovery`.
#[derive(Debug)]
pub(crate) enum RecoveryStep {
    /// Wait for more feeds or responses.
    Wait,
    /// Read this slot up to its feed's position.
    ReadMissedEntries(SlotNo),
    /// Recovery succeeded. Send CONNECT with the same pid, then the missed entries, then the
    /// buffered live entries that are newer.
    Recovered {
        /// Missed entries, in log order within each slot.
        missed_entries: Vec<Arc<Entry>>,
        /// Copies of multi-room emits that the client has after the replay. It must not be sent
        /// another copy of these emits.
        received_multi_room_events: Vec<Arc<Entry>>,
        /// The socket's cursor before the first missed entry. The cursor must continue from here,
        /// as an offset that omitted a slot would repeat that slot's events.
        cursor_before_replay: DeliveryCursor,
        /// The socket's cursor after the last missed entry.
        cursor_after_replay: DeliveryCursor,
        /// For each room, the position up to which live entries are duplicates: they are replayed,
        /// or the client already had them.
        replayed_up_to: BTreeMap<Room, Position>,
        /// New room positions for the record, expressed in the current epoch so that they stay
        /// verifiable.
        room_positions: BTreeMap<Room, (SlotNo, Position)>,
    },
    /// The missed events cannot be determined. The client gets a new pid.
    Unrecoverable,
    /// The owner did not respond, or the feed is behind the client. The client should reconnect.
    RetryLater,
}

impl ClientRecovery {
    /// Starts recovery from a record that was taken over. Returns `None` if the offset is
    /// unreadable.
    pub(crate) fn from_recovery_record(
        record: &RecoveryRecord,
        presented: ReconnectOffset<'_>,
        enabled_rules: EnabledRules,
    ) -> Option<Self> {
        let stale = record
            .previous_session_offset
            .as_ref()
            .filter(|_| enabled_rules.is_enabled(Rule::IgnoreStaleOffset));
        let cursor = match presented {
            ReconnectOffset::Valid(text, cursor) if stale != Some(text) => Some(cursor),
            ReconnectOffset::Unreadable(text) if stale != Some(text) => return None,
            _ => None,
        };
        let mut rooms = BTreeMap::<_, BTreeMap<_, _>>::new();
        // Keep slots without rooms too, as the other side of a partition may know of rooms in them.
        let mut before = cursor.cloned().unwrap_or_default();
        if !enabled_rules.is_enabled(Rule::ResumeFromClientOffset) {
            before.clear();
        }
        let mut positions_to_verify = BTreeMap::<_, BTreeSet<_>>::new();
        for (room, (slot, start)) in &record.room_positions {
            let sent = cursor.and_then(|cursor| cursor.get(slot));
            let required_positions = positions_to_verify.entry(*slot).or_default();
            required_positions.insert(*start);
            required_positions.extend(sent.copied());
            // Sequence numbers increase along a branch, so the later position can be chosen without
            // the log.
            let position = match sent {
                Some(sent) if enabled_rules.is_enabled(Rule::ReadFromLaterOfJoinAndCursor) => {
                    *sent.max(start)
                }
                Some(sent) => *sent,
                None => *start,
            };
            rooms
                .entry(*slot)
                .or_default()
                .insert(room.clone(), position);
        }
        if !enabled_rules.is_enabled(Rule::JoinAndCursorMustBeInOwnerLog) {
            positions_to_verify.clear();
        }
        let all = rooms.iter();
        let resume_positions = all.clone().flat_map(|(slot, of)| {
            let positions = of.iter();
            positions.map(|(room, after)| (room.clone(), (*slot, *after)))
        });
        let resume_positions = resume_positions.collect();
        let join_positions = record.room_positions.iter();
        let join_positions = join_positions.map(|(room, (_, start))| (room.clone(), *start));
        let pending_joins = all.flat_map(|(slot, of)| of.keys().map(|room| (*slot, room.clone())));
        Some(Self {
            pending_joins: pending_joins.collect(),
            positions_to_verify,
            pending_reads: rooms
                .keys()
                .map(|slot| (*slot, Position::default()))
                .collect(),
            read_start_positions: rooms,
            missed_entries: Vec::new(),
            join_positions: join_positions.collect(),
            received_multi_room_events: Vec::new(),
            rooms_with_missed_entries: BTreeSet::new(),
            rooms_with_received_copies: BTreeSet::new(),
            keeps_copies: false,
            replayed_up_to: BTreeMap::new(),
            resume_positions,
            cursor_after_replay: before.clone(),
            cursor_before_replay: before,
            enabled_rules,
        })
    }

    /// Returns the rooms that must be joined before reading.
    pub(crate) fn rooms_to_join(&self) -> Vec<(SlotNo, Room)> {
        self.pending_joins.iter().cloned().collect()
    }

    /// Records that a room's feed has started, and returns the next step.
    pub(crate) fn on_room_joined(&mut self, slot: SlotNo, room: &Room) -> RecoveryStep {
        self.pending_joins.remove(&(slot, room.clone()));
        let next = self.pending_joins.range((slot, Room::new())..).next();
        if next.is_some_and(|(other, _)| *other == slot) {
            return RecoveryStep::Wait;
        }
        RecoveryStep::ReadMissedEntries(slot)
    }

    /// Builds the read request for a slot whose feeds are all running and have reached `up_to`.
    pub(crate) fn build_read_request(&mut self, slot: SlotNo, up_to: Position) -> SlotRequest {
        self.pending_reads.insert(slot, up_to);
        let rooms = self.read_start_positions.get(&slot).into_iter().flatten();
        let mut required_positions: Vec<_> = self
            .positions_to_verify
            .get(&slot)
            .into_iter()
            .flatten()
            .rev()
            .copied()
            .collect();
        if self.keeps_copies {
            // An epoch's highest position implies the others, and this client needs no earlier copies.
            required_positions.dedup_by_key(|it| it.epoch);
        }
        SlotRequest::ReadMissedEntries {
            room_start_positions: rooms.map(|(room, after)| (room.clone(), *after)).collect(),
            required_positions,
            up_to: Some(up_to),
        }
    }

    /// Handles the owner's response. If it is partial, the slot must be read again.
    pub(crate) fn on_read_response(
        &mut self,
        slot: SlotNo,
        response: SlotResponse,
    ) -> RecoveryStep {
        match response {
            SlotResponse::Entries {
                entries,
                read_up_to,
            } => {
                let (received_copies, missed): (Vec<_>, Vec<_>) = entries
                    .into_iter()
                    .partition(|entry| entry.is_payload_trimmed());
                self.track_received_multi_room_events(received_copies);
                self.rooms_with_missed_entries.extend(rooms_of(&missed));
                self.missed_entries.extend(missed);
                if self
                    .pending_reads
                    .get(&slot)
                    .is_some_and(|requested| read_up_to < *requested)
                {
                    let rooms = self.read_start_positions.get_mut(&slot);
                    for after in rooms.into_iter().flat_map(BTreeMap::values_mut) {
                        *after = read_up_to.max(*after);
                    }
                    return RecoveryStep::ReadMissedEntries(slot);
                }
                let required_positions =
                    self.positions_to_verify.get(&slot).and_then(BTreeSet::last);
                let is_ahead = required_positions
                    .is_some_and(|required_positions| required_positions.seq > read_up_to.seq);
                if is_ahead && self.enabled_rules.is_enabled(Rule::RetryClientAheadOfFeed) {
                    return RecoveryStep::RetryLater;
                }
                for room in self
                    .read_start_positions
                    .get(&slot)
                    .into_iter()
                    .flat_map(BTreeMap::keys)
                {
                    self.replayed_up_to.insert(room.clone(), read_up_to);
                    let missed = self.rooms_with_missed_entries.contains(room);
                    let received_copies = self.rooms_with_received_copies.contains(room);
                    if let Some((_, position)) = self.resume_positions.get_mut(room) {
                        // The read succeeded, so all of these positions are on this branch.
                        let seq = match self.join_positions.get(room) {
                            // Keep the join position, so that another recovery still finds the
                            // received copies.
                            Some(start) if received_copies => start.seq,
                            _ if missed => position.seq,
                            _ => read_up_to.seq,
                        };
                        *position = Position { seq, ..read_up_to };
                    }
                }
                self.cursor_after_replay.insert(slot, read_up_to);
                self.pending_reads.remove(&slot);
                self.try_finish()
            }
            SlotResponse::InvalidRequest => RecoveryStep::Unrecoverable,
            _ => RecoveryStep::RetryLater,
        }
    }

    /// Records the copies that the client has received: those between its join and its resume
    /// position. The others are being replayed or predate the join.
    fn track_received_multi_room_events(&mut self, mut copies: Vec<Arc<Entry>>) {
        copies.retain(|entry| {
            let seq = entry.position.seq;
            let room = entry.as_multi_room_event().map(|(room, _)| room);
            let start = room.and_then(|room| self.join_positions.get(room));
            let up_to = room.and_then(|room| self.resume_positions.get(room));
            start.is_some_and(|start| start.seq < seq)
                && up_to.is_some_and(|(_, up_to)| seq <= up_to.seq)
        });
        self.rooms_with_received_copies.extend(rooms_of(&copies));
        self.received_multi_room_events.extend(copies);
    }

    /// Merges the slots' entries by timestamp. Order within a slot is preserved, even if a change of
    /// owner made its clock go back.
    fn sort_missed_entries(&mut self) {
        let mut latest_by_slot = BTreeMap::new();
        let mut timed = Vec::with_capacity(self.missed_entries.len());
        for entry in self.missed_entries.drain(..) {
            let slot = match &entry.body {
                EntryBody::Event { room, .. } => self.resume_positions.get(room).map(|it| it.0),
                EntryBody::RecoveryRecordChange { .. } => None,
            };
            let latest_ms = latest_by_slot.entry(slot).or_insert(0);
            *latest_ms = entry.appended_at_ms.max(*latest_ms);
            timed.push(((*latest_ms, slot), entry));
        }
        // The slot breaks ties, so that the order of the responses does not matter.
        timed.sort_by_key(|(key, _)| *key);
        self.missed_entries
            .extend(timed.into_iter().map(|(_, entry)| entry));
    }

    /// Removes missed copies of emits that the client gets through another room.
    fn dedup_multi_room_events(&mut self) {
        let id = |entry: &Arc<Entry>| entry.as_multi_room_event().map(|(_, id)| id.clone());
        let mut ids: BTreeSet<Bytes> = self
            .received_multi_room_events
            .iter()
            .filter_map(id)
            .collect();
        let is_first = |entry: &Arc<Entry>| id(entry).is_none_or(|id| ids.insert(id));
        self.missed_entries.retain(is_first);
        let copies = self
            .missed_entries
            .iter()
            .filter(|entry| entry.as_multi_room_event().is_some());
        self.received_multi_room_events.extend(copies.cloned());
    }

    /// Returns `Recovered` if all slots are read, and `Wait` otherwise.
    pub(crate) fn try_finish(&mut self) -> RecoveryStep {
        if !self.pending_reads.is_empty() {
            return RecoveryStep::Wait;
        }
        // Sorted first, so that no cursor passes a dropped copy before the client has the emit.
        self.sort_missed_entries();
        if !self.keeps_copies {
            self.dedup_multi_room_events();
        }
        RecoveryStep::Recovered {
            missed_entries: std::mem::take(&mut self.missed_entries),
            received_multi_room_events: std::mem::take(&mut self.received_multi_room_events),
            cursor_before_replay: std::mem::take(&mut self.cursor_before_replay),
            cursor_after_replay: std::mem::take(&mut self.cursor_after_replay),
            replayed_up_to: std::mem::take(&mut self.replayed_up_to),
            room_positions: std::mem::take(&mut self.resume_positions),
        }
    }
}

fn rooms_of(entries: &[Arc<Entry>]) -> impl Iterator<Item = Room> {
    entries.iter().filter_map(|entry| match &entry.body {
        EntryBody::Event { room, .. } => Some(room.clone()),
        EntryBody::RecoveryRecordChange { .. } => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slots::EpochId;

    fn position_at(counter: u64, seq: u64) -> Position {
        let epoch = EpochId {
            counter,
            random_tiebreaker: 7,
        };
        Position { epoch, seq }
    }

    /// Recovers a client that joined a room at 80 and had reached 88, with the feed at the given
    /// position.
    fn recover_at_feed_position(feed: Position, rules: EnabledRules) -> RecoveryStep {
        let room = Bytes::from_static(b"trades:u1");
        let record = RecoveryRecord {
            room_positions: BTreeMap::from([(room.clone(), (3, position_at(6, 80)))]),
            ..RecoveryRecord::default()
        };
        let cursor = DeliveryCursor::from([(3, position_at(7, 88))]);
        let text = Bytes::from_static(b"offset");
        let presented = ReconnectOffset::Valid(&text, &cursor);
        let mut recovery = ClientRecovery::from_recovery_record(&record, presented, rules).unwrap();
        assert!(matches!(
            recovery.on_room_joined(3, &room),
            RecoveryStep::ReadMissedEntries(3)
        ));
        recovery.build_read_request(3, feed);
        let (entries, read_up_to) = (Vec::new(), feed);
        recovery.on_read_response(
            3,
            SlotResponse::Entries {
                entries,
                read_up_to,
            },
        )
    }

    #[test]
    fn client_ahead_of_feed_must_retry() {
        let all = EnabledRules::default();
        assert!(matches!(
            recover_at_feed_position(position_at(6, 86), all),
            RecoveryStep::RetryLater
        ));
        for feed in [position_at(7, 88), position_at(8, 88), position_at(8, 95)] {
            assert!(
                matches!(
                    recover_at_feed_position(feed, all),
                    RecoveryStep::Recovered { .. }
                ),
                "{feed:?}"
            );
        }
        // No simulation seed fails without this rule now that a join returns the owner's position,
        // so test it here.
        let without = EnabledRules::all_except(Rule::RetryClientAheadOfFeed);
        assert!(matches!(
            recover_at_feed_position(position_at(6, 86), without),
            RecoveryStep::Recovered { .. }
        ));
    }

    /// Returns the slot and the id of each replayed entry, given the id and time of each slot's entries.
    fn replay(slots: [&[(&'static str, u64)]; 2]) -> Vec<String> {
        let room = |slot: SlotNo| Room::from(slot.to_string());
        let at = |seq| Position {
            seq,
            ..Position::default()
        };
        let record = RecoveryRecord {
            room_positions: [0, 1].map(|slot| (room(slot), (slot, at(0)))).into(),
            ..RecoveryRecord::default()
        };
        let mut recovery = ClientRecovery::from_recovery_record(
            &record,
            ReconnectOffset::Absent,
            EnabledRules::default(),
        )
        .unwrap();
        let mut step = RecoveryStep::Wait;
        for (slot, events) in (0..).zip(slots) {
            let entries = (1..).zip(events).map(|(seq, &(id, appended_at_ms))| {
                Arc::new(Entry {
                    position: at(seq),
                    appended_at_ms,
                    body: EntryBody::Event {
                        room: room(slot),
                        emit_id: id.into(),
                        payload: Some(format!("{slot}{id}").into()),
                    },
                })
            });
            step = recovery.on_read_response(
                slot,
                SlotResponse::Entries {
                    entries: entries.collect(),
                    read_up_to: at(9),
                },
            );
        }
        let RecoveryStep::Recovered { missed_entries, .. } = step else {
            panic!("{step:?}")
        };
        missed_entries
            .iter()
            .map(|entry| match &entry.body {
                EntryBody::Event {
                    payload: Some(text),
                    ..
                } => String::from_utf8_lossy(text).into(),
                other => panic!("{other:?}"),
            })
            .collect()
    }

    #[test]
    fn slots_are_merged_by_timestamp() {
        assert_eq!(
            replay([&[("a", 10), ("b", 5), ("c", 30)], &[("d", 8), ("e", 20)]]),
            ["1d", "0a", "0b", "1e", "0c"]
        );
    }

    #[test]
    fn the_copy_that_is_replayed_first_is_kept() {
        assert_eq!(
            replay([&[("a…", 30)], &[("a…", 10), ("b", 20)]]),
            ["1a…", "1b"]
        );
    }
}
