//! Queue of conflated rooms that just got their first member on this node. Peers send no values for
//! rooms without members, so the latest value must be fetched.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};

/// Maximum number of queued rooms. On overflow, all rooms are refreshed.
const QUEUE_CAPACITY: usize = 16 << 10;

/// A namespace name and a room name.
pub(crate) type NamespacedRoom = (Arc<str>, Arc<str>);

/// Rooms whose latest value is to be fetched from peers.
#[derive(Debug)]
pub(crate) struct LatestValueFetchQueue {
    sender: mpsc::Sender<NamespacedRoom>,
    receiver: Mutex<Option<mpsc::Receiver<NamespacedRoom>>>,
    refresh_requested: Notify,
}

impl Default for LatestValueFetchQueue {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
        Self {
            sender,
            receiver: Mutex::new(Some(receiver)),
            refresh_requested: Notify::new(),
        }
    }
}

impl LatestValueFetchQueue {
    /// Queues a room for fetching. Never blocks.
    pub(crate) fn push(&self, namespace: &Arc<str>, room: &Arc<str>) {
        if self
            .sender
            .try_send((namespace.clone(), room.clone()))
            .is_err()
        {
            self.request_refresh();
        }
    }

    /// Requests a fetch for all rooms with members, because values may have been missed.
    pub(crate) fn request_refresh(&self) {
        self.refresh_requested.notify_one();
    }

    pub(crate) async fn wait_for_refresh_request(&self) {
        self.refresh_requested.notified().await;
    }

    /// Takes the receiving end. Returns `None` after the first call.
    pub(crate) fn take_receiver(&self) -> Option<mpsc::Receiver<NamespacedRoom>> {
        let mut receiver = self.receiver.lock();
        receiver.take()
    }
}
