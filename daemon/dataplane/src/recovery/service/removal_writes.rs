//! Stores removals, which apply to returning clients already while they are being written.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use slab::Slab;
use tidings_common::clock::now_ms;
use tidings_storage::{Removal, RemovalSubject, ReplicatedRecord, Revocation, Store, StoreError};
use tokio::task::JoinHandle;

use super::RecoveryService;

/// How much longer than the recovery window a removal is kept. The window starts only when a
/// client's loss is noticed, which takes longest if its node has died too.
const RETENTION_MARGIN: Duration = Duration::from_secs(15 * 60);

/// The removals of each write in flight. Every call to the store ends within seconds.
#[derive(Clone, Default)]
pub(in crate::recovery) struct RemovalWrites(Arc<Mutex<Slab<Vec<Removal>>>>);

impl RemovalWrites {
    /// Returns the removals of `subjects`. Call before reading the store.
    pub(in crate::recovery) fn list(&self, subjects: &[RemovalSubject]) -> Vec<Removal> {
        let writes = self.0.lock();
        let removals = writes.iter().flat_map(|(_, removals)| removals);
        removals
            .filter(|it| subjects.contains(&it.subject))
            .cloned()
            .collect()
    }
}

impl RecoveryService {
    /// Returns until when a removal is kept.
    pub(crate) fn removal_expiry_ms(&self, removed_ms: u64) -> u64 {
        removed_ms.saturating_add((self.recovery_window + RETENTION_MARGIN).as_millis() as u64)
    }

    /// Applies removals to the clients that return from now on, and starts to store them durably.
    pub(crate) fn store_removals(
        &self,
        removals: Vec<Removal>,
        expires_ms: u64,
    ) -> JoinHandle<Result<(), StoreError>> {
        let tombstones = removals
            .iter()
            .map(|it| it.to_tombstone(expires_ms))
            .collect();
        let (store, writes) = (self.store.clone(), self.removal_writes.clone());
        let key = writes.0.lock().insert(removals);
        tokio::spawn(async move {
            let result = write_tombstones(&store, tombstones).await;
            writes.0.lock().remove(key);
            result
        })
    }

    /// Stores removals that are already encoded. They apply once this returns.
    pub(crate) async fn store_tombstones(
        &self,
        tombstones: Vec<Revocation>,
    ) -> Result<(), StoreError> {
        write_tombstones(&self.store, tombstones).await
    }
}

async fn write_tombstones(store: &Store, tombstones: Vec<Revocation>) -> Result<(), StoreError> {
    if tombstones.is_empty() {
        return Ok(());
    }
    let records = tombstones.into_iter().map(ReplicatedRecord::Revocation);
    let storing = store.merge_peer_records(records.collect(), now_ms(), true);
    // A join that follows the removal must not fall into the same millisecond.
    let (stored, ()) = tokio::join!(storing, tokio::time::sleep(Duration::from_millis(1)));
    let warn = |error: &_| tracing::warn!(%error, "failed to store a removal; offline clients may recover");
    stored.map(drop).inspect_err(warn)
}
