//! Log entries, and the recovery records that some of them carry.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{MAX_CHAIN_EPOCHS, NodeId, Position};

/// A slot's number.
pub type SlotNo = u8;
/// Opaque key of a room: its name and anything else that distinguishes it, such as its namespace.
pub type Room = Bytes;
/// Socket.IO's private session id: the secret with which a client recovers its connection state.
pub type PrivateSessionId = Bytes;

/// Number of epochs of a slot after which records with positions in it are rewritten. Low in tests,
/// so that renewal occurs there.
pub(super) const RECORD_RENEWAL_INTERVAL_EPOCHS: u64 = if cfg!(test) {
    3
} else {
    MAX_CHAIN_EPOCHS as u64 / 4
};

/// Amount by which a takeover raises a record's version. It exceeds the number of changes that the
/// previous owner can have in flight, so none of them counts as newer than the takeover.
const TAKEOVER_VERSION_STEP: u64 = 1 << 16;

/// Maximum length of a room's key, which becomes part of a key in the store.
pub const MAX_ROOM_KEY_BYTES: usize = 2048;

/// Maximum size of an event including its id. An event is stored as one row.
pub(crate) const MAX_EVENT_BYTES: usize = 8 << 20;

/// Suffix of the id of an emit to several rooms. Each room gets a *copy* with the same id, and a
/// client in several of the rooms must receive only one. Other ids are ASCII, so none ends with
/// this by accident.
pub const MULTI_ROOM_ID_SUFFIX: &str = "…";

/// Prefix of the id of an emit whose sender cannot retry. The accepting node retries it instead, and
/// replicas keep the id for that long (rule *retry*). Users do not see the prefix.
pub const RETRIED_ID_PREFIX: &str = "↻";

/// First byte of a gap's id. Emit ids are UTF-8 and never contain it.
pub(super) const GAP_MARKER_ID_PREFIX: u8 = 0xff;

/// Returns an emit's id without its [`RETRIED_ID_PREFIX`].
pub fn visible_emit_id(id: &[u8]) -> &[u8] {
    id.strip_prefix(RETRIED_ID_PREFIX.as_bytes()).unwrap_or(id)
}

/// Returns the other id that an emit to several rooms can have in a room. It ends with a copy's suffix,
/// or with a space and the room's name if no other room is recoverable, which can change before a retry.
/// The name follows the first NUL in the room's key.
pub(super) fn other_form_of_emit_id(room: &[u8], id: &[u8]) -> Option<Vec<u8>> {
    let (name, suffix) = (
        room.splitn(2, |it| *it == 0).last()?,
        MULTI_ROOM_ID_SUFFIX.as_bytes(),
    );
    Some(match id.strip_suffix(suffix) {
        Some(id) => [id, b" ", name].concat(),
        None => [id.strip_suffix(name)?.strip_suffix(b" ")?, suffix].concat(),
    })
}

/// One entry of a slot's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Unique position of the entry.
    pub position: Position,
    /// Time at which the owner appended the entry, in Unix milliseconds. Used for trimming by age.
    pub appended_at_ms: u64,
    /// The event or record change.
    pub body: EntryBody,
}

impl Entry {
    /// Returns whether this is a trimmed event that remains only to deduplicate its id.
    pub fn is_payload_trimmed(&self) -> bool {
        matches!(&self.body, EntryBody::Event { payload: None, .. })
    }

    /// Returns whether this is a gap: a marker for events of its room that were lost.
    pub(crate) fn is_gap_marker(&self) -> bool {
        matches!(&self.body, EntryBody::Event { emit_id, .. } if emit_id.first() == Some(&GAP_MARKER_ID_PREFIX))
    }

    /// Returns the room and the emit's id if this is a copy of a multi-room emit. See
    /// [`MULTI_ROOM_ID_SUFFIX`].
    pub fn as_multi_room_event(&self) -> Option<(&Room, &Bytes)> {
        match &self.body {
            EntryBody::Event { room, emit_id, .. }
                if emit_id.ends_with(MULTI_ROOM_ID_SUFFIX.as_bytes()) =>
            {
                Some((room, emit_id))
            }
            _ => None,
        }
    }

    /// Returns the entry's size on the wire.
    pub fn encoded_len(&self) -> usize {
        POSITION_BYTES + U64_BYTES + self.body.encoded_len()
    }
}

/// Encoded sizes of a number, a position and a length prefix.
const U64_BYTES: usize = 8;
const POSITION_BYTES: usize = 3 * U64_BYTES;
const LEN_PREFIX_BYTES: usize = 4;

