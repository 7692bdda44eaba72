//! Remembers which values of conflated rooms were deleted, because copies outlive the cache's: in the
//! shards' conflators, in forwarded frames, and on peers that missed the deletion.

use std::{collections::HashMap, sync::Arc};

use parking_lot::RwLock;
use tidings_common::{
    locks::StripedLocks,
    memory::{MemoryCharge, MemoryUse},
};

use super::RoomIndex;
use crate::event::{DeliveryMode, EncodedEmit};

const STRIPE_COUNT: usize = 64;

/// Memory of a deletion apart from its names, here and in the history.
const DELETION_OVERHEAD_BYTES: usize = 320;

type DeletionsByRoom = HashMap<Arc<str>, Vec<DeletedValue>>;

/// The latest deletion of each room.
#[derive(Debug, Default)]
pub(super) struct DeletedValues(StripedLocks<RwLock<DeletionsByRoom>, STRIPE_COUNT>);

#[derive(Debug)]
struct DeletedValue {
    namespace: Box<str>,
    below_version: u64,
    expires_ms: u64,
    _charge: MemoryCharge,
}

impl RoomIndex {
    /// Drops a room's values below a version, and rejects them until at least `expires_ms`.
    pub(crate) fn delete_values(
        &self,
        namespace: &str,
        room: &Arc<str>,
        below_version: u64,
        expires_ms: u64,
    ) {
        let mut stripe = self.deleted_values.0.stripe_for_key(&**room).write();
        let deletions = stripe.entry(room.clone()).or_default();
        if let Some(known) = deletions.iter_mut().find(|it| *it.namespace == *namespace) {
            known.below_version = known.below_version.max(below_version);
            known.expires_ms = known.expires_ms.max(expires_ms);
        } else {
            let bytes = DELETION_OVERHEAD_BYTES + 2 * (namespace.len() + room.len());
            deletions.reserve_exact(1);
            deletions.push(DeletedValue {
                namespace: namespace.into(),
                below_version,
                expires_ms,
                _charge: MemoryUse::Caches.charge(bytes),
            });
        }
        drop(stripe);
        if let Some(namespace) = self.namespaces.id_of(namespace) {
            self.latest_values
                .remove_if_older(namespace, room, None, below_version);
        }
    }

    /// Returns whether an emit is a conflated value that has been deleted.
    pub(crate) fn is_value_deleted(&self, emit: &EncodedEmit) -> bool {
        let DeliveryMode::Conflated { version, .. } = emit.delivery_mode else {
            return false;
        };
        let room = &*emit.rooms[0];
        let stripe = self.deleted_values.0.stripe_for_key(room).read();
        stripe.get(room).into_iter().flatten().any(|it| {
            version < it.below_version
                && self.namespaces.id_of(&it.namespace) == Some(emit.namespace_id)
        })
    }

    /// Forgets expired deletions, except in rooms with members, whose conflators may have the value.
    pub(crate) fn sweep_deleted_values(&self, now_ms: u64) {
        for stripe in &self.deleted_values.0.stripes {
            stripe.write().retain(|room, deletions| {
                let has_members = |namespace| self.shards_by_room.shard_mask(namespace, room) != 0;
                deletions.retain(|it| {
                    it.expires_ms > now_ms
                        || self
                            .namespaces
                            .id_of(&it.namespace)
                            .is_some_and(has_members)
                });
                !deletions.is_empty()
            });
        }
    }
}
