//! Room state that all shards of a node share.

mod deleted_values;
mod latest_values;
pub(crate) mod namespaces;
mod presence;
mod registry;
mod socket_ids;
mod value_contents;

pub(crate) use latest_values::{LatestValue, LatestValues};
pub(crate) use namespaces::{Namespaces, UNKNOWN_NAMESPACE_ID};
pub use presence::{
    EntryChange, EntryStatus, LEAVE_GRACE_PERIOD, Presence, PresenceEntry, ReporterEntry,
    SocketEntry, SocketPhase, StateEntry, UserInRoom,
};
pub(crate) use presence::{EntryEdit, PeerSyncProgress, PresenceChangePage, PresenceEvent};
pub(crate) use registry::RoomRegistry;
pub(crate) use socket_ids::SocketIdRegistry;
pub(crate) use value_contents::ValueContent;

use std::sync::Arc;

use crate::event::EncodedEmit;

/// Node-wide index of namespaces, rooms, latest values and presence, shared by shards and emitters.
#[derive(Debug)]
pub struct RoomIndex {
    /// The shards that have members in each room.
    pub shards_by_room: RoomRegistry,
    pub(crate) shards_by_socket_id: Arc<SocketIdRegistry>,
    /// The latest value of each conflated room.
    pub(crate) latest_values: LatestValues,
    deleted_values: deleted_values::DeletedValues,
    pub(crate) namespaces: Namespaces,
    /// The presence entries of all nodes.
    pub presence: Presence,
}

impl RoomIndex {
    /// Creates an empty index that keeps up to `max_last_value_bytes` of conflated rooms' values.
    pub fn new(max_last_value_bytes: usize) -> Self {
        Self {
            shards_by_room: RoomRegistry::default(),
            shards_by_socket_id: Arc::default(),
            latest_values: LatestValues::new(max_last_value_bytes),
            deleted_values: deleted_values::DeletedValues::default(),
            namespaces: Namespaces::default(),
            presence: Presence::default(),
        }
    }

    /// Evicts last values if storing `newest` has exceeded their limit.
    pub(crate) fn enforce_last_value_limit(&self, newest: &EncodedEmit) {
        self.latest_values
            .enforce_limit(newest, &self.shards_by_room);
    }

    /// Returns the estimated memory of presence, which has the entries of all nodes.
    pub fn presence_bytes(&self) -> usize {
        self.presence.memory_bytes()
    }

    /// Evicts the last values of all rooms without members.
    pub fn evict_unused_last_values(&self) {
        self.latest_values.evict_unused(&self.shards_by_room);
    }

    /// Returns the number of last values that have been evicted.
    pub fn evicted_last_value_count(&self) -> u64 {
        self.latest_values.evicted_count()
    }
}
