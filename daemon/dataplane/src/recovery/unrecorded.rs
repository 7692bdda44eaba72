//! Stores tombstones for the removals that a socket's record lacked when its connection ended.

use std::{sync::Arc, time::Duration};

use futures_util::future::OptionFuture;
use tidings_common::clock::now_ms;
use tidings_storage::{Removal, RemovalSubject, ReplicatedRecord};

use super::service::RecoveryService;
use crate::handler::BoxFuture;

/// How much longer than the recovery window a tombstone is kept. The window starts only when the
/// record's release is committed.
const RETENTION_MARGIN: Duration = Duration::from_secs(15 * 60);

/// Pushes tombstones to the peers. If it is given a socket id, another connection has recovered that
/// socket, whose transport it must then close so that the next recovery applies the tombstones.
pub type RemovalReplicator =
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
    pub fn set_removal_replicator(&self, replicator: RemovalReplicator) {
        let _ = self.removal_replicator.set(replicator);
    }

    /// Keeps a socket from recovering the rooms of `removals`.
    pub(crate) async fn store_unrecorded_removals(&self, removals: UnrecordedRemovals) {
        let retention_ms = (self.recovery_window() + RETENTION_MARGIN).as_millis() as u64;
        let tombstones = removals.to_tombstones(now_ms().saturating_add(retention_ms));
        let storing = self
            .store()
            .merge_peer_records(tombstones.clone(), now_ms(), true);
        let replaced = removals.is_replaced.then_some(removals.socket_id);
        let pushing = self
            .removal_replicator
            .get()
            .map(|push| push(tombstones, replaced));
        if let (Err(error), _) = tokio::join!(storing, OptionFuture::from(pushing)) {
            tracing::warn!(%error, "failed to store a removal; the client may recover the room");
        }
    }
}

impl UnrecordedRemovals {
    fn to_tombstones(&self, expires_ms: u64) -> Vec<ReplicatedRecord> {
        let removals = self.rooms.iter().map(|(room, removed_ms)| Removal {
            subject: RemovalSubject::Member(self.socket_id.to_string()),
            namespace: Some(self.namespace.to_string()),
            room: Some(room.to_string()),
            except: Vec::new(),
            removed_ms: *removed_ms,
        });
        removals
            .map(|it| ReplicatedRecord::Revocation(it.to_tombstone(expires_ms)))
            .collect()
    }
}
