//! What a shard keeps for a socket in recoverable rooms, and what the control plane does for it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use tidings_history::{
    PendingSubscription, RecordCommit, RoomSubscription,
    slots::{RecordOwner, RecoveryRecord, Room},
};

use bytes::Bytes;
use tokio::sync::oneshot;

use super::copies::ReceivedEmits;
use crate::{
    cursor::{
        Cursor,
        slot::{Offset, Position, SlotNo, slot_of_tag},
    },
    event::Event,
    handler::Admission,
    protocol::{frame::Frame, reason::Reason},
};

/// How a socket that may come in starts.
#[derive(Debug)]
pub(crate) enum SocketStart {
    /// Without recovery: its namespace has none, or the client wants none.
    NoRecovery,
    /// With a new record.
    Fresh {
        /// The name under which the client may come back.
        pid: Arc<str>,
        /// The connection, as the record names it.
        owner: RecordOwner,
        /// The offset it presented, which belongs to an earlier name.
        stale_offset: Option<String>,
    },
    /// From a record that this connection has taken over.
    Returning(Box<ReturningClient>),
}

/// A client that came back, and the record that this connection has taken over.
#[derive(Debug)]
pub(crate) struct ReturningClient {
    pub(crate) pid: Arc<str>,
    /// The socket's public id and its rooms.
    pub(crate) sid: String,
    pub(crate) rooms: Vec<String>,
    /// The record as it is kept now, and where that is written.
    pub(crate) record: RecoveryRecord,
    pub(crate) takeover: RecordCommit,
    /// The offset that the client presented.
    pub(crate) offset: Option<String>,
    /// As whom it may come in, should its record prove nothing.
    pub(crate) admission: Admission,
}

/// A recoverable room of a socket: nothing is owed of what is up to `at`, all after is fed.
#[derive(Debug)]
pub(crate) struct RoomFeed {
    pub(crate) start_position: Position,
    pub(crate) listening: RoomSubscription,
}

impl RoomFeed {
    /// What a record says of it.
    pub(crate) fn record_entry(&self) -> (Room, (SlotNo, Position)) {
        let room = self.listening.room().clone();
        (room, (self.listening.slot(), self.start_position))
    }
}

/// A record that is about to be written.
#[derive(Clone, Debug)]
pub(crate) struct RecordDraft {
    pub(crate) record: OwnedRecord,
    /// Its rooms that are fed already, with where they start.
    pub(crate) rooms: BTreeMap<Room, (SlotNo, Position)>,
    pub(crate) data: Vec<u8>,
}

/// A record that a connection holds no more.
#[derive(Debug)]
pub(crate) struct RecordRelease {
    pub(crate) pid: Arc<str>,
    /// The record's slot, and the connection that held it.
    pub(crate) owner: (SlotNo, RecordOwner),
    /// Whether the client may come back.
    pub(crate) recoverable: bool,
}

/// What the control plane did for a socket.
#[derive(Debug)]
pub(crate) enum WriteOutcome {
    /// These rooms are listened to, and the record, if there is one, is kept.
    Committed {
        /// The rooms that had no start.
        feeds: Vec<(String, RoomFeed)>,
        /// Where the record was written.
        written: Option<RecordCommit>,
    },
    /// The rooms are listened to, the record is not kept. A client that was given a `pid` must come
    /// again; a new one can go on without recovery.
    NotCommitted {
        /// The rooms that had no start.
        feeds: Vec<(String, RoomFeed)>,
    },
    /// The record is another connection's now, or was lost with a branch that does not go on.
    Lost,
    /// Neither: the transport closes and the client tries again.
    Failed(Reason),
}

/// What the history has for a client that came back.
#[derive(Debug)]
pub(crate) enum ReadOutcome {
    /// It gets what it missed.
    Recovered(Box<Replay>),
    /// It cannot be proved what it missed: it comes in as a new one.
    Unrecoverable(Box<(Admission, SocketStart)>),
    /// Neither: the transport closes and the client tries again.
    Failed(Reason),
}

/// What a client that came back gets, and goes on from.
#[derive(Debug)]
pub(crate) struct Replay {
    /// What the cursor says before the first of the entries.
    pub(crate) cursor_before: Cursor,
    /// Missed events in order.
    pub(crate) entries: Vec<MissedEvent>,
    /// What the cursor says after the last.
    pub(crate) cursor_after: Cursor,
    /// Emits to many rooms of which it has a copy then: their ids, and a room's copy of each.
    pub(crate) received_copies: Vec<(Bytes, (Arc<str>, Position))>,
    /// By room: live entries up to here are among them, or were seen before.
    pub(crate) replayed_upto: BTreeMap<String, Position>,
    /// Its recoverable rooms.
    pub(crate) feeds: Vec<(String, RoomFeed)>,
}

