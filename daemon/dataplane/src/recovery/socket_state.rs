//! A shard's recovery state for one socket, and the types that it exchanges with the control plane.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use tidings_common::small_map::SmallMap;
use tidings_history::{
    PendingSubscription, RecordWriteReceipt, RoomSubscription,
    slots::{RecoveryRecordOwner, Room},
};
use tidings_protocol::{frame::Frame, reason::Reason};
use tokio::sync::oneshot;

use super::{
    catch_up::CatchUpLog,
    copies::ReceivedEmitBitset,
    replay::MissedEvent,
    returning::ReturningClient,
    skips::{SavedCursor, SkipLog},
};
use crate::{
    cursor::{
        Cursor,
        progress::CatchUpProgress,
        slot::{LogOffset, Position, SlotNo, slot_of_hash_tag, slot_of_room},
    },
    handler::AdmittedClient,
    login::ReceivedRange,
};

/// Number of retries of a record write that nobody waits for. Each attempt times out after 3 s, so
/// together they outlast the ten seconds that the cluster may need to relay around a failed link.
const MAX_RECORD_WRITE_RETRIES: u8 = 3;

/// Each retry waits this much longer than the last. A node with a failing disk rejects writes at
/// once, for the second that it takes to withdraw from its slots.
const RECORD_WRITE_BACKOFF: Duration = Duration::from_millis(500);

/// How an admitted socket starts with respect to recovery.
#[derive(Debug)]
pub(crate) enum RecoveryStartMode {
    /// The namespace has no recovery, or the client opted out.
    NoRecovery,
    /// The socket gets a new record.
    NewRecord {
        /// Secret id with which the client can recover.
        private_session_id: Arc<str>,
        /// The connection that owns the record.
        owning_connection: RecoveryRecordOwner,
        /// An offset that the client presented from an earlier `pid`.
        previous_session_offset: Option<String>,
    },
    /// The socket resumes from a record that this connection has taken over.
    ResumeFromRecord(Box<ReturningClient>),
}

/// The number of a catch-up, and the events to replay for it.
pub(crate) type CatchUpEvents = (u64, Vec<Arc<MissedEvent>>);

/// The catch-ups of a connected socket.
#[derive(Debug, Default)]
pub(crate) struct CatchUpState {
    pub(crate) log: CatchUpLog,
    /// Number of the latest catch-up whose events are queued.
    pub(crate) queued_number: u64,
    /// Hashes of the multi-room emits that each room's catch-up has sent.
    pub(crate) copies_by_room: SmallMap<Arc<str>, Vec<u64>>,
    /// Closes when the latest request is answered. The next one waits for that.
    pub(crate) last_request_done: Option<oneshot::Receiver<()>>,
}

/// A socket's subscription to a recoverable room. The socket is owed all events after
/// `start_position`.
#[derive(Debug)]
pub(crate) struct RoomLogSubscription {
    pub(crate) start_position: Position,
    pub(crate) subscription: RoomSubscription,
}

impl RoomLogSubscription {
    /// Returns this room's entry in the recovery record.
    pub(crate) fn to_recovery_record_entry(&self) -> (Room, (SlotNo, Position)) {
        let room = self.subscription.room().clone();
        (room, (self.subscription.slot(), self.start_position))
    }
}

/// A recovery record that is about to be written.
#[derive(Clone, Debug)]
pub(crate) struct RecoveryRecordDraft {
    pub(crate) record: OwnedRecoveryRecord,
    /// The rooms whose feeds have started, with their start positions.
    pub(crate) start_position_by_room: BTreeMap<Room, (SlotNo, Position)>,
    pub(crate) encoded_socket: Vec<u8>,
}

/// A connection's release of its recovery record.
#[derive(Debug)]
pub(crate) struct RecoveryRecordRelease {
    pub(crate) private_session_id: Arc<str>,
    /// The record's slot, and the connection that owned it.
    pub(crate) slot_and_owner: (SlotNo, RecoveryRecordOwner),
    /// Whether to keep the record so that the client can recover.
    pub(crate) keep_for_recovery: bool,
}

