//! A shard's recovery state for one socket, and the types that it exchanges with the control plane.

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

/// How an admitted socket starts with respect to recovery.
#[derive(Debug)]
pub(crate) enum SocketStart {
    /// The namespace has no recovery, or the client opted out.
    NoRecovery,
    /// The socket gets a new record.
    Fresh {
        /// Secret id with which the client can recover.
        pid: Arc<str>,
        /// The connection that owns the record.
        owner: RecordOwner,
        /// An offset that the client presented from an earlier `pid`.
        stale_offset: Option<String>,
    },
    /// The socket resumes from a record that this connection has taken over.
    Returning(Box<ReturningClient>),
}

/// A reconnecting client and the record that its connection has taken over.
#[derive(Debug)]
pub(crate) struct ReturningClient {
    pub(crate) pid: Arc<str>,
    /// The public id and rooms to restore.
    pub(crate) sid: String,
    pub(crate) rooms: Vec<String>,
    /// The current record, and the log write that took it over.
    pub(crate) record: RecoveryRecord,
    pub(crate) takeover: RecordCommit,
    /// The offset that the client presented.
    pub(crate) offset: Option<String>,
    /// The admission to use if recovery fails.
    pub(crate) admission: Admission,
}

/// A socket's subscription to a recoverable room. The socket is owed all events after
/// `start_position`.
#[derive(Debug)]
pub(crate) struct RoomFeed {
    pub(crate) start_position: Position,
    pub(crate) listening: RoomSubscription,
}

impl RoomFeed {
    /// Returns this room's entry in the recovery record.
    pub(crate) fn record_entry(&self) -> (Room, (SlotNo, Position)) {
        let room = self.listening.room().clone();
        (room, (self.listening.slot(), self.start_position))
    }
}

/// A recovery record that is about to be written.
#[derive(Clone, Debug)]
pub(crate) struct RecordDraft {
    pub(crate) record: OwnedRecord,
    /// The rooms whose feeds have started, with their start positions.
    pub(crate) rooms: BTreeMap<Room, (SlotNo, Position)>,
    pub(crate) data: Vec<u8>,
}

/// A connection's release of its recovery record.
#[derive(Debug)]
pub(crate) struct RecordRelease {
    pub(crate) pid: Arc<str>,
    /// The record's slot, and the connection that owned it.
    pub(crate) owner: (SlotNo, RecordOwner),
    /// Whether to keep the record so that the client can recover.
    pub(crate) recoverable: bool,
}

/// The result of starting a socket's feeds and writing its record.
#[derive(Debug)]
pub(crate) enum WriteOutcome {
    /// The feeds have started, and the record, if any, is committed.
    Committed {
        /// The newly started feeds.
        feeds: Vec<(String, RoomFeed)>,
        /// The record's position in the log.
        written: Option<RecordCommit>,
    },
    /// The feeds have started, but the write failed. A client that already has a `pid` must
    /// reconnect; a new one can continue without recovery.
    NotCommitted {
        /// The newly started feeds.
        feeds: Vec<(String, RoomFeed)>,
    },
    /// Another connection owns the record, or it was lost with a dropped branch.
    Lost,
    /// A transient failure: the transport closes and the client retries.
    Failed(Reason),
}

/// The result of reading a returning client's missed events.
#[derive(Debug)]
pub(crate) enum ReadOutcome {
    /// The missed events can be replayed.
    Recovered(Box<Replay>),
    /// The log cannot prove what the client missed, so it is admitted as a new client.
    Unrecoverable(Box<(Admission, SocketStart)>),
    /// A transient failure: the transport closes and the client retries.
    Failed(Reason),
}

/// The events to replay to a recovered client, and the state to continue from.
#[derive(Debug)]
pub(crate) struct Replay {
    /// The cursor before the first entry.
    pub(crate) cursor_before: Cursor,
    /// Missed events in order.
    pub(crate) entries: Vec<MissedEvent>,
    /// The cursor after the last entry.
    pub(crate) cursor_after: Cursor,
    /// Copied emits that the client has after the replay: each id, with the room and position of
    /// one copy.
    pub(crate) received_copies: Vec<(Bytes, (Arc<str>, Position))>,
    /// For each room, the position up to which fed entries are duplicates of the replay or of
    /// earlier deliveries.
    pub(crate) replayed_upto: BTreeMap<String, Position>,
    /// The feeds of the socket's recoverable rooms.
    pub(crate) feeds: Vec<(String, RoomFeed)>,
}

