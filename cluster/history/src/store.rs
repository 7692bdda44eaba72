//! The storage interface of recoverable rooms, which the daemon implements.

use std::sync::Arc;

use crate::slots::{NodeId, rows::RowChanges};
use tidings_cluster::BoxFuture;

/// Durable storage for slot logs, promises, membership and the node id.
///
/// Each method has at most one call in flight, but a flushed and an fsynced write may overlap. A
/// failed call is retried until it succeeds, so every method must be idempotent.
pub trait HistoryStore: Send + Sync + 'static {
    /// Stores rows atomically and flushes them, so that they survive a killed process.
    fn store_rows(&self, changes: Arc<RowChanges>) -> BoxFuture<'_, Result<(), HistoryStoreError>>;

    /// Replaces the whole promise table and fsyncs it, so that it survives a power loss.
    fn persist_epoch_promises(
        &self,
        table: Arc<[u8]>,
    ) -> BoxFuture<'_, Result<(), HistoryStoreError>>;

    /// Replaces the encoded membership and fsyncs it.
    fn persist_membership(&self, roster: Arc<[u8]>)
    -> BoxFuture<'_, Result<(), HistoryStoreError>>;

    /// Stores a new id for this node, for its next start.
    fn store_node_id(&self, id: NodeId) -> BoxFuture<'_, Result<(), HistoryStoreError>>;
}

/// Error from a `HistoryStore` write. The write may have been applied completely or not at all.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct HistoryStoreError(pub String);