/// An event that a client missed.
#[derive(Debug)]
pub(crate) struct MissedEvent {
    /// Where it stands in the history.
    pub(crate) offset: Offset,
    /// The event.
    pub(crate) event: Event,
}

/// Names a record, and the connection that holds it.
pub(crate) type RecordKey = (Arc<str>, (SlotNo, RecordOwner));

/// The record of a socket's client, seen from its home.
#[derive(Clone, Debug)]
pub(crate) struct OwnedRecord {
    /// The name under which the client may come back.
    pub(crate) pid: Arc<str>,
    /// The slot that has the record.
    pub(crate) slot: SlotNo,
    pub(crate) owner: RecordOwner,
    /// Rises with each write.
    pub(crate) version: u64,
    /// An offset that says nothing about this socket.
    pub(crate) stale_offset: Option<String>,
    /// Where the home took it over or wrote it first, and where it wrote it last.
    pub(crate) taken_over: Option<Position>,
    pub(crate) last_written: Option<Position>,
    /// Whether what was written last is on the branch that goes on.
    is_quorum_committed: bool,
}

/// What a shard keeps for a socket that is in recoverable rooms, or whose client has a `pid`.
#[derive(Debug, Default)]
pub(crate) struct RecoveryState {
    /// The client's record; none if it was given no `pid`.
    pub(crate) record: Option<OwnedRecord>,
    /// Up to where everything has been queued to this socket.
    cursor: Cursor,
    /// Its recoverable rooms that are fed.
    pub(crate) feeds: BTreeMap<String, RoomFeed>,
    /// Those that it has joined since, and what comes of them where they are to be fed at once.
    pending_rooms: BTreeMap<Arc<str>, Option<PendingSubscription>>,
    /// Rooms that it has left, but for the record: until that is kept it is a member.
    leaving: BTreeSet<String>,
    /// Those that the write under way leaves out.
    leaving_in_write: BTreeSet<String>,
    /// Emits to many rooms of which it has a copy.
    pub(crate) received_copies: ReceivedEmits,
    /// By room: events up to here came with the replay.
    replayed_upto: BTreeMap<String, Position>,
    /// Frames that wait until the record is kept.
    pub(crate) deferred_frames: Vec<Frame>,
    /// Dropped once no write is under way, or the socket is gone: for those who wait for that.
    pub(crate) write_waiters: Vec<oneshot::Sender<()>>,
    writing: bool,
    needs_rewrite: bool,
}

/// The slot of a client's record: that of the user's id; of its own name if it has no user.
pub(crate) fn record_slot(user: Option<&str>, pid: &str) -> SlotNo {
    slot_of_tag(user.unwrap_or(pid))
}

impl OwnedRecord {
    pub(crate) fn key(&self) -> RecordKey {
        (self.pid.clone(), (self.slot, self.owner))
    }

    /// What voids the offset of a client whose record was lost after a write that is not kept. Its
    /// record may be found on another branch as it was before, by which time nobody may be left who
    /// knows better: so what it presents must be worth nothing. Clients keep any string at an
    /// event's end as their offset, the name of one without arguments, too. It is never the same
    /// twice, as one that is known to be stale would be ignored.
    pub(crate) fn void_offset(&self) -> Option<String> {
        (!self.is_quorum_committed).then(|| format!("void {}", self.pid))
    }

    /// A new record.
    pub(crate) fn fresh(
        pid: Arc<str>,
        owner: RecordOwner,
        user: Option<&str>,
        stale_offset: Option<String>,
    ) -> Self {
        Self {
            slot: record_slot(user, &pid),
            pid,
            owner,
            version: 0,
            stale_offset,
            taken_over: None,
            last_written: None,
            is_quorum_committed: true,
        }
    }

    /// A record that was taken over.
    pub(crate) fn taken_over(returning: &ReturningClient, user: Option<&str>) -> Self {
        let ReturningClient {
            pid,
            record,
            takeover: taken_over,
            ..
        } = returning;
        let stale_offset = record.stale_offset.as_deref().map(String::from_utf8_lossy);
        Self {
            slot: record_slot(user, pid),
            pid: pid.clone(),
            owner: record.record_owner,
            version: record.version,
            stale_offset: stale_offset.map(Into::into),
            taken_over: Some(taken_over.position),
            last_written: Some(taken_over.position),
            is_quorum_committed: taken_over.quorum_committed,
        }
    }
}

impl RecoveryState {
    /// A socket whose client has a record.
    pub(crate) fn with_record(record: OwnedRecord) -> Self {
        Self {
            record: Some(record),
            ..Self::default()
        }
    }

    /// Whether events carry a cursor for the client.
    pub(crate) fn has_record(&self) -> bool {
        self.record.is_some()
    }