/// An event that a client missed.
#[derive(Debug)]
pub(crate) struct MissedEvent {
    /// The event's location in the log.
    pub(crate) offset: Offset,
    pub(crate) event: Event,
}

/// Identifies a record by its `pid`, its slot and the connection that owns it.
pub(crate) type RecordKey = (Arc<str>, (SlotNo, RecordOwner));

/// A recovery record, as tracked by the connection that owns it.
#[derive(Clone, Debug)]
pub(crate) struct OwnedRecord {
    /// Secret id with which the client can recover.
    pub(crate) pid: Arc<str>,
    /// The slot that stores the record.
    pub(crate) slot: SlotNo,
    pub(crate) owner: RecordOwner,
    /// Incremented with each write.
    pub(crate) version: u64,
    /// An offset from an earlier `pid`, to be ignored if the client presents it.
    pub(crate) stale_offset: Option<String>,
    /// Position of this connection's takeover or first write; `last_written` is its latest write.
    pub(crate) taken_over: Option<Position>,
    pub(crate) last_written: Option<Position>,
    /// Whether the last write is in an epoch that a quorum has stored.
    is_quorum_committed: bool,
}

/// Recovery state of a socket that has a `pid` or is in recoverable rooms.
#[derive(Debug, Default)]
pub(crate) struct RecoveryState {
    /// The client's record; `None` if it has no `pid`.
    pub(crate) record: Option<OwnedRecord>,
    /// Positions up to which all events have been queued to this socket.
    cursor: Cursor,
    /// Recoverable rooms whose feeds have started.
    pub(crate) feeds: BTreeMap<String, RoomFeed>,
    /// Joined rooms whose feeds have not started, with the subscription request if it was already
    /// sent.
    pending_rooms: BTreeMap<Arc<str>, Option<PendingSubscription>>,
    /// Rooms that the client has left. It stays a member until a record without them is committed.
    leaving: BTreeSet<String>,
    /// The subset of `leaving` that the write in flight omits.
    leaving_in_write: BTreeSet<String>,
    /// Copied emits that the socket has received.
    pub(crate) received_copies: ReceivedEmits,
    /// For each room, the position up to which the replay covered events.
    replayed_upto: BTreeMap<String, Position>,
    /// Frames to send once the record is committed.
    pub(crate) deferred_frames: Vec<Frame>,
    /// Dropped, to wake their receivers, once no write is in flight or the socket is gone.
    pub(crate) write_waiters: Vec<oneshot::Sender<()>>,
    writing: bool,
    needs_rewrite: bool,
}

/// Returns the slot of a client's record, from its user id or else its `pid`.
pub(crate) fn record_slot(user: Option<&str>, pid: &str) -> SlotNo {
    slot_of_tag(user.unwrap_or(pid))
}

impl OwnedRecord {
    pub(crate) fn key(&self) -> RecordKey {
        (self.pid.clone(), (self.slot, self.owner))
    }

    /// Returns an event name that invalidates the client's offset, or `None` if the last write was
    /// quorum-committed.
    ///
    /// Otherwise an older version of the record may resurface on another branch, with no node left
    /// that knows it is outdated, so the client's offset must prove nothing. Clients store any
    /// trailing string of an event as their offset, including the name of an event without
    /// arguments. The name is unique, because an offset known to be stale would be ignored.
    pub(crate) fn void_offset(&self) -> Option<String> {
        (!self.is_quorum_committed).then(|| format!("void {}", self.pid))
    }

    /// Creates a record that has not been written yet.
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

    /// Creates the state for a record that was taken over.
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
    /// Creates the state of a socket that has a `pid`.
    pub(crate) fn with_record(record: OwnedRecord) -> Self {
        Self {
            record: Some(record),
            ..Self::default()
        }
    }

    /// Returns whether the socket has a record, so that its events carry a cursor.
    pub(crate) fn has_record(&self) -> bool {
        self.record.is_some()
    }

    /// Advances the cursor to a fed event. Returns `false` if the replay already covered the event.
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

