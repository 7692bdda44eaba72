//! Conflated rooms whose first members came. A node is told no values of rooms that it has no members
//! in, so it must ask what the others have.

use std::sync::{Arc, Mutex};

use tokio::sync::mpsc;

/// Rooms whose values are still to be asked for. Beyond it the next value must do.
const WAITING: usize = 16 << 10;

/// A room whose first member came: namespace and name.
pub(crate) type First = (Arc<str>, Arc<str>);

/// Where such rooms wait to be asked for.
#[derive(Debug)]
pub(crate) struct Firsts {
    sender: mpsc::Sender<First>,
    receiver: Mutex<Option<mpsc::Receiver<First>>>,
}

impl Default for Firsts {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(WAITING);
        Self {
            sender,
            receiver: Mutex::new(Some(receiver)),
        }
    }
}

impl Firsts {
    /// The first member of a conflated room came: its last value is asked for. Never waits.
    pub(crate) fn came(&self, namespace: &Arc<str>, room: &Arc<str>) {
        let _ = self.sender.try_send((namespace.clone(), room.clone()));
    }

    /// For whoever asks, who takes it once.
    pub(crate) fn take(&self) -> Option<mpsc::Receiver<First>> {
        let mut receiver = self.receiver.lock().ok()?;
        receiver.take()
    }
}
