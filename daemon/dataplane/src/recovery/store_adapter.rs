//! Adapts the store to `HistoryStore`, which persists logs, promises and the roster, and loads them
//! at startup.

use std::sync::Arc;

use tidings_cluster::BoxFuture;
use tidings_history::{
    HistoryStore, HistoryStoreError,
    slots::{Membership, NodeId, StoredSlot, rows},
};
use tidings_storage::{HistoryLogBatch, OpenReport, Store, StoreError};
use tokio::sync::watch;

/// Metadata key of this node's id.
pub const NODE_ID_KEY: &str = "node_id";

/// The recovery state loaded from the store at startup.
#[derive(Debug)]
pub struct StoredHistory {
    /// This node's id; newly generated if there was none or the state was unreadable.
    pub node_id: NodeId,
    /// The stored state of each slot.
    pub slots: Vec<StoredSlot>,
    /// The stored cluster membership.
    pub cluster_membership: Membership,
    /// Whether the newest entries may be missing, after a power cut or a rebuilt store.
    pub had_unclean_shutdown: bool,
}

/// Loads the recovery state. If it is unreadable, clears it and starts with a new node id, because
/// a node cannot honour promises that it has lost.
pub async fn load_history(store: &Store, report: &OpenReport) -> Result<StoredHistory, StoreError> {
    let unclean = report.corrupt_copy_path.is_some()
        || !(report.was_closed_cleanly || report.is_same_os_boot);
    let table = use_fallback_if_corrupt(store.get_slot_table().await, vec![0])?;
    let roster = use_fallback_if_corrupt(store.get_node_roster().await, vec![0])?;
    let dump = store.load_history().await?;
    let keys: Vec<_> = dump
        .entries
        .iter()
        .map(|(slot, seq, _)| (*slot, *seq))
        .collect();
    let states: Vec<_> = dump.state_rows.iter().map(|(key, _)| key.clone()).collect();
    let slots = rows::load_slots(dump.entries, dump.state_rows, table.as_deref());
    let roster = roster.map_or(Ok(Default::default()), |bytes| {
        rows::decode_membership(&bytes)
    });
    let (node_id, read) = match slots.and_then(|slots| Ok((slots, roster?))) {
        Ok(read) => (load_or_create_node_id(store).await?, Some(read)),
        Err(error) => {
            tracing::warn!(%error, "failed to load the history; starting with an empty one and a new node id");
            clear_history(store, keys, states).await?;
            (create_node_id(store).await?, None)
        }
    };
    let had_unclean_shutdown = unclean && read.is_some();
    let (slots, cluster_membership) = read.unwrap_or_default();
    Ok(StoredHistory {
        node_id,
        slots,
        cluster_membership,
        had_unclean_shutdown,
    })
}

/// Substitutes `fallback` for a corrupt file, which must not be mistaken for a missing one.
fn use_fallback_if_corrupt(
    read: Result<Option<Vec<u8>>, StoreError>,
    fallback: Vec<u8>,
) -> Result<Option<Vec<u8>>, StoreError> {
    match read {
        Err(StoreError::CorruptRow { .. }) => Ok(Some(fallback)),
        read => read,
    }
}

async fn clear_history(
    store: &Store,
    entries: Vec<(u8, u64)>,
    state: Vec<Vec<u8>>,
) -> Result<(), StoreError> {
    let batch = HistoryLogBatch {
        entries_to_put: Vec::new(),
        entries_to_delete: entries,
        state_changes: state.into_iter().map(|key| (key, None)).collect(),
        is_durable: true,
    };
    store.commit_history_batch(batch).await?;
    store
        .put_slot_table(rows::EpochPromiseTable::default().encode())
        .await?;
    let membership = rows::encode_membership(&Membership::default());
    store.put_node_roster(membership).await
}

async fn load_or_create_node_id(store: &Store) -> Result<NodeId, StoreError> {
    let known = store.get_metadata(NODE_ID_KEY).await?;
    match known.and_then(|bytes| bytes.try_into().ok()) {
        Some(bytes) => Ok(NodeId(u64::from_be_bytes(bytes))),
        None => create_node_id(store).await,
    }
}

async fn create_node_id(store: &Store) -> Result<NodeId, StoreError> {
    let id: [u8; 8] = crate::random::bytes();
    store.put_metadata(NODE_ID_KEY, id.to_vec()).await?;
    Ok(NodeId(u64::from_be_bytes(id)))
}

/// `HistoryStore` implementation on top of the node's store.
pub struct HistoryStoreAdapter {
    store: Store,
    /// Whether the logs have been marked suspect after an unclean stop, or need no mark. Writing
    /// the slot table clears the store's own unclean flag, so it waits for this.
    unclean_shutdown_recorded: watch::Sender<bool>,
}

impl HistoryStoreAdapter {
    /// Creates the adapter. If `unclean`, slot table writes wait for
    /// `on_unclean_shutdown_recorded`.
    pub fn new(store: Store, unclean: bool) -> Arc<Self> {
        let unclean_shutdown_recorded = watch::Sender::new(!unclean);
        Arc::new(Self {
            store,
            unclean_shutdown_recorded,
        })
    }

    /// Records that the logs are marked suspect, which unblocks slot table writes.
    pub fn on_unclean_shutdown_recorded(&self) {
        self.unclean_shutdown_recorded.send_replace(true);
    }
}

impl HistoryStore for HistoryStoreAdapter {
    fn store_rows(
        &self,
        changes: Arc<rows::RowChanges>,
    ) -> BoxFuture<'_, Result<(), HistoryStoreError>> {
        let mut batch = HistoryLogBatch {
            is_durable: true,
            ..HistoryLogBatch::default()
        };
        for ((slot, seq), row) in &changes.entry_rows {
            match row {
                Some(row) => batch.entries_to_put.push((*slot, *seq, row.clone())),
                None => batch.entries_to_delete.push((*slot, *seq)),
            }
        }
        let state = changes.state_rows.iter();
        batch.state_changes = state.map(|(key, row)| (key.clone(), row.clone())).collect();
        Box::pin(async move { to_history_result(self.store.commit_history_batch(batch).await) })
    }

    fn persist_epoch_promises(
        &self,
        table: Arc<[u8]>,
    ) -> BoxFuture<'_, Result<(), HistoryStoreError>> {
        Box::pin(async move {
            let mut suspect_marked = self.unclean_shutdown_recorded.subscribe();
            let _ = suspect_marked
                .wait_for(|suspect_marked| *suspect_marked)
                .await;
            to_history_result(self.store.put_slot_table(table.to_vec()).await)
        })
    }

    fn persist_membership(
        &self,
        roster: Arc<[u8]>,
    ) -> BoxFuture<'_, Result<(), HistoryStoreError>> {
        Box::pin(
            async move { to_history_result(self.store.put_node_roster(roster.to_vec()).await) },
        )
    }

    fn store_node_id(&self, id: NodeId) -> BoxFuture<'_, Result<(), HistoryStoreError>> {
        let id = id.0.to_be_bytes().to_vec();
        Box::pin(async move { to_history_result(self.store.put_metadata(NODE_ID_KEY, id).await) })
    }
}

fn to_history_result(done: Result<(), StoreError>) -> Result<(), HistoryStoreError> {
    done.map_err(|error| HistoryStoreError(error.to_string()))
}