    /// Advances the cursor to `offset`.
    pub(crate) fn set_position(&mut self, offset: Offset) {
        self.cursor.set(offset.slot, offset.position);
        self.sync_record_position();
    }

    /// Returns the cursor to send with the next event.
    pub(crate) fn cursor(&self) -> &Cursor {
        &self.cursor
    }

    /// Replaces the cursor, as at the start of a replay.
    pub(crate) fn reset_cursor(&mut self, cursor_before: Cursor) {
        self.cursor = cursor_before;
        self.sync_record_position();
    }

    /// Sets the state after the whole replay has been queued.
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

    /// Adds a recoverable room whose feed has yet to start.
    pub(crate) fn join(&mut self, room: &Arc<str>, joining: Option<PendingSubscription>) {
        self.pending_rooms.insert(room.clone(), joining);
    }

    /// Takes the rooms whose feeds must be started.
    pub(crate) fn take_pending_rooms(&mut self) -> BTreeMap<Arc<str>, Option<PendingSubscription>> {
        std::mem::take(&mut self.pending_rooms)
    }

    /// Records that the feeds of these rooms have started.
    pub(crate) fn start(&mut self, feeds: impl Iterator<Item = (String, RoomFeed)>) {
        for (room, start) in feeds {
            self.pending_rooms.remove(&*room);
            self.feeds.insert(room, start);
        }
    }

    /// Leaves a room. Returns `true` if the socket must stay a member until the record is
    /// committed.
    pub(crate) fn leave(&mut self, room: &str) -> bool {
        if self.pending_rooms.remove(room).is_some() || self.record.is_none() {
            self.feeds.remove(room);
            return false;
        }
        self.leaving.insert(room.to_owned());
        true
    }

    /// Cancels a pending leave. Returns `true` if there was one.
    pub(crate) fn rejoin(&mut self, room: &str) -> bool {
        self.leaving.remove(room)
    }

    /// Returns whether a leave of `room` awaits the record's commit.
    pub(crate) fn is_leaving(&self, room: &str) -> bool {
        self.leaving.contains(room)
    }

    /// Returns whether any of the socket's feeds is in `slot`.
    pub(crate) fn has_room_in_slot(&self, slot: SlotNo) -> bool {
        let mut feeds = self.feeds.values();
        feeds.any(|feed| feed.listening.slot() == slot)
    }

    /// Returns whether there is no feed to start and no record to write.
    pub(crate) fn is_idle(&self) -> bool {
        self.record.is_none() && self.pending_rooms.is_empty()
    }

    /// Returns whether a write or a replay read is in flight.
    pub(crate) fn is_writing(&self) -> bool {
        self.writing
    }

    /// Starts a write and returns `true`, or, if one is in flight, schedules another and returns
    /// `false`.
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

    /// Blocks writes while missed events are being read.
    pub(crate) fn begin_reading(&mut self) {
        self.writing = true;
    }

    /// Builds the record to write from `data` and the started feeds, omitting rooms that are being
    /// left.
    pub(crate) fn draft(&self, data: Vec<u8>) -> Option<RecordDraft> {
        let feeds = self.feeds.iter();
        let feeds = feeds.filter(|(room, _)| !self.leaving.contains(*room));
        Some(RecordDraft {
            record: self.record.clone()?,
            rooms: feeds.map(|(_, feed)| feed.record_entry()).collect(),
            data,
        })
    }

    /// Finishes a write. Returns whether another must follow, and the omitted rooms that were not
    /// rejoined and can now be left.
    pub(crate) fn end_write(&mut self) -> (bool, Vec<String>) {
        self.writing = false;
        let leaving_in_write = std::mem::take(&mut self.leaving_in_write).into_iter();
        let left = leaving_in_write
            .filter(|room| self.leaving.remove(room))
            .collect();
        (std::mem::take(&mut self.needs_rewrite), left)
    }

    /// Records the position of a committed write.
    pub(crate) fn record_write(&mut self, written: RecordCommit) {
        if let Some(record) = &mut self.record {
            record.taken_over.get_or_insert(written.position);
            record.last_written = Some(written.position);
            record.is_quorum_committed = written.quorum_committed;
        }
        self.sync_record_position();
    }
}
