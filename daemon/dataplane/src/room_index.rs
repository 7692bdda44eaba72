//! Room state that all shards of a node share.

mod latest_values;
pub(crate) mod namespaces;
mod presence;
mod registry;

pub(crate) use latest_values::LatestValues;
pub(crate) use namespaces::{Namespaces, UNKNOWN_NAMESPACE_ID};
pub(crate) use presence::{
    PeerSyncProgress, Presence, PresenceChangePage, PresenceEvent, UserInRoom,
};
pub(crate) use registry::RoomRegistry;

/// Node-wide index of namespaces, rooms, latest values and presence, shared by shards and emitters.
#[derive(Debug, Default)]
pub struct RoomIndex {
    /// The shards that have members in each room.
    pub shards_by_room: RoomRegistry,
    /// The latest value of each conflated room.
    pub(crate) latest_values: LatestValues,
    pub(crate) namespaces: Namespaces,
    /// The users in each room that has presence enabled.
    pub(crate) presence: Presence,
}
