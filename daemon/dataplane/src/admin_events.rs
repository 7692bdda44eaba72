//! Events that shards report to the Admin UI, only while an admin is connected.
//!
//! | module | contents |
//! |---|---|
//! | `event` | PURE: admin events, and their conversion to Socket.IO events |
//! | `view` | PURE: a socket as the Admin UI displays it |
//! | `redact` | PURE: removes secrets from a handshake |
//! | `token_bucket` | PURE: rate limiter |

mod event;
mod redact;
mod token_bucket;
mod view;

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use tokio::sync::mpsc;

pub use event::{AdminEvent, build_event};
pub(crate) use event::{
    AdminEventKind, NamespacedSocketId, truncated_client_event_json, truncated_event_json,
};
pub(crate) use token_bucket::TokenBucket;
pub use view::AdminSocketView;

/// Maximum number of sockets in one listing; the Admin UI cannot handle many more.
pub const MAX_LISTED_SOCKETS: usize = 1000;

/// Capacity of the queue. On overflow, events are dropped and the Admin UI reloads its state.
const QUEUE_CAPACITY: usize = 4096;

/// Bounded queue of events from the shards to the Admin UI.
pub struct AdminEventQueue {
    /// The Admin UI's own namespace.
    pub admin_namespace: String,
    sender: mpsc::Sender<AdminEvent>,
    has_overflowed: AtomicBool,
}

impl AdminEventQueue {
    /// Creates the queue and its receiver.
    pub fn new(admin_namespace: String) -> (Self, mpsc::Receiver<AdminEvent>) {
        let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
        let has_overflowed = AtomicBool::new(false);
        let sender = Self {
            admin_namespace,
            sender,
            has_overflowed,
        };
        (sender, receiver)
    }

    /// Queues an event. Returns `false` if the queue is full.
    pub(crate) fn try_send(&self, event: AdminEvent) -> bool {
        self.sender.try_send(event).is_ok()
    }

    /// Returns whether the queue is less than half full, so that it can also take events that the
    /// Admin UI could do without.
    pub(crate) fn has_spare_capacity(&self) -> bool {
        self.sender.capacity() > QUEUE_CAPACITY / 2
    }

    /// Records that a state change was dropped, which leaves the Admin UI out of date.
    pub(crate) fn mark_overflowed(&self) {
        self.has_overflowed.store(true, Relaxed);
    }

    /// Returns and clears the overflow flag.
    pub fn take_overflow_flag(&self) -> bool {
        self.has_overflowed.swap(false, Relaxed)
    }
}
