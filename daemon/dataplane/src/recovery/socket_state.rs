//! A shard's recovery state for one socket. This file tracks the socket's recoverable rooms.

mod messages;
mod owned_record;
mod positions;
mod unused_slots;
mod writes;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use tidings_common::small_map::SmallMap;
use tidings_history::{FeedGuard, PendingSubscription, slots::Room};
use tidings_protocol::frame::Frame;
use tokio::sync::oneshot;

use self::unused_slots::UnusedSlots;
pub(crate) use self::{
    messages::{
        CatchUpEvents, MissedEventsOutcome, MissedEventsReplay, RecordWriteOutcome,
        RecoveryRecordDraft, RecoveryRecordRelease, RecoveryStartMode,
    },
    owned_record::{
        OFFSET_RESET_PREFIX, OwnedRecoveryRecord, RecoveryRecordKey, recovery_record_slot,
    },
};
use super::{catch_up::CatchUpLog, copies::ReceivedEmitBitset, skips::SkipLog};
use crate::cursor::{
    Cursor,
    slot::{Position, SlotNo},
};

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
    pub(crate) subscription: FeedGuard,
}

// A node has one for each member of each recoverable room.
const _: () = assert!(size_of::<RoomLogSubscription>() <= 40);

impl RoomLogSubscription {
    /// Moves the start back to before the entry at `position`, and returns whether it was later.
    fn extend_to(&mut self, position: Position) -> bool {
        let is_early = position.seq <= self.start_position.seq;
        if is_early {
            self.start_position.seq = position.seq - 1;
        }
        is_early
    }

    /// Returns this room's entry in the recovery record.
    pub(crate) fn to_recovery_record_entry(&self) -> (Room, (SlotNo, Position)) {
        let room = self.subscription.room().clone();
        (room, (self.subscription.slot(), self.start_position))
    }
}

/// Recovery state of a socket that has a `pid` or is in recoverable rooms.
#[derive(Debug, Default)]
pub(crate) struct RecoveryState {
    /// The client's record; `None` if it has no `pid`.
    pub(crate) recovery_record: Option<OwnedRecoveryRecord>,
    /// Positions up to which all events have been queued to this socket.
    cursor: Cursor,
    pub(crate) unused_slots: UnusedSlots,
    pub(crate) skips: SkipLog,
    pub(crate) catch_ups: Option<Box<CatchUpState>>,
    /// Recoverable rooms whose feeds have started.
    pub(crate) room_subscriptions: SmallMap<Arc<str>, RoomLogSubscription>,
    /// Joined rooms whose feeds have not started, with the subscription request if it was already
    /// sent.
    rooms_awaiting_subscription: BTreeMap<Arc<str>, Option<PendingSubscription>>,
    /// The first copy that each room has delivered before its start was known.
    early_copies: SmallMap<Arc<str>, Position>,
    /// Rooms that the client has left. It stays a member until a record without them is committed.
    rooms_being_left: BTreeSet<String>,
    /// The rooms being left that the record write in flight no longer contains.
    rooms_left_in_pending_write: BTreeSet<String>,
    /// Emits to several rooms of which the socket has already received a copy.
    pub(crate) received_multi_room_emits: ReceivedEmitBitset,
    /// For each room, the position up to which the replay covered events.
    replay_end_by_room: SmallMap<Arc<str>, Position>,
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

    /// Returns the rooms whose leave awaits the record's commit.
    pub(crate) fn rooms_being_left(&self) -> &BTreeSet<String> {
        &self.rooms_being_left
    }

    /// Forgets the feed and the replays of a room that the socket has left.
    pub(crate) fn forget_room(&mut self, room: &str) {
        if self.room_subscriptions.remove(room).is_some() {
            self.unused_slots.schedule_check();
        }
        self.replay_end_by_room.remove(room);
        self.early_copies.remove(room);
        if let Some(catch_ups) = &mut self.catch_ups {
            catch_ups.log.remove(room);
            catch_ups.copies_by_room.remove(room);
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

    /// Records that the feeds of these rooms have started. Returns whether a room starts earlier
    /// than the record says.
    pub(crate) fn add_room_subscriptions(
        &mut self,
        mut feeds: Vec<(Arc<str>, RoomLogSubscription)>,
    ) -> bool {
        let mut is_outdated = false;
        for (room, feed) in &mut feeds {
            self.rooms_awaiting_subscription.remove(room);
            is_outdated |= self
                .early_copies
                .remove(room)
                .is_some_and(|it| feed.extend_to(it));
        }
        if self.rooms_awaiting_subscription.is_empty() {
            // An emptied tree keeps its last node.
            self.rooms_awaiting_subscription = BTreeMap::new();
        }
        self.room_subscriptions.extend(feeds);
        is_outdated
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
}
