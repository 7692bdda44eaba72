//! The trait by which the daemon stores what recoverable rooms must keep.

use std::sync::Arc;

use crate::slots::{NodeId, rows::RowChanges};
use tidings_cluster::BoxFuture;

/// Where recoverable rooms are kept. The program fits it with its storage.
///
/// No two calls of one method are under way at a time; a store and a write through may be. What has
/// failed is asked again until it is done, so each must be safe to repeat.
pub trait HistoryStore: Send + Sync + 'static {
    /// Stores rows as one piece and flushes: a killed process does not lose them.
    fn store(&self, changes: Arc<RowChanges>) -> BoxFuture<'_, Result<(), HistoryStoreError>>;

    /// Writes the table of promises, all of it, through to the disk: a power cut cannot undo it.
    fn sync_promises(&self, table: Arc<[u8]>) -> BoxFuture<'_, Result<(), HistoryStoreError>>;

    /// Writes the roster through to the disk.
    fn sync_membership(&self, roster: Arc<[u8]>) -> BoxFuture<'_, Result<(), HistoryStoreError>>;

    /// Stores a new id for this node, for its next start.
    fn store_node_id(&self, id: NodeId) -> BoxFuture<'_, Result<(), HistoryStoreError>>;
}

/// Why something was not stored. It may be on the disk, whole or not at all.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct HistoryStoreError(pub String);