/// The result of starting a socket's feeds and writing its record.
#[derive(Debug)]
pub(crate) enum RecordWriteOutcome {
    /// The feeds have started, and the record, if any, is committed.
    Committed {
        /// The newly started feeds.
        room_subscriptions: Vec<(String, RoomLogSubscription)>,
        /// The record's position in the log.
        write_receipt: Option<RecordWriteReceipt>,
    },
    /// The feeds have started, but the write failed. A new client can continue without recovery.
    /// One that already has a `pid` must reconnect, unless the write is retried.
    NotCommitted {
        /// The newly started feeds.
        room_subscriptions: Vec<(String, RoomLogSubscription)>,
    },
    /// Another connection owns the record, or it was lost with a dropped branch.
    OwnershipLost,
    /// A transient failure: the transport closes and the client retries.
    TransientFailure(Reason),
}

/// The result of reading a returning client's missed events.
#[derive(Debug)]
pub(crate) enum MissedEventsOutcome {
    /// The missed events can be replayed.
    Recovered(Box<MissedEventsReplay>),
    /// The log cannot prove what the client missed, so it is admitted as a new client.
    Unrecoverable(Box<(AdmittedClient, RecoveryStartMode)>),
    /// A transient failure: the transport closes and the client retries.
    TransientFailure(Reason),
}

/// The events to replay to a recovered client, and the state to continue from.
#[derive(Debug)]
pub(crate) struct MissedEventsReplay {
    /// The rest of interrupted catch-ups, which precedes the missed events.
    pub(crate) catch_ups: Vec<CatchUpEvents>,
    /// The cursor before the first entry.
    pub(crate) cursor_before_replay: Cursor,
    /// Missed events in order.
    pub(crate) missed_events: Vec<Arc<MissedEvent>>,
    /// The cursor after the last entry.
    pub(crate) cursor_after_replay: Cursor,
    /// The cursor that the client has after the replay, which lacks the last entries that it was spared.
    pub(crate) last_sent_cursor: Cursor,
    pub(crate) skipped_count: u32,
    /// Multi-room emits that the client has after the replay: each emit id, with the room and
    /// position of one copy.
    pub(crate) received_multi_room_emits: Vec<(Bytes, (Arc<str>, Position))>,
    /// For each room, the position up to which live entries from the room's feed duplicate the
    /// replay or earlier deliveries.
    pub(crate) replay_end_by_room: SmallMap<String, Position>,
    /// The feeds of the socket's recoverable rooms.
    pub(crate) room_subscriptions: Vec<(String, RoomLogSubscription)>,
}

/// Identifies a record by its `pid`, its slot and the connection that owns it.
pub(crate) type RecoveryRecordKey = (Arc<str>, (SlotNo, RecoveryRecordOwner));

/// A recovery record, as tracked by the connection that owns it.
#[derive(Clone, Debug)]
pub(crate) struct OwnedRecoveryRecord {
    /// Secret id with which the client can recover.
    pub(crate) private_session_id: Arc<str>,
    /// The slot that stores the record.
    pub(crate) slot: SlotNo,
    pub(crate) owning_connection: RecoveryRecordOwner,
    /// Incremented with each write.
    pub(crate) version: u64,
    /// An offset from an earlier `pid`, to be ignored if the client presents it.
    pub(crate) previous_session_offset: Option<String>,
    /// Log position at which this connection took over the record or first wrote it.
    pub(crate) taken_over: Option<Position>,
    pub(crate) last_write_position: Option<Position>,
    /// Whether the last write is in an epoch that a quorum has stored.
    is_quorum_committed: bool,
}

