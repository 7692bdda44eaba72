//! The rooms whose emitters outpace most of their members on a shard.

use std::{
    collections::HashSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;

use crate::event::{EncodedEmit, NamespaceId};

/// A set that a shard writes and emitters read. It is empty unless most of the shard's clients
/// lag, and is cleared at each sweep.
#[derive(Debug, Default)]
pub(crate) struct LaggingRooms {
    /// Spares both sides the lock while the set is empty.
    has_rooms: AtomicBool,
    rooms: Mutex<HashSet<(NamespaceId, Arc<str>)>>,
}

impl LaggingRooms {
    pub(super) fn insert_rooms_of(&self, emit: &EncodedEmit) {
        self.rooms.lock().extend(rooms_of(emit));
        self.has_rooms.store(true, Relaxed);
    }

    pub(super) fn clear(&self) {
        if self.has_rooms.load(Relaxed) {
            self.has_rooms.store(false, Relaxed);
            *self.rooms.lock() = HashSet::new();
        }
    }

    pub(crate) fn contains_room_of(&self, emit: &EncodedEmit) -> bool {
        self.has_rooms.load(Relaxed) && {
            let rooms = self.rooms.lock();
            rooms_of(emit).any(|room| rooms.contains(&room))
        }
    }
}

fn rooms_of(emit: &EncodedEmit) -> impl Iterator<Item = (NamespaceId, Arc<str>)> {
    emit.rooms
        .iter()
        .map(|room| (emit.namespace_id, room.clone()))
}
