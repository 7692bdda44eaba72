//! Entries of a slot's log, and the clients' records that they make up.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{MAX_EPOCHS, NodeId, Position};

/// A slot's number.
pub type SlotNo = u8;
/// A room's name, with whatever else tells it apart: opaque here.
pub type Room = Bytes;
/// The secret name under which a connection's client may come back.
pub type Pid = Bytes;

/// After so many epochs of a slot records that name places in it are written again. Few in tests, so
/// that it happens.
pub(super) const RENEW_AFTER_EPOCHS: u64 = if cfg!(test) { 3 } else { MAX_EPOCHS as u64 / 4 };

/// The longest name of a room, with whatever else tells it apart: it is part of a key in the store.
pub const MAX_NAME_BYTES: usize = 2048;

/// The most that an event may have, its id included: it is a row in the store.
pub(crate) const MAX_EVENT_BYTES: usize = 8 << 20;

/// Ends the id of an emit to many rooms. Each room has a *copy*, with the same id, and whoever is in
/// several of the rooms is to have one of them. Other ids are ASCII, so none ends so by chance.
pub const MULTI_ROOM_SUFFIX: &str = "…";

/// First byte of the id of a gap. No emit's id has it, as those are UTF-8.
pub(super) const GAP_PREFIX: u8 = 0xff;

/// One entry of a slot's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its place, which nothing else ever has.
    pub position: Position,
    /// When the owner took it, unix milliseconds: for trimming by age.
    pub appended_at_ms: u64,
    /// What it says.
    pub body: EntryBody,
}

impl Entry {
    /// Whether it only keeps an id known.
    pub fn is_stub(&self) -> bool {
        matches!(&self.body, EntryBody::Event { payload: None, .. })
    }

    /// Whether it stands for events of its room that were lost, rather than for an event.
    pub(crate) fn is_gap(&self) -> bool {
        matches!(&self.body, EntryBody::Event { id, .. } if id.first() == Some(&GAP_PREFIX))
    }

    /// If it is a copy of an emit to many rooms: its room, and the emit's id. See [`MANY`].
    pub fn multi_room_copy(&self) -> Option<(&Room, &Bytes)> {
        match &self.body {
            EntryBody::Event { room, id, .. } if id.ends_with(MULTI_ROOM_SUFFIX.as_bytes()) => {
                Some((room, id))
            }
            _ => None,
        }
    }

    /// Whether it is an event of a room.
    pub fn is_in_room(&self, room: &Room) -> bool {
        matches!(&self.body, EntryBody::Event { room: of, .. } if of == room)
    }

    /// The bytes that it takes in a message.
    pub fn encoded_len(&self) -> usize {
        POSITION_BYTES + U64_BYTES + self.body.encoded_len()
    }
}

/// Bytes of a number, of a position, and of the length of a text.
const U64_BYTES: usize = 8;
const POSITION_BYTES: usize = 3 * U64_BYTES;
const LEN_PREFIX_BYTES: usize = 4;

/// What an entry says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EntryBody {
    /// An event of a room.
    Event {
        /// The room.
        room: Room,
        /// The emit's idempotency key.
        id: Bytes,
        /// The event; none once the entry has been trimmed and only keeps its id known.
        payload: Option<Bytes>,
    },
    /// A connection's record is this now, or is gone.
    Record {
        /// The connection.
        pid: Pid,
        /// Its record.
        record: Option<RecoveryRecord>,
    },
}

impl EntryBody {
    fn encoded_len(&self) -> usize {
        let flags = 2;
        flags
            + match self {
                Self::Event { room, id, payload } => {
                    let payload = payload.as_ref().map_or(0, |it| LEN_PREFIX_BYTES + it.len());
                    2 * LEN_PREFIX_BYTES + room.len() + id.len() + payload
                }
                Self::Record { pid, record } => {
                    LEN_PREFIX_BYTES
                        + pid.len()
                        + record.as_ref().map_or(0, RecoveryRecord::encoded_len)
                }
            }
    }
}

/// A connection of some boot of a node; unique.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RecordOwner {
    /// The node.
    pub node: NodeId,
    /// Which start of the node.
    pub boot: u64,
    /// The connection, in that boot.
    pub connection: u64,
}

/// What must be known of a connection to restore it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveryRecord {
    /// The connection that holds it now.
    pub record_owner: RecordOwner,
    /// Rises with each change that a home makes, and when another takes it over.
    pub version: u64,
    /// The recoverable rooms that it is in, and up to where each log was when it joined.
    pub rooms: BTreeMap<Room, (SlotNo, Position)>,
    /// An offset of an earlier pid, which says nothing about this connection.
    pub stale_offset: Option<Bytes>,
    /// Since when no connection holds it, unix milliseconds.
    pub released_at_ms: Option<u64>,
    /// User, session, other rooms: opaque here.
    pub data: Bytes,
}

impl RecoveryRecord {
    /// The bytes that it takes in a message.
    pub fn encoded_len(&self) -> usize {
        let rooms = self
            .rooms
            .keys()
            .map(|it| LEN_PREFIX_BYTES + it.len() + 1 + POSITION_BYTES);
        let stale = self
            .stale_offset
            .as_ref()
            .map_or(1, |it| 1 + LEN_PREFIX_BYTES + it.len());
        let gone = self.released_at_ms.map_or(1, |_| 1 + U64_BYTES);
        let record_owner = 3 * U64_BYTES;
        record_owner
            + U64_BYTES
            + LEN_PREFIX_BYTES
            + rooms.sum::<usize>()
            + stale
            + gone
            + LEN_PREFIX_BYTES
            + self.data.len()
    }

    /// Whether places in it are named by much later epochs than in an older one.
    pub(super) fn is_renewal_of(&self, older: &Self) -> bool {
        self.rooms.iter().any(|(room, (_, position))| {
            let was = older.rooms.get(room);
            let far = |was: u64| position.epoch.counter.abs_diff(was) >= RENEW_AFTER_EPOCHS;
            was.is_some_and(|(_, was)| far(was.epoch.counter))
        })
    }

    /// A home takes it over.
    pub(super) fn transfer_to(&mut self, record_owner: RecordOwner) -> RecordOwner {
        // It goes on from there: what an earlier home asked for may come again, and be late.
        self.version += 1;
        self.released_at_ms = None;
        std::mem::replace(&mut self.record_owner, record_owner)
    }
}

/// A record and the number of the entry that made it so.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredRecord {
    /// The record.
    pub record: RecoveryRecord,
    /// The entry's number.
    pub seq: u64,
}