/// Recovery state of a socket that has a `pid` or is in recoverable rooms.
#[derive(Debug, Default)]
pub(crate) struct RecoveryState {
    /// The client's record; `None` if it has no `pid`.
    pub(crate) recovery_record: Option<OwnedRecoveryRecord>,
    /// Positions up to which all events have been queued to this socket.
    cursor: Cursor,
    pub(crate) skips: SkipLog,
    pub(crate) catch_ups: Option<Box<CatchUpState>>,
    /// Recoverable rooms whose feeds have started.
    pub(crate) room_subscriptions: SmallMap<String, RoomLogSubscription>,
    /// Joined rooms whose feeds have not started, with the subscription request if it was already
    /// sent.
    rooms_awaiting_subscription: BTreeMap<Arc<str>, Option<PendingSubscription>>,
    /// Rooms that the client has left. It stays a member until a record without them is committed.
    rooms_being_left: BTreeSet<String>,
    /// The rooms being left that the record write in flight no longer contains.
    rooms_left_in_pending_write: BTreeSet<String>,
    /// Emits to several rooms of which the socket has already received a copy.
    pub(crate) received_multi_room_emits: ReceivedEmitBitset,
    /// For each room, the position up to which the replay covered events.
    replay_end_by_room: SmallMap<String, Position>,
    /// Frames to send once the record is committed.
    pub(crate) frames_awaiting_commit: Vec<Frame>,
    /// Signalled once all record writes are committed, and dropped if the socket ends first.
    pub(crate) record_write_waiters: Vec<oneshot::Sender<()>>,
    is_record_io_in_flight: bool,
    is_reading_missed_events: bool,
    needs_record_rewrite: bool,
    /// Retries since the last committed write.
    record_write_retries: u8,
}

/// Returns the slot of a client's record, from its user id or else its `pid`.
pub(crate) fn recovery_record_slot(user: Option<&str>, pid: &str) -> SlotNo {
    slot_of_hash_tag(user.unwrap_or(pid))
}

impl OwnedRecoveryRecord {
    pub(crate) fn key(&self) -> RecoveryRecordKey {
        (
            self.private_session_id.clone(),
            (self.slot, self.owning_connection),
        )
    }

    /// Returns an event name that invalidates the client's offset, or `None` if the last write was
    /// quorum-committed.
    ///
    /// Otherwise an older version of the record may resurface on another branch, with no node left
    /// that knows it is outdated, so the client's offset must prove nothing. Clients store any
    /// trailing string of an event as their offset, including the name of an event without
    /// arguments. The name is unique, because an offset known to be stale would be ignored.
    pub(crate) fn offset_reset_event_name(&self) -> Option<String> {
        (!self.is_quorum_committed).then(|| format!("void {}", self.private_session_id))
    }

    /// Creates a record that has not been written yet.
    pub(crate) fn new_unwritten(
        private_session_id: Arc<str>,
        owning_connection: RecoveryRecordOwner,
        user: Option<&str>,
        previous_session_offset: Option<String>,
    ) -> Self {
        Self {
            slot: recovery_record_slot(user, &private_session_id),
            private_session_id,
            owning_connection,
            version: 0,
            previous_session_offset,
            taken_over: None,
            last_write_position: None,
            is_quorum_committed: true,
        }
    }

    /// Creates the state for a record that was taken over.
    pub(crate) fn taken_over(returning: &ReturningClient, user: Option<&str>) -> Self {
        let ReturningClient {
            private_session_id,
            recovery_record,
            record_takeover_receipt: taken_over,
            ..
        } = returning;
        let stale_offset = recovery_record
            .previous_session_offset
            .as_deref()
            .map(String::from_utf8_lossy);
        Self {
            slot: recovery_record_slot(user, private_session_id),
            private_session_id: private_session_id.clone(),
            owning_connection: recovery_record.owning_connection,
            version: recovery_record.version,
            previous_session_offset: stale_offset.map(Into::into),
            taken_over: Some(taken_over.log_position),
            last_write_position: Some(taken_over.log_position),
            is_quorum_committed: taken_over.quorum_committed,
        }
    }
}

impl RecoveryState {
    /// Creates the state of a socket that has a `pid`.
    pub(crate) fn with_recovery_record(record: OwnedRecoveryRecord) -> Self {
        Self {
            recovery_record: Some(record),
            ..Self::default()
        }
    }

    /// Returns whether the socket has a record, so that its events carry a cursor.
    pub(crate) fn has_recovery_record(&self) -> bool {
        self.recovery_record.is_some()
    }

    /// Advances the cursor to an event from a room's feed, which will carry it to the client.
    pub(crate) fn advance_cursor(&mut self, room: &str, offset: LogOffset) {
        self.replay_end_by_room.remove(room);
        self.skips.on_cursor_sent();
        self.set_cursor_position(offset);
    }

    /// Advances the cursor past an entry that the client does not get.
    pub(crate) fn skip_entry(&mut self, offset: LogOffset) {
        self.skips
            .record_skips(&self.cursor, self.has_recovery_record().into());
        self.set_cursor_position(offset);
    }

