//! What shards tell while somebody looks by the admin UI. While nobody does, they tell nothing.
//!
//! | module | what it is |
//! |---|---|
//! | `note` | PURE: what has happened, and the events that it becomes |
//! | `view` | PURE: a socket as the page shows it |
//! | `redact` | PURE: what is left out of it |
//! | `bucket` | PURE: so many things in a second |

mod event;
mod redact;
mod token_bucket;
mod view;

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use tokio::sync::mpsc;

pub use event::{AdminEvent, event};
pub(crate) use event::{AdminEventKind, SocketName, truncated_data, truncated_event};
pub(crate) use token_bucket::TokenBucket;
pub use view::AdminSocketView;

/// Sockets that one look shows: pages do not take many more.
pub const MAX_LISTED_SOCKETS: usize = 1000;

/// Notes that wait; what comes beyond is lost, and looked up anew.
const QUEUE_CAPACITY: usize = 4096;

/// Where shards leave their notes.
pub struct AdminEventQueue {
    /// The namespace of those who look.
    pub namespace: String,
    sender: mpsc::Sender<AdminEvent>,
    overflowed: AtomicBool,
}

impl AdminEventQueue {
    /// A place for notes, and the way to take them.
    pub fn new(namespace: String) -> (Self, mpsc::Receiver<AdminEvent>) {
        let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
        let overflowed = AtomicBool::new(false);
        let sender = Self {
            namespace,
            sender,
            overflowed,
        };
        (sender, receiver)
    }

    /// Takes a note of a shard; false if there is no room.
    pub(crate) fn try_send(&self, event: AdminEvent) -> bool {
        self.sender.try_send(event).is_ok()
    }

    /// Whether few notes wait, so that more may come than must.
    pub(crate) fn has_spare_capacity(&self) -> bool {
        self.sender.capacity() > QUEUE_CAPACITY / 2
    }

    /// What is shown is not all right any more.
    pub(crate) fn mark_overflowed(&self) {
        self.overflowed.store(true, Relaxed);
    }

    /// Whether it was so since this was asked last.
    pub fn take_overflowed(&self) -> bool {
        self.overflowed.swap(false, Relaxed)
    }
}
