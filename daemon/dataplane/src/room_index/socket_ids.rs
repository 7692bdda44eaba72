//! Tracks which shards have a socket with each id, since a socket is implicitly in the room of its id.

use std::{collections::HashMap, sync::Arc};

use parking_lot::RwLock;
use tidings_common::locks::StripedLocks;

use crate::ids::is_socket_id;

/// Node-wide registry of socket ids. A recovered socket shares its id with its predecessor, which may
/// be on another shard. A linked server joins the room of any id that has another form.
#[derive(Debug, Default)]
pub(crate) struct SocketIdRegistry(StripedLocks<RwLock<HashMap<Arc<str>, u64>>, 64>);

impl SocketIdRegistry {
    pub(crate) fn add(&self, id: &Arc<str>, shard: usize) {
        if is_socket_id(id) {
            let mut masks = self.0.stripe_for_key(&**id).write();
            *masks.entry(id.clone()).or_default() |= 1 << shard;
        }
    }

    pub(crate) fn remove(&self, id: &str, shard: usize) {
        let mut masks = self.0.stripe_for_key(id).write();
        if let Some(mask) = masks.get_mut(id) {
            *mask &= !(1 << shard);
            if *mask == 0 {
                masks.remove(id);
            }
        }
    }

    /// Returns the bitmask of shards that have a socket whose id is `room`.
    pub(crate) fn shard_mask(&self, room: &str) -> u64 {
        if !is_socket_id(room) {
            return 0;
        }
        let masks = self.0.stripe_for_key(room).read();
        masks.get(room).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::IdGenerator;

    #[test]
    fn id_stays_until_its_last_shard_has_removed_it() {
        let (registry, ids) = (SocketIdRegistry::default(), IdGenerator::new("a", 0));
        let id = ids.new_socket_id();
        registry.add(&id, 1);
        registry.add(&id, 63);
        assert_eq!(registry.shard_mask(&ids.new_socket_id()), 0);
        registry.remove(&id, 1);
        assert_eq!(registry.shard_mask(&id), 1 << 63);
        registry.remove(&id, 63);
        assert!(registry.0.stripes.iter().all(|it| it.read().is_empty()));
    }
}