    /// Returns the cursor's state for a write of the record.
    pub(crate) fn save_cursor(&mut self) -> SavedCursor {
        self.skips.save(&self.cursor)
    }

    /// Returns the entries of `room` that the socket was sent.
    pub(crate) fn received_range(&self, room: &str) -> Option<ReceivedRange> {
        let feed = self.room_subscriptions.get(room)?;
        ReceivedRange::new(
            feed.start_position,
            self.cursor.slot_position(feed.subscription.slot())?,
        )
    }

    /// Returns the received range of a room that delivers until the next write is committed. If no other
    /// room moves its slot's position, the client's cursor will tell where the range ends.
    pub(crate) fn received_range_until_commit(&self, room: &str) -> Option<ReceivedRange> {
        match self.shares_slot(room) {
            true => self.received_range(room),
            false => Some(ReceivedRange::open(
                self.room_subscriptions.get(room)?.start_position,
            )),
        }
    }

    /// Returns whether a room that has just been left may have delivered copies that its saved range lacks.
    pub(crate) fn has_outdated_range(&self, room: &str) -> bool {
        !self.received_multi_room_emits.is_empty() && self.shares_slot(room)
    }

    fn shares_slot(&self, room: &str) -> bool {
        let slot = slot_of_room(room);
        self.room_subscriptions.iter().any(|(name, it)| {
            it.subscription.slot() == slot && name != room && !self.is_leaving_room(name)
        }) || self
            .rooms_awaiting_subscription
            .keys()
            .any(|it| slot_of_room(it) == slot)
    }

    /// Returns the rooms whose leave awaits the record's commit.
    pub(crate) fn rooms_being_left(&self) -> &BTreeSet<String> {
        &self.rooms_being_left
    }

    /// Advances the cursor to `offset`.
    fn set_cursor_position(&mut self, offset: LogOffset) {
        self.cursor.set_slot_position(offset.slot, offset.position);
        self.copy_record_position_to_cursor();
    }

    /// Returns the cursor to send with the next event.
    pub(crate) fn cursor(&self) -> &Cursor {
        &self.cursor
    }

    /// Returns the progress to send with the next event.
    pub(crate) fn catch_up_progress(&self) -> CatchUpProgress {
        CatchUpProgress::finished(self.catch_ups.as_ref().map_or(0, |it| it.queued_number))
    }

    /// Moves a room's start to the last event that was queued, for a client that joins it anew
    /// before its leave has taken effect.
    pub(crate) fn restart_room(&mut self, room: &str) {
        if let Some(feed) = self.room_subscriptions.get_mut(room)
            && let Some(queued) = self.cursor.slot_position(feed.subscription.slot())
        {
            feed.start_position = feed.start_position.max(queued);
        }
    }

    /// Returns a position after which no event of `room` is queued yet, and all will be.
    pub(crate) fn queued_position(&self, room: &str) -> Option<Position> {
        let feed = self.room_subscriptions.get(room)?;
        let queued = self.cursor.slot_position(feed.subscription.slot());
        let replayed = self.replay_end_by_room.get(room).copied();
        Some(feed.start_position).max(queued).max(replayed)
    }

    /// Records that a catch-up is queued, so that the client has `room` up to `end`.
    pub(crate) fn finish_catch_up(
        &mut self,
        number: u64,
        room: &str,
        end: Position,
        has_events: bool,
    ) {
        if has_events {
            self.skips.on_cursor_sent();
        }
        self.catch_ups.get_or_insert_default().queued_number = number;
        self.replay_end_by_room.insert(room.to_owned(), end);
        let Some(feed) = self.room_subscriptions.get_mut(room) else {
            return;
        };
        feed.start_position = end;
        let slot = feed.subscription.slot();
        // Later offsets then serve as `after` in this room too. Another room of the slot may have
        // buffered events before `end`.
        if self
            .room_subscriptions
            .values()
            .filter(|it| it.subscription.slot() == slot)
            .count()
            == 1
        {
            self.skips.record_skips(&self.cursor, 0);
            self.set_cursor_position(LogOffset {
                slot,
                position: end,
            });
        }
    }

    /// Forgets the feed and the replays of a room that the socket has left.
    pub(crate) fn forget_room(&mut self, room: &str) {
        self.room_subscriptions.remove(room);
        self.replay_end_by_room.remove(room);
        if let Some(catch_ups) = &mut self.catch_ups {
            catch_ups.log.remove(room);
            catch_ups.copies_by_room.remove(room);
        }
    }

