//! Conflated rooms whose first members came. A node is told no values of rooms that it has no members
//! in, so it must ask what the others have.

use std::sync::{Arc, Mutex};

use tokio::sync::mpsc;

/// Rooms whose values are still to be asked for. Beyond it the next value must do.
const QUEUE_CAPACITY: usize = 16 << 10;

/// A room whose first member came: namespace and name.
pub(crate) type NamespacedRoom = (Arc<str>, Arc<str>);

/// Where such rooms wait to be asked for.
#[derive(Debug)]
pub(crate) struct FirstMemberQueue {
    sender: mpsc::Sender<NamespacedRoom>,
    receiver: Mutex<Option<mpsc::Receiver<NamespacedRoom>>>,
}

impl Default for FirstMemberQueue {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
        Self {
            sender,
            receiver: Mutex::new(Some(receiver)),
        }
    }
}

impl FirstMemberQueue {
    /// The first member of a conflated room came: its last value is asked for. Never waits.
    pub(crate) fn push(&self, namespace: &Arc<str>, room: &Arc<str>) {
        let _ = self.sender.try_send((namespace.clone(), room.clone()));
    }

    /// For whoever asks, who takes it once.
    pub(crate) fn take_receiver(&self) -> Option<mpsc::Receiver<NamespacedRoom>> {
        let mut receiver = self.receiver.lock().ok()?;
        receiver.take()
    }
}
