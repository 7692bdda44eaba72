//! Finds the connections behind rooms and users, so that a sender knows which of its commands no
//! client could see out of order.

use std::{
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    sync::Arc,
};

use super::Hub;
use crate::{
    event::BROADCAST_ROOM,
    shard::{context::DataPlane, target::Recipient},
};

/// Number of connections on a node above which a room counts as having everybody.
const MAX_CONNECTIONS: usize = 128;

/// Hashes of connections, or `None` for possibly everybody. A collision only causes a needless wait.
pub(crate) type Audience = Option<Vec<u32>>;

impl Hub {
    /// Returns the audience on this node of each of `recipients`.
    pub(crate) async fn find_audiences(
        &self,
        plane: &DataPlane,
        recipients: Arc<[Recipient]>,
    ) -> Vec<Audience> {
        let shared = recipients.clone();
        let shards = self
            .query_shards(move |state| {
                (
                    state.index,
                    state
                        .queries()
                        .find_connections(&shared, MAX_CONNECTIONS + 1),
                )
            })
            .await;
        let subscriptions = &plane.linked_servers.subscriptions;
        let audience_of = |(index, recipient): (usize, &Recipient)| {
            // The members that a linked server holds itself are unknown.
            if let Recipient::Room(namespace, room) = recipient
                && !subscriptions
                    .subscribers(namespace, &[&**room, BROADCAST_ROOM])
                    .is_empty()
            {
                return None;
            }
            let connections = shards.iter().flat_map(|(shard, found)| {
                found[index]
                    .iter()
                    .map(move |key| short_hash((plane.node_name(), shard, key)))
            });
            Some(connections.collect::<Vec<_>>()).filter(|it| it.len() <= MAX_CONNECTIONS)
        };
        recipients.iter().enumerate().map(audience_of).collect()
    }
}

/// Returns a hash that is the same for equal values within this process.
pub(crate) fn short_hash(value: impl std::hash::Hash) -> u32 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value) as u32
}
