//! Reference-counted room subscriptions of this node's sockets.

mod pending;
mod subscription;

use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use hashbrown::{HashTable, hash_table::OccupiedEntry};
use tokio::sync::mpsc;

use self::pending::PendingJoins;
pub(super) use self::pending::{SubscribeResultReceiver, SubscribeResultSender};
pub(super) use self::subscription::SharedFeed;
pub use self::subscription::{FeedGuard, RoomSubscription};
use super::input::DriverInput;
use crate::slots::{Position, Room, SlotNo};

/// Time for which a room's feed stays open after its last subscriber leaves, since clients often
/// reconnect.
const UNUSED_FEED_LINGER_MS: u64 = 2000;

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

/// All room feeds that this node receives or has requested.
pub(super) struct Subscriptions {
    driver_tx: mpsc::WeakUnboundedSender<DriverInput>,
    /// Hashed by room.
    feeds: HashTable<RoomFeed>,
    hasher: RandomState,
    pending_joins: PendingJoins,
    /// Rooms without subscribers, ordered by the time at which their feeds end.
    unused_feed_deadlines: VecDeque<(u64, Arc<SharedFeed>)>,
}

impl Subscriptions {
    pub(super) fn new(driver_tx: mpsc::WeakUnboundedSender<DriverInput>) -> Self {
        Self {
            driver_tx,
            feeds: HashTable::new(),
            hasher: RandomState::new(),
            pending_joins: PendingJoins::default(),
            unused_feed_deadlines: VecDeque::new(),
        }
    }

    /// Registers a subscription request, and returns an id for the join of each room. There are none
    /// if all `History` handles are gone.
    pub(super) fn register_pending_join(
        &mut self,
        rooms: &[(SlotNo, Room)],
        result_tx: SubscribeResultSender,
        now_ms: u64,
    ) -> Range<u64> {
        if self.driver_tx.strong_count() == 0 {
            return 0..0;
        }
        let rooms = rooms
            .iter()
            .map(|(slot, room)| (self.add_subscriber(*slot, room), None));
        let rooms = rooms.collect();
        self.pending_joins.insert(rooms, result_tx, now_ms)
    }

    fn add_subscriber(&mut self, slot: SlotNo, room: &Room) -> FeedGuard {
        let entry = self.feeds.entry(
            self.hasher.hash_one(room),
            |it| it.is_for(slot, room),
            |it| self.hasher.hash_one(&it.shared.room),
        );
        let new_feed = || RoomFeed {
            shared: Arc::new(SharedFeed {
                slot,
                room: room.clone(),
                is_interrupted: AtomicBool::new(false),
                driver_tx: self.driver_tx.clone(),
            }),
            subscriber_count: 0,
            linger_until_ms: 0,
        };
        let room_feed = entry.or_insert_with(new_feed).into_mut();
        room_feed.subscriber_count += 1;
        FeedGuard::new(room_feed.shared.clone())
    }

    /// Completes the join of one room, which starts at the given position.
    pub(super) fn on_room_joined(&mut self, request_id: u64, start: Position) {
        self.pending_joins.on_room_joined(request_id, start);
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
        self.pending_joins.reject_waiting_for(&feed);
        true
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
        self.pending_joins.reject_expired(now_ms);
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
    use tokio::sync::oneshot;

    use super::*;
    use crate::HistoryError;

    fn request(
        table: &mut Subscriptions,
        rooms: &[&'static str],
    ) -> (u64, SubscribeResultReceiver) {
        let rooms: Vec<_> = rooms.iter().map(|it| (0, Room::from(*it))).collect();
        let (result_tx, result) = oneshot::channel();
        (
            table.register_pending_join(&rooms, result_tx, 0).start,
            result,
        )
    }

    #[test]
    fn a_request_waits_for_all_its_rooms() {
        let (driver_tx, mut inputs) = mpsc::unbounded_channel();
        let mut table = Subscriptions::new(driver_tx.downgrade());
        let at = |seq| Position {
            seq,
            ..Position::default()
        };
        assert!(
            request(&mut table, &[])
                .1
                .try_recv()
                .unwrap()
                .unwrap()
                .is_empty()
        );
        let (first, mut joined) = request(&mut table, &["a", "b"]);
        let (second, mut failed) = request(&mut table, &["c", "b"]);
        table.on_room_joined(first + 1, at(2));
        table.interrupt_feed(0, &"b".into());
        assert_eq!(
            failed.try_recv().unwrap().unwrap_err(),
            HistoryError::SlotUnavailable
        );
        let unsubscribed = std::iter::from_fn(|| inputs.try_recv().ok());
        assert_eq!(unsubscribed.count(), 2);

        table.on_room_joined(second, at(9));
        assert!(joined.try_recv().is_err());
        table.on_room_joined(first, at(1));
        let joined = joined.try_recv().unwrap().unwrap();
        let states = joined
            .iter()
            .map(|it| (it.start_position(), it.is_interrupted()));
        assert!(states.eq([(at(1), false), (at(2), true)]));
        assert!(table.is_idle());
    }

    #[test]
    fn a_feed_ends_only_after_its_own_last_guard() {
        let (driver_tx, mut inputs) = mpsc::unbounded_channel();
        let mut table = Subscriptions::new(driver_tx.downgrade());
        let room = Room::from_static(b"room");
        let join = |table: &mut Subscriptions| {
            let (id, mut result) = request(table, &["room"]);
            table.on_room_joined(id, Position::default());
            result.try_recv().unwrap().unwrap().remove(0).into_guard()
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