    /// Sets the state after the whole replay has been queued.
    pub(crate) fn finish_replay(&mut self, replay: MissedEventsReplay) {
        self.skips
            .record_skips(&replay.last_sent_cursor, replay.skipped_count);
        self.cursor = replay.cursor_after_replay;
        self.copy_record_position_to_cursor();
        self.replay_end_by_room = replay.replay_end_by_room;
    }

    fn copy_record_position_to_cursor(&mut self) {
        if let Some(record) = &self.recovery_record {
            self.cursor
                .set_recovery_record_position(record.slot, record.last_write_position);
        }
    }

    /// Adds a recoverable room whose feed has yet to start.
    pub(crate) fn join_room(&mut self, room: &Arc<str>, joining: Option<PendingSubscription>) {
        self.rooms_awaiting_subscription
            .insert(room.clone(), joining);
    }

    /// Takes the rooms whose feeds must be started.
    pub(crate) fn take_rooms_awaiting_subscription(
        &mut self,
    ) -> BTreeMap<Arc<str>, Option<PendingSubscription>> {
        std::mem::take(&mut self.rooms_awaiting_subscription)
    }

    /// Records that the feeds of these rooms have started.
    pub(crate) fn add_room_subscriptions(
        &mut self,
        feeds: impl Iterator<Item = (String, RoomLogSubscription)>,
    ) {
        for (room, start) in feeds {
            self.rooms_awaiting_subscription.remove(&*room);
            self.room_subscriptions.insert(room, start);
        }
    }

    /// Leaves a room. Returns `true` if the socket must stay a member until the record is
    /// committed.
    pub(crate) fn leave_room(&mut self, room: &str) -> bool {
        if self.rooms_awaiting_subscription.remove(room).is_some() || self.recovery_record.is_none()
        {
            self.room_subscriptions.remove(room);
            return false;
        }
        self.rooms_being_left.insert(room.to_owned());
        true
    }

    /// Prepares to leave a room without waiting for the record.
    pub(crate) fn remove_room(&mut self, room: &str) {
        self.rooms_awaiting_subscription.remove(room);
        self.rooms_being_left.remove(room);
        self.rooms_left_in_pending_write.remove(room);
    }

    /// Returns whether `room` was joined after the last write began.
    pub(crate) fn awaits_subscription(&self, room: &str) -> bool {
        self.rooms_awaiting_subscription.contains_key(room)
    }

    /// Returns whether the client has asked for earlier events of `room` that are not queued yet.
    pub(crate) fn awaits_catch_up(&self, room: &str) -> bool {
        self.catch_ups.as_ref().is_some_and(|state| {
            state
                .log
                .get(room)
                .is_some_and(|it| it.number > state.queued_number)
        })
    }

    /// Returns whether a replay has covered the event at `position`.
    pub(crate) fn was_replayed(&self, room: &str, position: Position) -> bool {
        self.replay_end_by_room
            .get(room)
            .is_some_and(|end| position <= *end)
    }

    pub(crate) fn is_reading_missed_events(&self) -> bool {
        self.is_reading_missed_events
    }

    /// Returns the version of the last write that has started or is scheduled.
    pub(crate) fn last_scheduled_version(&self) -> u64 {
        let started = self.recovery_record.as_ref().map_or(0, |it| it.version);
        started + u64::from(self.needs_record_rewrite)
    }

    /// Cancels a pending leave. Returns `true` if there was one.
    pub(crate) fn cancel_room_leave(&mut self, room: &str) -> bool {
        self.rooms_being_left.remove(room)
    }

    /// Returns whether a leave of `room` awaits the record's commit.
    pub(crate) fn is_leaving_room(&self, room: &str) -> bool {
        self.rooms_being_left.contains(room)
    }

    /// Returns whether any of the socket's feeds is in `slot`.
    pub(crate) fn has_room_in_slot(&self, slot: SlotNo) -> bool {
        let mut feeds = self.room_subscriptions.values();
        feeds.any(|feed| feed.subscription.slot() == slot)
    }