/// The content of a log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EntryBody {
    /// An event emitted to a room.
    Event {
        /// Room that the event was emitted to.
        room: Room,
        /// The emit's idempotency key.
        emit_id: Bytes,
        /// The encoded event, or `None` once the entry is trimmed to a stub.
        payload: Option<Bytes>,
    },
    /// A write or deletion of a connection's recovery record.
    RecoveryRecordChange {
        /// Private session id of the record.
        private_session_id: PrivateSessionId,
        /// The new record, or `None` if it is deleted.
        record: Option<RecoveryRecord>,
    },
}

impl EntryBody {
    fn encoded_len(&self) -> usize {
        let flags = 2;
        flags
            + match self {
                Self::Event {
                    room,
                    emit_id,
                    payload,
                } => {
                    let payload = payload.as_ref().map_or(0, |it| LEN_PREFIX_BYTES + it.len());
                    2 * LEN_PREFIX_BYTES + room.len() + emit_id.len() + payload
                }
                Self::RecoveryRecordChange {
                    private_session_id,
                    record,
                } => {
                    LEN_PREFIX_BYTES
                        + private_session_id.len()
                        + record.as_ref().map_or(0, RecoveryRecord::encoded_len)
                }
            }
    }
}

/// Uniquely identifies the connection that owns a recovery record. Only that connection may change
/// the record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RecoveryRecordOwner {
    /// Node that holds the connection.
    pub node: NodeId,
    /// Boot of that node.
    pub boot_number: u64,
    /// Number of the connection within that boot.
    pub connection_id: u64,
}

/// The state needed to restore a client's connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveryRecord {
    /// Connection that currently owns the record.
    pub owning_connection: RecoveryRecordOwner,
    /// Increases with each change and each takeover.
    pub version: u64,
    /// The client's recoverable rooms, each with its slot and the position after which the client
    /// is owed events.
    pub room_positions: BTreeMap<Room, (SlotNo, Position)>,
    /// An offset that was issued under an earlier private session id of this client. It is ignored
    /// if the client presents it.
    pub previous_session_offset: Option<Bytes>,
    /// Time at which the client disconnected, in Unix milliseconds. `None` while it is connected.
    pub disconnected_at_ms: Option<u64>,
    /// Opaque data of the daemon: user, session and other rooms.
    pub opaque_session_data: Bytes,
}

impl RecoveryRecord {
    /// Returns the record's size on the wire.
    pub fn encoded_len(&self) -> usize {
        let rooms = self
            .room_positions
            .keys()
            .map(|it| LEN_PREFIX_BYTES + it.len() + 1 + POSITION_BYTES);
        let stale = self
            .previous_session_offset
            .as_ref()
            .map_or(1, |it| 1 + LEN_PREFIX_BYTES + it.len());
        let gone = self.disconnected_at_ms.map_or(1, |_| 1 + U64_BYTES);
        let record_owner = 3 * U64_BYTES;
        record_owner
            + U64_BYTES
            + LEN_PREFIX_BYTES
            + rooms.sum::<usize>()
            + stale
            + gone
            + LEN_PREFIX_BYTES
            + self.opaque_session_data.len()
    }

    /// Returns whether this record renews the positions in `older`: some room's position is at
    /// least `RECORD_RENEWAL_INTERVAL_EPOCHS` epochs away from its position there.
    pub(super) fn is_renewal_of(&self, older: &Self) -> bool {
        self.room_positions.iter().any(|(room, (_, position))| {
            let was = older.room_positions.get(room);
            let far =
                |was: u64| position.epoch.counter.abs_diff(was) >= RECORD_RENEWAL_INTERVAL_EPOCHS;
            was.is_some_and(|(_, was)| far(was.epoch.counter))
        })
    }

    /// Returns whether a takeover happened that the writer of `version` does not know of. The writer
    /// may be ahead of its last stored write by up to half a step.
    pub(super) fn was_taken_over_since(&self, version: u64) -> bool {
        self.version.saturating_sub(version) >= TAKEOVER_VERSION_STEP / 2
    }

    /// Transfers the record to another connection and returns the previous owner.
    pub(super) fn transfer_to(&mut self, record_owner: RecoveryRecordOwner) -> RecoveryRecordOwner {
        self.version += TAKEOVER_VERSION_STEP;
        self.disconnected_at_ms = None;
        std::mem::replace(&mut self.owning_connection, record_owner)
    }
}

/// A recovery record with the sequence number of its last write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredRecoveryRecord {
    /// Current content of the record.
    pub record: RecoveryRecord,
    /// Sequence number of the entry that wrote it.
    pub last_write_seq: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_of_an_id_lead_to_each_other() {
        let other = |id: &str| other_form_of_emit_id(b"/\0chat:a", id.as_bytes());
        assert_eq!(other("x…"), Some("x chat:a".into()));
        assert_eq!(other("x chat:a"), Some("x…".into()));
        assert_eq!(other("x").or(other("x chat:b")).or(other("x-chat:a")), None);
    }
}