    /// Notes an event of a room as queued; false if it came with the replay.
    pub(crate) fn advance(&mut self, room: &str, offset: Offset) -> bool {
        if let Some(replayed_upto) = self.replayed_upto.get(room) {
            if offset.position <= *replayed_upto {
                return false;
            }
            self.replayed_upto.remove(room);
        }
        self.set_position(offset);
        true
    }

    /// Notes an event as queued.
    pub(crate) fn set_position(&mut self, offset: Offset) {
        self.cursor.set(offset.slot, offset.position);
        self.sync_record_position();
    }

    /// What the client is to keep.
    pub(crate) fn cursor(&self) -> &Cursor {
        &self.cursor
    }

    /// Begins with what a client has that came back.
    pub(crate) fn reset_cursor(&mut self, cursor_before: Cursor) {
        self.cursor = cursor_before;
        self.sync_record_position();
    }

    /// The replay is queued.
    pub(crate) fn finish_replay(
        &mut self,
        cursor_after: Cursor,
        replayed_upto: BTreeMap<String, Position>,
    ) {
        self.reset_cursor(cursor_after);
        self.replayed_upto = replayed_upto;
    }

    fn sync_record_position(&mut self) {
        if let Some(record) = &self.record {
            self.cursor
                .set_record_position(record.slot, record.last_written);
        }
    }

    /// The client joins a recoverable room.
    pub(crate) fn join(&mut self, room: &Arc<str>, joining: Option<PendingSubscription>) {
        self.pending_rooms.insert(room.clone(), joining);
    }

    /// The rooms that are to be fed from now on.
    pub(crate) fn take_pending_rooms(&mut self) -> BTreeMap<Arc<str>, Option<PendingSubscription>> {
        std::mem::take(&mut self.pending_rooms)
    }

    /// Rooms are fed.
    pub(crate) fn start(&mut self, feeds: impl Iterator<Item = (String, RoomFeed)>) {
        for (room, start) in feeds {
            self.pending_rooms.remove(&*room);
            self.feeds.insert(room, start);
        }
    }

    /// The client leaves a room. True if it stays a member until that is kept.
    pub(crate) fn leave(&mut self, room: &str) -> bool {
        if self.pending_rooms.remove(room).is_some() || self.record.is_none() {
            self.feeds.remove(room);
            return false;
        }
        self.leaving.insert(room.to_owned());
        true
    }

    /// The client joins a room. True if it had left it, but for the record.
    pub(crate) fn rejoin(&mut self, room: &str) -> bool {
        self.leaving.remove(room)
    }

    /// Whether it has left a room, but for the record.
    pub(crate) fn is_leaving(&self, room: &str) -> bool {
        self.leaving.contains(room)
    }

    /// Whether it has rooms in a slot.
    pub(crate) fn has_room_in_slot(&self, slot: SlotNo) -> bool {
        let mut feeds = self.feeds.values();
        feeds.any(|feed| feed.listening.slot() == slot)
    }

    /// Whether there is nothing to feed and nothing to write.
    pub(crate) fn is_idle(&self) -> bool {
        self.record.is_none() && self.pending_rooms.is_empty()
    }

    /// Whether a write is under way.
    pub(crate) fn is_writing(&self) -> bool {
        self.writing
    }

    /// The rooms have changed: true if a write may start now, else it follows the current one.
    pub(crate) fn begin_write(&mut self) -> bool {
        if self.writing {
            self.needs_rewrite = true;
            return false;
        }
        self.writing = true;
        if let Some(record) = &mut self.record {
            record.version += 1;
        }
        self.leaving_in_write.clone_from(&self.leaving);
        true
    }

    /// The reading of what was missed is under way; nothing is written meanwhile.
    pub(crate) fn begin_reading(&mut self) {
        self.writing = true;
    }

    /// What is written: `data` and the rooms that have a start.
    pub(crate) fn draft(&self, data: Vec<u8>) -> Option<RecordDraft> {
        let feeds = self.feeds.iter();
        let feeds = feeds.filter(|(room, _)| !self.leaving.contains(*room));
        Some(RecordDraft {
            record: self.record.clone()?,
            rooms: feeds.map(|(_, feed)| feed.record_entry()).collect(),
            data,
        })
    }

    /// A write is done: true if another must follow. The rooms that it left out and that the client
    /// has not joined again are to be left now.
    pub(crate) fn end_write(&mut self) -> (bool, Vec<String>) {
        self.writing = false;
        let leaving_in_write = std::mem::take(&mut self.leaving_in_write).into_iter();
        let left = leaving_in_write
            .filter(|room| self.leaving.remove(room))
            .collect();
        (std::mem::take(&mut self.needs_rewrite), left)
    }

    /// The record was written.
    pub(crate) fn record_write(&mut self, written: RecordCommit) {
        if let Some(record) = &mut self.record {
            record.taken_over.get_or_insert(written.position);
            record.last_written = Some(written.position);
            record.is_quorum_committed = written.quorum_committed;
        }
        self.sync_record_position();
    }
}
