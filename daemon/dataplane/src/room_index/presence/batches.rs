//! PURE: collects the presence changes of rooms whose events are batched.
//!
//! The first change in a quiet room is due at once. Later ones wait until the room's interval has
//! passed since its last batch.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
    time::{Duration, Instant},
};

use tidings_common::claims::Claims;

use super::{NamespacedRoom, StateEntry};

/// The net changes of one room since its last batch. No user is in both `joined` and `left`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PresenceChanges {
    pub(crate) joined: BTreeMap<Arc<str>, Claims>,
    pub(crate) left: BTreeSet<Arc<str>>,
}

/// The presence events of one room that have not been sent yet.
#[derive(Debug, Default)]
pub(super) struct Batch {
    pub(super) changes: PresenceChanges,
    /// The sockets that wait for the list of users.
    pub(super) new_sockets: Vec<Arc<str>>,
    /// The newest change of each socket's state.
    pub(super) states: BTreeMap<Arc<str>, Arc<StateEntry>>,
    interval: Duration,
}

/// The batches of all rooms that have changed within their interval.
#[derive(Debug, Default)]
pub(super) struct Batches {
    by_room: HashMap<NamespacedRoom, Batch>,
    due_times: BTreeSet<(Instant, NamespacedRoom)>,
}

impl PresenceChanges {
    pub(super) fn add_join(&mut self, user: Arc<str>, claims: Claims) {
        if !self.left.remove(&user) {
            self.joined.insert(user, claims);
        }
    }

    pub(super) fn add_leave(&mut self, user: Arc<str>) {
        if self.joined.remove(&user).is_none() {
            self.left.insert(user);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.joined.is_empty() && self.left.is_empty()
    }
}

impl Batches {
    /// Returns the batch that a room's next change belongs to. A new one is due at `due_at`.
    pub(super) fn open(
        &mut self,
        room: NamespacedRoom,
        interval: Duration,
        due_at: Instant,
    ) -> &mut Batch {
        self.by_room.entry(room).or_insert_with_key(|room| {
            self.due_times.insert((due_at, room.clone()));
            Batch {
                interval,
                ..Batch::default()
            }
        })
    }

    pub(super) fn get(&self, room: &NamespacedRoom) -> Option<&Batch> {
        self.by_room.get(room)
    }

    /// Removes a batch that is due, and starts its room's interval.
    pub(super) fn pop_due(&mut self, now: Instant) -> Option<(NamespacedRoom, Batch)> {
        while self.next_due_time()? <= now {
            let (_, room) = self.due_times.pop_first()?;
            let batch = self.by_room.remove(&room)?;
            if !batch.changes.is_empty()
                || !batch.new_sockets.is_empty()
                || !batch.states.is_empty()
            {
                self.open(room.clone(), batch.interval, now + batch.interval);
                return Some((room, batch));
            }
        }
        None
    }

    pub(super) fn next_due_time(&self) -> Option<Instant> {
        self.due_times.first().map(|(at, _)| *at)
    }
}
