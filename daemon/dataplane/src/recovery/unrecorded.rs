//! Stores tombstones for the removals that a socket's record lacked when its connection ended.

use std::sync::Arc;

use tidings_common::clock::now_ms;
use tidings_storage::{Removal, RemovalSubject, ReplicatedRecord};

use super::service::RecoveryService;
use crate::handler::BoxFuture;

/// Pushes tombstones to the peers. If it is given a socket id, another connection has recovered that
/// socket, whose transport it must then close so that the next recovery applies the tombstones.
pub(crate) type RemovalReplicator =
    Box<dyn Fn(Vec<ReplicatedRecord>, Option<Arc<str>>) -> BoxFuture<()> + Send + Sync>;

/// The rooms that a closed socket was removed from, and that its record may still have.
pub(crate) struct UnrecordedRemovals {
    pub(crate) namespace: Arc<str>,
    pub(crate) socket_id: Arc<str>,
    /// Each room, with the time of its removal in Unix milliseconds.
    pub(crate) rooms: Vec<(Arc<str>, u64)>,
    /// Whether another connection has taken the record over.
    pub(crate) is_replaced: bool,
}

impl RecoveryService {
    /// Sets the way in which tombstones reach peers ahead of anti-entropy. Later calls do nothing.
    pub(crate) fn set_removal_replicator(&self, replicator: RemovalReplicator) {
        let _ = self.removal_replicator.set(replicator);
    }

    /// Keeps a socket from recovering the rooms of `removals`.
    pub(crate) async fn store_unrecorded_removals(&self, removals: UnrecordedRemovals) {
        let (stored, expires_ms) = (removals.to_removals(), self.removal_expiry_ms(now_ms()));
        let tombstones = stored
            .iter()
            .map(|it| ReplicatedRecord::Revocation(it.to_tombstone(expires_ms)))
            .collect();
        let storing = self.store_removals(stored, expires_ms);
        if let Some(push) = self.removal_replicator.get() {
            push(
                tombstones,
                removals.is_replaced.then_some(removals.socket_id),
            )
            .await;
        }
        // A failure is logged already.
        let _ = storing.await;
    }
}

impl UnrecordedRemovals {
    fn to_removals(&self) -> Vec<Removal> {
        let removals = self.rooms.iter().map(|(room, removed_ms)| Removal {
            subject: RemovalSubject::Member(self.socket_id.to_string()),
            namespace: Some(self.namespace.to_string()),
            room: Some(room.to_string()),
            except: Vec::new(),
            removed_ms: *removed_ms,
        });
        removals.collect()
    }
}
