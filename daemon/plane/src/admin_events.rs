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

pub(crate) use event::{Named, What, shown_data, shown_event};
pub use event::{Note, event};
pub(crate) use token_bucket::Bucket;
pub use view::Seen;

/// Sockets that one look shows: pages do not take many more.
pub const SHOWN: usize = 1000;

/// Notes that wait; what comes beyond is lost, and looked up anew.
const WAITING: usize = 4096;

/// Where shards leave their notes.
pub struct Notes {
    /// The namespace of those who look.
    pub namespace: String,
    notes: mpsc::Sender<Note>,
    lost: AtomicBool,
}

impl Notes {
    /// A place for notes, and the way to take them.
    pub fn new(namespace: String) -> (Self, mpsc::Receiver<Note>) {
        let (notes, told) = mpsc::channel(WAITING);
        let lost = AtomicBool::new(false);
        let notes = Self {
            namespace,
            notes,
            lost,
        };
        (notes, told)
    }

    /// Takes a note of a shard; false if there is no room.
    pub(crate) fn tell(&self, note: Note) -> bool {
        self.notes.try_send(note).is_ok()
    }

    /// Whether few notes wait, so that more may come than must.
    pub(crate) fn is_idle(&self) -> bool {
        self.notes.capacity() > WAITING / 2
    }

    /// What is shown is not all right any more.
    pub(crate) fn lose(&self) {
        self.lost.store(true, Relaxed);
    }

    /// Whether it was so since this was asked last.
    pub fn take_lost(&self) -> bool {
        self.lost.swap(false, Relaxed)
    }
}
