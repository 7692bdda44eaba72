//! Reference-counted room subscriptions of this node's sockets.

mod subscription;

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use hashbrown::{HashTable, hash_table::OccupiedEntry};
use tokio::sync::{mpsc, oneshot};

pub(super) use self::subscription::SharedFeed;
pub use self::subscription::{FeedGuard, RoomSubscription};
use super::HistoryError;
use super::input::DriverInput;
use crate::slots::{Position, Room, SlotNo};

/// Time for which a room's feed stays open after its last subscriber leaves, since clients often
/// reconnect.
const UNUSED_FEED_LINGER_MS: u64 = 2000;
/// Maximum time that a subscription waits for the slot's owner.
const SUBSCRIBE_TIMEOUT_MS: u64 = 3000;

/// Channel for the result of a subscription request.
pub(super) type SubscribeResultSender = oneshot::Sender<Result<RoomSubscription, HistoryError>>;

struct RoomFeed {
    shared: Arc<SharedFeed>,
    subscriber_count: usize,
    /// Time at which the feed ends if it still has no subscribers.
    linger_until_ms: u64,
}

impl RoomFeed {
    fn is_for(&self, slot: SlotNo, room: &Room) -> bool {
        self.shared.slot == slot && self.shared.room == *room
    }
}

struct PendingRoomJoin {
    guard: FeedGuard,
    result_tx: SubscribeResultSender,
    deadline_ms: u64,
}

/// All room feeds that this node receives or has requested.
pub(super) struct Subscriptions {
    driver_tx: mpsc::WeakUnboundedSender<DriverInput>,
    /// Hashed by room.
    feeds: HashTable<RoomFeed>,
    hasher: RandomState,
    pending_joins: HashMap<u64, PendingRoomJoin>,
    /// Rooms without subscribers, ordered by the time at which their feeds end.
    unused_feed_deadlines: VecDeque<(u64, Arc<SharedFeed>)>,
}

impl Subscriptions {
    pub(super) fn new(driver_tx: mpsc::WeakUnboundedSender<DriverInput>) -> Self {
        Self {
            driver_tx,
            feeds: HashTable::new(),
            hasher: RandomState::new(),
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
        if self.driver_tx.strong_count() == 0 {
            return false;
        }
        let entry = self.feeds.entry(
            self.hasher.hash_one(&room),
            |it| it.is_for(slot, &room),
            |it| self.hasher.hash_one(&it.shared.room),
        );
        let new_feed = || RoomFeed {
            shared: Arc::new(SharedFeed {
                slot,
                room,
                is_interrupted: AtomicBool::new(false),
                driver_tx: self.driver_tx.clone(),
            }),
            subscriber_count: 0,
            linger_until_ms: 0,
        };
        let room_feed = entry.or_insert_with(new_feed).into_mut();
        room_feed.subscriber_count += 1;
        let deadline_ms = now_ms + SUBSCRIBE_TIMEOUT_MS;
        let waiting = PendingRoomJoin {
            guard: FeedGuard::new(room_feed.shared.clone()),
            result_tx,
            deadline_ms,
        };
        self.pending_joins.insert(request_id, waiting);
        true
    }

    /// Completes a subscription that starts at the given position. If the caller has gone, the
    /// subscription is dropped.
    pub(super) fn on_room_joined(&mut self, request_id: u64, start: Position) {
        if let Some(waiting) = self.pending_joins.remove(&request_id) {
            let subscription = RoomSubscription {
                guard: waiting.guard,
                start_position: start,
            };
            let _ = waiting.result_tx.send(Ok(subscription));
        }
    }

    /// Handles a dropped [`FeedGuard`].
    pub(super) fn on_unsubscribed(&mut self, feed: Arc<SharedFeed>, now_ms: u64) {
        let Some(room_feed) = self.find_feed(&feed).map(OccupiedEntry::into_mut) else {
            return;
        };
        room_feed.subscriber_count -= 1;
        if room_feed.subscriber_count == 0 {
            let deadline_ms = now_ms + UNUSED_FEED_LINGER_MS;
            room_feed.linger_until_ms = deadline_ms;
            self.unused_feed_deadlines.push_back((deadline_ms, feed));
        }
    }

    /// Returns a feed's entry, unless it has ended. Its room may have a newer feed by then.
    fn find_feed(&mut self, feed: &Arc<SharedFeed>) -> Option<OccupiedEntry<'_, RoomFeed>> {
        let hash = self.hasher.hash_one(&feed.room);
        self.feeds
            .find_entry(hash, |it| Arc::ptr_eq(&it.shared, feed))
            .ok()
    }

    /// Marks a room's feed as interrupted and fails its pending subscriptions. Returns whether the
    /// room had a feed.
    pub(super) fn interrupt_feed(&mut self, slot: SlotNo, room: &Room) -> bool {
        let hash = self.hasher.hash_one(room);
        let Ok(entry) = self.feeds.find_entry(hash, |it| it.is_for(slot, room)) else {
            return false;
        };
        let feed = entry.remove().0.shared;
        feed.is_interrupted.store(true, Ordering::Release);
        let waiting = self.pending_joins.iter();
        let waiting = waiting.filter(|(_, it)| Arc::ptr_eq(&it.guard.feed, &feed));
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
            && let Some((_, feed)) = self.unused_feed_deadlines.pop_front()
        {
            let is_expired = |room_feed: &RoomFeed| {
                room_feed.subscriber_count == 0 && room_feed.linger_until_ms <= now_ms
            };
            if let Some(entry) = self.find_feed(&feed).filter(|it| is_expired(it.get())) {
                entry.remove();
                expired.push((feed.slot, feed.room.clone()));
            }
        }
        expired
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_feed_ends_only_after_its_own_last_guard() {
        let (driver_tx, mut inputs) = mpsc::unbounded_channel();
        let mut table = Subscriptions::new(driver_tx.downgrade());
        let room = Room::from_static(b"room");
        let join = |table: &mut Subscriptions| {
            let (result_tx, mut result) = oneshot::channel();
            assert!(table.register_pending_join(1, 0, room.clone(), result_tx, 0));
            table.on_room_joined(1, Position::default());
            result.try_recv().unwrap().unwrap().into_guard()
        };
        let old = join(&mut table);
        assert!(table.interrupt_feed(0, &room));
        let (first, second) = (join(&mut table), join(&mut table));
        assert!(old.is_interrupted() && !first.is_interrupted());
        assert_eq!(driver_tx.strong_count(), 1);

        for (guard, ended_count) in [(old, 0), (first, 0), (second, 1)] {
            drop(guard);
            let Ok(DriverInput::Unsubscribe(feed)) = inputs.try_recv() else {
                panic!("the driver was not told");
            };
            table.on_unsubscribed(feed, 0);
            let ended = table.expire_joins_and_feeds(UNUSED_FEED_LINGER_MS);
            assert_eq!(ended.len(), ended_count);
        }
        assert_eq!(table.feed_count(), 0);
    }
}
