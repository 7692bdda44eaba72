//! The handles with which sockets keep a room's feed open.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::mpsc;

use crate::input::DriverInput;
use crate::slots::{Position, Room, SlotNo};

/// A confirmed subscription to a room, which keeps the room's feed open.
#[derive(Debug)]
pub struct RoomSubscription {
    pub(super) guard: FeedGuard,
    pub(super) start_position: Position,
}

/// Keeps a room's feed to this node open. The feed ends shortly after its last guard is dropped.
pub struct FeedGuard {
    pub(super) feed: Arc<SharedFeed>,
    /// Copy of the feed's slot, because sockets search their guards by slot.
    slot: SlotNo,
}

/// One feed of a room, from its first subscription until it ends or is interrupted.
pub(crate) struct SharedFeed {
    pub(super) slot: SlotNo,
    pub(super) room: Room,
    pub(super) is_interrupted: AtomicBool,
    /// Weak, because the driver holds the feed and stops when its last sender is gone.
    pub(super) driver_tx: mpsc::WeakUnboundedSender<DriverInput>,
}

impl RoomSubscription {
    /// Returns the room's slot.
    pub fn slot(&self) -> SlotNo {
        self.guard.slot()
    }

    /// Returns the subscribed room.
    pub fn room(&self) -> &Room {
        self.guard.room()
    }

    /// Returns the position at which the subscription starts. Exactly the entries after it are
    /// delivered.
    pub fn start_position(&self) -> Position {
        self.start_position
    }

    /// Returns whether the feed was interrupted, after which it delivers nothing more.
    pub fn is_interrupted(&self) -> bool {
        self.guard.is_interrupted()
    }

    /// Drops the start position, for a caller that tracks its own.
    pub fn into_guard(self) -> FeedGuard {
        self.guard
    }
}

impl FeedGuard {
    pub(super) fn new(feed: Arc<SharedFeed>) -> Self {
        let slot = feed.slot;
        Self { feed, slot }
    }

    /// Returns the room's slot.
    pub fn slot(&self) -> SlotNo {
        self.slot
    }

    /// Returns the feed's room.
    pub fn room(&self) -> &Room {
        &self.feed.room
    }

    /// Returns whether the feed was interrupted, after which it delivers nothing more.
    pub fn is_interrupted(&self) -> bool {
        self.feed.is_interrupted.load(Ordering::Acquire)
    }
}

impl fmt::Debug for FeedGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FeedGuard")
            .field("slot", &self.slot)
            .finish_non_exhaustive()
    }
}

impl Drop for FeedGuard {
    fn drop(&mut self) {
        if let Some(driver_tx) = self.feed.driver_tx.upgrade() {
            // Sending fails only if the driver has stopped.
            let _ = driver_tx.send(DriverInput::Unsubscribe(self.feed.clone()));
        }
    }
}
