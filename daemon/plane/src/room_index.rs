//! What all shards of a node know of its rooms.

mod latest_values;
pub(crate) mod namespaces;
mod presence;
mod registry;

pub(crate) use latest_values::LatestValues;
pub(crate) use namespaces::{NO_NAMESPACE, Namespaces};
pub(crate) use presence::{PeerProgress, Presence, PresenceEvent, PresencePage, RoomUser};
pub(crate) use registry::RoomRegistry;

/// Shared by the shards and whoever emits to them.
#[derive(Debug, Default)]
pub struct RoomIndex {
    /// Which shards have members of which rooms.
    pub registry: RoomRegistry,
    /// The last value of conflated rooms.
    pub(crate) latest_values: LatestValues,
    pub(crate) namespaces: Namespaces,
    /// Which users are in the rooms of channels with presence.
    pub(crate) presence: Presence,
}
