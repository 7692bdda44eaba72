//! Rule *checkpoint*: keeps old positions valid in the rooms that are still in use.
//!
//! A log forgets finished rooms by merging their watermarks into `complete_above_seq`. That alone
//! would also invalidate the position of a client that has been idle in a quiet room. So the owner
//! first lists the events that such rooms have below the new bound, which usually is none.
//!
//! The list is a fact about the branch, whichever node reads it. It is stored as a recovery record,
//! so it is replicated, transferred and discarded like one.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};

use super::super::ids::MAX_SEQ;
use super::super::rows::RecordRow;
use super::super::wire::WireField;
use super::super::{EntryBody, RecoveryRecord, Room, SlotNo};
use super::{SlotLog, WatermarkLimits};

/// Id of the record that holds the checkpoint. Clients' ids are longer.
pub(super) const CHECKPOINT_RECORD_ID: &[u8] = b"checkpoint";

/// Memory above which a checkpoint omits even rooms that have subscribers.
const MAX_CHECKPOINT_BYTES: u64 = 2 << 20;

/// Value of `needed_until_ms` for a room that has subscribers.
const SUBSCRIBED: u64 = MAX_SEQ;

/// The events of selected rooms up to a sequence number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Checkpoint {
    up_to_seq: u64,
    /// Sorted by name.
    rooms: Vec<CheckpointRoom>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct CheckpointRoom {
    name: Room,
    /// Time until which a former subscriber may recover, in Unix milliseconds.
    needed_until_ms: u64,
    after_seq: u64,
    /// All events that the room had after `after_seq`, up to [`Checkpoint::up_to_seq`].
    event_seqs: Vec<u64>,
}

/// The owner's input to a checkpoint.
pub(in super::super) struct CheckpointRequest {
    pub slot: SlotNo,
    pub limits: WatermarkLimits,
    pub wall_clock_ms: u64,
    pub recovery_window_ms: u64,
}

impl Checkpoint {
    pub(super) fn from_row(row: &RecordRow) -> Option<Self> {
        let (up_to_seq, rooms) =
            WireField::read_from(&mut row.decode()?.record.opaque_session_data)?;
        Some(Self { up_to_seq, rooms })
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        self.rooms.iter().map(CheckpointRoom::memory_bytes).sum()
    }

    fn into_entry(self) -> EntryBody {
        let mut data = BytesMut::new();
        (self.up_to_seq, self.rooms).write_to(&mut data);
        EntryBody::RecoveryRecordChange {
            private_session_id: Bytes::from_static(CHECKPOINT_RECORD_ID),
            record: Some(RecoveryRecord {
                opaque_session_data: data.freeze(),
                ..RecoveryRecord::default()
            }),
        }
    }
}

impl CheckpointRoom {
    fn memory_bytes(&self) -> u64 {
        (2 * size_of::<Self>() + self.name.len() + size_of_val(&self.event_seqs[..])) as u64
    }
}

impl WireField for CheckpointRoom {
    fn write_to(&self, out: &mut BytesMut) {
        self.name.write_to(out);
        (self.needed_until_ms, self.after_seq).write_to(out);
        self.event_seqs.write_to(out);
    }

    fn read_from(input: &mut Bytes) -> Option<Self> {
        let (name, (needed_until_ms, after_seq), event_seqs) = WireField::read_from(input)?;
        Some(Self {
            name,
            needed_until_ms,
            after_seq,
            event_seqs,
        })
    }
}

impl SlotLog {
    /// Returns the sequence number above which the checkpoint proves that this log has all of a
    /// room's events, up to where the log is complete anyway.
    pub(super) fn checkpointed_above_seq(&self, room: &Room) -> Option<u64> {
        let Checkpoint { up_to_seq, rooms } = &self.recovery_records.checkpoint;
        if *up_to_seq < self.complete_above_seq {
            return None;
        }
        let listed = &rooms[rooms.binary_search_by(|it| it.name.cmp(room)).ok()?];
        let last_gone = listed
            .event_seqs
            .iter()
            .rfind(|seq| !self.has_payload(**seq));
        Some(*last_gone.unwrap_or(&listed.after_seq))
    }

    /// Returns the entry with a new checkpoint, if a merge of watermarks may soon pass the current
    /// one. That is early enough for the follower, which merges by itself.
    pub(in super::super) fn checkpoint_if_due<'a>(
        &self,
        request: &CheckpointRequest,
        subscribed_rooms: impl Iterator<Item = &'a Room>,
    ) -> Option<EntryBody> {
        let watermarks = &self.trim_watermarks;
        let excess_up_to = watermarks.excess_up_to(request.limits);
        if excess_up_to == 0
            && !(self.has_new_watermarks && watermarks.is_half_full(request.limits))
        {
            return None;
        }
        let due_seq = watermarks
            .nth_lowest(watermarks.len() / 3)
            .max(excess_up_to)
            .max(self.complete_above_seq);
        if due_seq <= self.recovery_records.checkpoint.up_to_seq {
            return None;
        }
        let up_to_seq = due_seq.max(watermarks.nth_lowest(watermarks.len() * 3 / 4));
        let mut wanted = self.unsubscribed_rooms_in_use(request, up_to_seq);
        wanted.extend(subscribed_rooms.map(|room| (room.clone(), SUBSCRIBED)));
        let mut wanted = Vec::from_iter(wanted);
        wanted.sort_by_key(|(_, needed_until_ms)| Reverse(*needed_until_ms));

        let (mut rooms, mut total_bytes, mut unsubscribed_bytes) = (Vec::new(), 0, 0);
        for (name, needed_until_ms) in wanted {
            let after_seq = self.room_complete_above_seq(&name);
            let event_seqs = self
                .entries
                .rooms
                .seqs(&name, after_seq, up_to_seq)
                .collect();
            let room = CheckpointRoom {
                name,
                needed_until_ms,
                after_seq,
                event_seqs,
            };
            total_bytes += room.memory_bytes();
            if needed_until_ms < SUBSCRIBED {
                unsubscribed_bytes += room.memory_bytes();
            }
            if total_bytes > MAX_CHECKPOINT_BYTES || unsubscribed_bytes > request.limits.max_bytes {
                break;
            }
            rooms.push(room);
        }
        rooms.sort_by(|one, other| one.name.cmp(&other.name));
        Some(Checkpoint { up_to_seq, rooms }.into_entry())
    }

    /// Returns the rooms that may be read although they have no subscriber, each with the time until
    /// which it is needed: those with old events, in this slot's records, or recently subscribed.
    fn unsubscribed_rooms_in_use(
        &self,
        request: &CheckpointRequest,
        up_to_seq: u64,
    ) -> BTreeMap<Room, u64> {
        let now_ms = request.wall_clock_ms;
        let window_end_ms = now_ms.saturating_add(request.recovery_window_ms);
        let with_events = self
            .entries
            .rooms
            .largest_first()
            .filter(|(_, seq)| *seq <= up_to_seq)
            .filter_map(|(_, seq)| Some((self.room_of_event(seq)?, 0)));
        let in_records = self
            .recovery_records
            .iter()
            .flat_map(|(_, stored)| stored.record.room_positions)
            .filter_map(|(room, (slot, _))| (slot == request.slot).then_some((room, now_ms)));
        let recent = self
            .recovery_records
            .checkpoint
            .rooms
            .iter()
            .filter(|room| room.needed_until_ms > now_ms)
            .map(|room| (room.name.clone(), room.needed_until_ms.min(window_end_ms)));
        with_events.chain(in_records).chain(recent).collect()
    }
}