    /// Returns whether there is no feed to start and no record to write.
    pub(crate) fn has_nothing_to_commit(&self) -> bool {
        self.recovery_record.is_none() && self.rooms_awaiting_subscription.is_empty()
    }

    /// Returns whether a write or a replay read is in flight.
    pub(crate) fn is_record_io_in_flight(&self) -> bool {
        self.is_record_io_in_flight
    }

    /// Starts a write and returns `true`, or, if one is in flight, schedules another and returns
    /// `false`.
    pub(crate) fn try_begin_record_write(&mut self) -> bool {
        if self.is_record_io_in_flight {
            self.needs_record_rewrite = true;
            return false;
        }
        self.is_record_io_in_flight = true;
        if let Some(record) = &mut self.recovery_record {
            record.version += 1;
        }
        self.rooms_left_in_pending_write
            .clone_from(&self.rooms_being_left);
        true
    }

    /// Blocks writes while missed events are being read. One follows if `needs_rewrite`.
    pub(crate) fn begin_reading_missed_events(&mut self, needs_rewrite: bool) {
        self.is_record_io_in_flight = true;
        self.is_reading_missed_events = true;
        self.needs_record_rewrite |= needs_rewrite;
    }

    /// Builds the record to write from `encoded_socket` and the started feeds, omitting rooms that
    /// are being left.
    pub(crate) fn build_record_draft(
        &self,
        encoded_socket: Vec<u8>,
    ) -> Option<RecoveryRecordDraft> {
        let feeds = self.room_subscriptions.iter();
        let feeds = feeds.filter(|(room, _)| !self.rooms_being_left.contains(*room));
        Some(RecoveryRecordDraft {
            record: self.recovery_record.clone()?,
            start_position_by_room: feeds
                .map(|(_, feed)| feed.to_recovery_record_entry())
                .collect(),
            encoded_socket,
        })
    }

    /// Finishes a write. Returns whether another must follow, and the omitted rooms that were not
    /// rejoined and can now be left.
    pub(crate) fn end_record_write(&mut self) -> (bool, Vec<String>) {
        self.is_record_io_in_flight = false;
        self.is_reading_missed_events = false;
        let leaving_in_write = std::mem::take(&mut self.rooms_left_in_pending_write).into_iter();
        let left = leaving_in_write
            .filter(|room| self.rooms_being_left.remove(room))
            .collect();
        (std::mem::take(&mut self.needs_record_rewrite), left)
    }

    /// Counts a retry of a failed write. Returns `false` if the retries are used up, or if an
    /// acknowledgement or a request waits for the write and would be delayed further.
    pub(crate) fn try_retry_record_write(&mut self) -> bool {
        let may_retry = self.record_write_retries < MAX_RECORD_WRITE_RETRIES
            && self.frames_awaiting_commit.is_empty()
            && self.record_write_waiters.is_empty();
        self.record_write_retries += u8::from(may_retry);
        may_retry
    }

    /// Returns the delay before the next write, if that is a retry.
    pub(crate) fn record_write_backoff(&self) -> Option<Duration> {
        let retries = u32::from(self.record_write_retries);
        (retries > 0).then(|| RECORD_WRITE_BACKOFF * retries)
    }

    /// Records the position of a committed write.
    pub(crate) fn on_record_committed(&mut self, written: RecordWriteReceipt) {
        self.record_write_retries = 0;
        if let Some(record) = &mut self.recovery_record {
            record.taken_over.get_or_insert(written.log_position);
            record.last_write_position = Some(written.log_position);
            record.is_quorum_committed = written.quorum_committed;
        }
        self.copy_record_position_to_cursor();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count_retries(state: &mut RecoveryState) -> usize {
        (0..100).filter(|_| state.try_retry_record_write()).count()
    }

    #[test]
    fn retries_are_limited_until_a_write_is_committed() {
        let mut state = RecoveryState::default();
        assert_eq!(count_retries(&mut state), 3);
        state.on_record_committed(RecordWriteReceipt {
            log_position: Position::default(),
            quorum_committed: true,
        });
        assert_eq!(count_retries(&mut state), 3);
    }

    #[test]
    fn awaited_write_is_not_retried() {
        let mut state = RecoveryState::default();
        state.record_write_waiters.push(oneshot::channel().0);
        assert_eq!(count_retries(&mut state), 0);
    }
}
