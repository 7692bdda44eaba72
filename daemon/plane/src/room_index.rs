//! What all shards of a node know of its rooms.

mod latest_values;
pub(crate) mod namespaces;
mod presence;
mod registry;

pub(crate) use latest_values::Latest;
pub(crate) use namespaces::{NOWHERE, Namespaces};
pub(crate) use presence::{Heard, Page, Person, Presence, Told};
pub(crate) use registry::Registry;

/// Shared by the shards and whoever emits to them.
#[derive(Debug, Default)]
pub struct Board {
    /// Which shards have members of which rooms.
    pub registry: Registry,
    /// The last value of conflated rooms.
    pub(crate) latest: Latest,
    pub(crate) namespaces: Namespaces,
    /// Which users are in the rooms of channels with presence.
    pub(crate) presence: Presence,
}
