//! Reference-counted room subscriptions of this node's sockets.

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::{mpsc, oneshot};

use super::HistoryError;
use super::input::DriverInput;
use crate::slots::{Position, Room, SlotNo};

/// Time for which a room's feed stays open after its last subscriber leaves, since clients often
/// reconnect.
const UNUSED_FEED_LINGER_MS: u64 = 2000;
/// Maximum time that a subscription waits for the slot's owner.
const SUBSCRIBE_TIMEOUT_MS: u64 = 3000;

/// Keeps a room's feed to this node open. The feed ends shortly after the room's last subscription
/// is dropped.
pub struct RoomSubscription {
    slot: SlotNo,
    room: Room,
    start_position: Position,
    is_interrupted: Arc<AtomicBool>,
    driver_tx: mpsc::UnboundedSender<DriverInput>,
}

impl RoomSubscription {
    /// Returns the room's slot.
    pub fn slot(&self) -> SlotNo {
        self.slot
    }

    /// Returns the subscribed room.
    pub fn room(&self) -> &Room {
        &self.room
    }

    /// Returns the position at which the subscription starts. Exactly the entries after it are
    /// delivered.
    pub fn start_position(&self) -> Position {
        self.start_position
    }

    /// Returns whether the feed was interrupted, after which this subscription receives nothing
    /// more.
    pub fn is_interrupted(&self) -> bool {
        self.is_interrupted.load(Ordering::Acquire)
    }

    /// Returns the feed that this subscription belongs to.
    fn feed_handle(&self) -> FeedHandle {
        FeedHandle(self.is_interrupted.clone())
    }
}

impl fmt::Debug for RoomSubscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("RoomSubscription");
        debug
            .field("slot", &self.slot)
            .field("at", &self.start_position);
        debug.finish_non_exhaustive()
    }
}

impl Drop for RoomSubscription {
    fn drop(&mut self) {
        let (slot, room, feed) = (self.slot, self.room.clone(), self.feed_handle());
        // Sending fails only if the driver has stopped.
        let _ = self
            .driver_tx
            .send(DriverInput::Unsubscribe { slot, room, feed });
    }
}

/// Identifies one feed of a room, from its first subscription until it ends or is interrupted.
#[derive(Clone, Debug)]
pub(super) struct FeedHandle(Arc<AtomicBool>);

impl FeedHandle {
    fn is_same_feed(&self, other: &Arc<AtomicBool>) -> bool {
        Arc::ptr_eq(&self.0, other)
    }
}

/// Channel for the result of a subscription request.
pub(super) type SubscribeResultSender = oneshot::Sender<Result<RoomSubscription, HistoryError>>;

#[derive(Default)]
struct RoomFeed {
    is_interrupted: Arc<AtomicBool>,
    subscriber_count: usize,
    /// Time at which the feed ends if it still has no subscribers.
    linger_until_ms: u64,
}

struct PendingRoomJoin {
    subscription: RoomSubscription,
    result_tx: SubscribeResultSender,
    deadline_ms: u64,
}

/// All room feeds that this node receives or has requested.
pub(super) struct Subscriptions {
    driver_tx: mpsc::WeakUnboundedSender<DriverInput>,
    feeds: HashMap<(SlotNo, Room), RoomFeed>,
    pending_joins: HashMap<u64, PendingRoomJoin>,
    /// Rooms without subscribers, ordered by the time at which their feeds end.
    unused_feed_deadlines: VecDeque<(u64, SlotNo, Room)>,
}

impl Subscriptions {
    pub(super) fn new(driver_tx: mpsc::WeakUnboundedSender<DriverInput>) -> Self {
        Self {
            driver_tx,
            feeds: HashMap::new(),
            pending_joins: HashMap::new(),
            unused_feed_deadlines: VecDeque::new(),
        }
    }

