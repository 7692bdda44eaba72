//! Rooms that sockets of this node listen to, with the number of listeners.

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::{mpsc, oneshot};

use super::HistoryError;
use super::input::DriverInput;
use crate::slots::{Position, Room, SlotNo};

/// How long a room that nobody listens to any more is fed: clients come back.
const LINGER_MS: u64 = 2000;
/// How long a join waits for an owner.
const SUBSCRIBE_TIMEOUT_MS: u64 = 3000;

/// A room that is fed to this node. When the last that listens to it is dropped, the feed ends
/// after a moment.
pub struct RoomSubscription {
    slot: SlotNo,
    room: Room,
    start: Position,
    interrupted: Arc<AtomicBool>,
    inputs: mpsc::UnboundedSender<DriverInput>,
}

impl RoomSubscription {
    /// The room's slot.
    pub fn slot(&self) -> SlotNo {
        self.slot
    }

    /// The room.
    pub fn room(&self) -> &Room {
        &self.room
    }

    /// Nothing up to here will come any more, all after will.
    pub fn start(&self) -> Position {
        self.start
    }

    /// Whether the feed was cut: nothing comes for this any more.
    pub fn is_interrupted(&self) -> bool {
        self.interrupted.load(Ordering::Acquire)
    }

    /// Which feed of the room it is.
    pub(super) fn feed(&self) -> FeedHandle {
        FeedHandle(self.interrupted.clone())
    }
}

impl fmt::Debug for RoomSubscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("Listening");
        debug.field("slot", &self.slot).field("at", &self.start);
        debug.finish_non_exhaustive()
    }
}

impl Drop for RoomSubscription {
    fn drop(&mut self) {
        let (slot, room, feed) = (self.slot, self.room.clone(), self.feed());
        // Nobody is there once the driver has ended.
        let _ = self
            .inputs
            .send(DriverInput::Unsubscribe { slot, room, feed });
    }
}

/// One feed of a room, from a first join to the end or a cut.
#[derive(Clone, Debug)]
pub(super) struct FeedHandle(Arc<AtomicBool>);

impl FeedHandle {
    fn is_same(&self, other: &Arc<AtomicBool>) -> bool {
        Arc::ptr_eq(&self.0, other)
    }
}

/// How a join is answered.
pub(super) type SubscribeSender = oneshot::Sender<Result<RoomSubscription, HistoryError>>;

#[derive(Default)]
struct RoomFeed {
    interrupted: Arc<AtomicBool>,
    subscribers: usize,
    /// Until when it is fed though nobody listens.
    linger_until_ms: u64,
}

struct PendingJoin {
    subscription: RoomSubscription,
    tx: SubscribeSender,
    deadline_ms: u64,
}

/// All rooms that this node is fed, or has asked for.
pub(super) struct Subscriptions {
    inputs: mpsc::WeakUnboundedSender<DriverInput>,
    feeds: HashMap<(SlotNo, Room), RoomFeed>,
    pending: HashMap<u64, PendingJoin>,
    /// Rooms without listeners, by when they are left.
    lingering: VecDeque<(u64, SlotNo, Room)>,
}

impl Subscriptions {
    pub(super) fn new(inputs: mpsc::WeakUnboundedSender<DriverInput>) -> Self {
        Self {
            inputs,
            feeds: HashMap::new(),
            pending: HashMap::new(),
            lingering: VecDeque::new(),
        }
    }

    /// Somebody wants to listen; false if nobody is there to be answered.
    pub(super) fn join(
        &mut self,
        request_id: u64,
        slot: SlotNo,
        room: Room,
        tx: SubscribeSender,
        now_ms: u64,
    ) -> bool {
        let Some(inputs) = self.inputs.upgrade() else {
            return false;
        };
        let room_feed = self.feeds.entry((slot, room.clone())).or_default();
        room_feed.subscribers += 1;
        let subscription = RoomSubscription {
            slot,
            room,
            start: Position::default(),
            interrupted: room_feed.interrupted.clone(),
            inputs,
        };
        let deadline_ms = now_ms + SUBSCRIBE_TIMEOUT_MS;
        let waiting = PendingJoin {
            subscription,
            tx,
            deadline_ms,
        };
        self.pending.insert(request_id, waiting);
        true
    }

    /// The room is fed from here on. Whoever does not wait any more drops its guard.
    pub(super) fn on_joined(&mut self, request_id: u64, start: Position) {
        if let Some(mut waiting) = self.pending.remove(&request_id) {
            waiting.subscription.start = start;
            let _ = waiting.tx.send(Ok(waiting.subscription));
        }
    }

    /// A guard was dropped.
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
            .filter(|room_feed| feed.is_same(&room_feed.interrupted))
        else {
            return;
        };
        room_feed.subscribers -= 1;
        if room_feed.subscribers == 0 {
            room_feed.linger_until_ms = now_ms + LINGER_MS;
            self.lingering
                .push_back((room_feed.linger_until_ms, slot, key.1));
        }
    }

    /// Whether it is still this feed that the room has.
    pub(super) fn is_current_feed(&self, slot: SlotNo, room: &Room, feed: &FeedHandle) -> bool {
        let room_feed = self.feeds.get(&(slot, room.clone()));
        room_feed.is_some_and(|room_feed| feed.is_same(&room_feed.interrupted))
    }

    /// A room's feed has ended; true if there was one.
    pub(super) fn interrupt(&mut self, slot: SlotNo, room: &Room) -> bool {
        let Some(room_feed) = self.feeds.remove(&(slot, room.clone())) else {
            return false;
        };
        room_feed.interrupted.store(true, Ordering::Release);
        let waiting = self.pending.iter();
        let waiting = waiting
            .filter(|(_, it)| Arc::ptr_eq(&it.subscription.interrupted, &room_feed.interrupted));
        for request_id in waiting
            .map(|(request_id, _)| *request_id)
            .collect::<Vec<_>>()
        {
            self.reject(request_id);
        }
        true
    }

    fn reject(&mut self, request_id: u64) {
        if let Some(waiting) = self.pending.remove(&request_id) {
            let _ = waiting.tx.send(Err(HistoryError::Unavailable));
        }
    }

    /// Whether nobody waits to be fed.
    pub(super) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    /// Turns away who has waited for too long; returns the rooms that are to be left.
    pub(super) fn tick(&mut self, now_ms: u64) -> Vec<(SlotNo, Room)> {
        let waiting = self.pending.iter();
        let late = waiting.filter(|(_, it)| now_ms >= it.deadline_ms || it.tx.is_closed());
        for request_id in late.map(|(request_id, _)| *request_id).collect::<Vec<_>>() {
            self.reject(request_id);
        }
        let mut expired = Vec::new();
        while self.lingering.front().is_some_and(|it| it.0 <= now_ms)
            && let Some((_, slot, room)) = self.lingering.pop_front()
        {
            let key = (slot, room);
            let is_expired = |room_feed: &RoomFeed| {
                room_feed.subscribers == 0 && room_feed.linger_until_ms <= now_ms
            };
            if self.feeds.get(&key).is_some_and(is_expired) {
                self.feeds.remove(&key);
                expired.push(key);
            }
        }
        expired
    }
}
