//! Queue of conflated rooms that just got their first member on this node. Peers send no values for
//! rooms without members, so the latest value must be fetched.

use std::sync::{Arc, Mutex};

use tokio::sync::mpsc;

/// Maximum number of queued rooms. On overflow, the new member waits for the room's next value.
const QUEUE_CAPACITY: usize = 16 << 10;

/// A namespace name and a room name.
pub(crate) type NamespacedRoom = (Arc<str>, Arc<str>);

/// Rooms whose latest value is to be fetched from peers.
#[derive(Debug)]
pub(crate) struct LatestValueFetchQueue {
    sender: mpsc::Sender<NamespacedRoom>,
    receiver: Mutex<Option<mpsc::Receiver<NamespacedRoom>>>,
}

impl Default for LatestValueFetchQueue {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
        Self {
            sender,
            receiver: Mutex::new(Some(receiver)),
        }
    }
}

impl LatestValueFetchQueue {
    /// Queues a room for fetching. Never blocks.
    pub(crate) fn push(&self, namespace: &Arc<str>, room: &Arc<str>) {
        let _ = self.sender.try_send((namespace.clone(), room.clone()));
    }

    /// Takes the receiving end. Returns `None` after the first call.
    pub(crate) fn take_receiver(&self) -> Option<mpsc::Receiver<NamespacedRoom>> {
        let mut receiver = self.receiver.lock().ok()?;
        receiver.take()
    }
}