    /// Registers a subscription request. Returns false if all `History` handles are gone.
    pub(super) fn register_pending_join(
        &mut self,
        request_id: u64,
        slot: SlotNo,
        room: Room,
        result_tx: SubscribeResultSender,
        now_ms: u64,
    ) -> bool {
        let Some(driver_tx) = self.driver_tx.upgrade() else {
            return false;
        };
        let entry = self.feeds.entry((slot, room));
        // All subscriptions to a room share one allocation of its key.
        let room = entry.key().1.clone();
        let room_feed = entry.or_default();
        room_feed.subscriber_count += 1;
        let subscription = RoomSubscription {
            slot,
            room,
            start_position: Position::default(),
            is_interrupted: room_feed.is_interrupted.clone(),
            driver_tx,
        };
        let deadline_ms = now_ms + SUBSCRIBE_TIMEOUT_MS;
        let waiting = PendingRoomJoin {
            subscription,
            result_tx,
            deadline_ms,
        };
        self.pending_joins.insert(request_id, waiting);
        true
    }

    /// Completes a subscription that starts at the given position. If the caller has gone, the
    /// subscription is dropped.
    pub(super) fn on_room_joined(&mut self, request_id: u64, start: Position) {
        if let Some(mut waiting) = self.pending_joins.remove(&request_id) {
            waiting.subscription.start_position = start;
            let _ = waiting.result_tx.send(Ok(waiting.subscription));
        }
    }

    /// Handles a dropped `RoomSubscription`.
    pub(super) fn on_unsubscribed(
        &mut self,
        slot: SlotNo,
        room: Room,
        feed: &FeedHandle,
        now_ms: u64,
    ) {
        let key = (slot, room);
        let Some(room_feed) = self
            .feeds
            .get_mut(&key)
            .filter(|room_feed| feed.is_same_feed(&room_feed.is_interrupted))
        else {
            return;
        };
        room_feed.subscriber_count -= 1;
        if room_feed.subscriber_count == 0 {
            room_feed.linger_until_ms = now_ms + UNUSED_FEED_LINGER_MS;
            self.unused_feed_deadlines
                .push_back((room_feed.linger_until_ms, slot, key.1));
        }
    }

    /// Marks a room's feed as interrupted and fails its pending subscriptions. Returns whether the
    /// room had a feed.
    pub(super) fn interrupt_feed(&mut self, slot: SlotNo, room: &Room) -> bool {
        let Some(room_feed) = self.feeds.remove(&(slot, room.clone())) else {
            return false;
        };
        room_feed.is_interrupted.store(true, Ordering::Release);
        let waiting = self.pending_joins.iter();
        let waiting = waiting.filter(|(_, it)| {
            Arc::ptr_eq(&it.subscription.is_interrupted, &room_feed.is_interrupted)
        });
        for request_id in waiting
            .map(|(request_id, _)| *request_id)
            .collect::<Vec<_>>()
        {
            self.reject_join(request_id);
        }
        true
    }

    fn reject_join(&mut self, request_id: u64) {
        if let Some(waiting) = self.pending_joins.remove(&request_id) {
            let _ = waiting.result_tx.send(Err(HistoryError::SlotUnavailable));
        }
    }

    /// Returns the number of rooms that have a feed.
    pub(super) fn feed_count(&self) -> usize {
        self.feeds.len()
    }

    /// Returns whether no subscription request is pending.
    pub(super) fn is_idle(&self) -> bool {
        self.pending_joins.is_empty()
    }

    /// Fails subscription requests that have timed out. Removes and returns the rooms that have had
    /// no subscriber for `UNUSED_FEED_LINGER_MS`.
    pub(super) fn expire_joins_and_feeds(&mut self, now_ms: u64) -> Vec<(SlotNo, Room)> {
        let waiting = self.pending_joins.iter();
        let late = waiting.filter(|(_, it)| now_ms >= it.deadline_ms || it.result_tx.is_closed());
        for request_id in late.map(|(request_id, _)| *request_id).collect::<Vec<_>>() {
            self.reject_join(request_id);
        }
        let mut expired = Vec::new();
        while self
            .unused_feed_deadlines
            .front()
            .is_some_and(|it| it.0 <= now_ms)
            && let Some((_, slot, room)) = self.unused_feed_deadlines.pop_front()
        {
            let key = (slot, room);
            let is_expired = |room_feed: &RoomFeed| {
                room_feed.subscriber_count == 0 && room_feed.linger_until_ms <= now_ms
            };
            if self.feeds.get(&key).is_some_and(is_expired) {
                self.feeds.remove(&key);
                expired.push(key);
            }
        }
        expired
    }
}
