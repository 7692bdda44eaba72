//! Adapts the store to `HistoryStore`, which persists logs, promises and the roster, and loads them
//! at startup.

use std::sync::Arc;

use tidings_cluster::BoxFuture;
use tidings_history::{
    HistoryStore, HistoryStoreError,
    slots::{Membership, NodeId, StoredSlot, rows},
};
use tidings_storage::{LogBatch, OpenReport, Store, StoreError};
use tokio::sync::watch;

/// Metadata key of this node's id.
pub const NODE_ID_KEY: &str = "node_id";

/// The recovery state loaded from the store at startup.
#[derive(Debug)]
pub struct StoredHistory {
    /// This node's id; newly generated if there was none or the state was unreadable.
    pub node: NodeId,
    /// The stored state of each slot.
    pub slots: Vec<StoredSlot>,
    /// The stored cluster membership.
    pub membership: Membership,
    /// Whether the newest entries may be missing, after a power cut or a rebuilt store.
    pub unclean: bool,
}

/// Loads the recovery state. If it is unreadable, clears it and starts with a new node id, because
/// a node cannot honour promises that it has lost.
pub async fn load(store: &Store, report: &OpenReport) -> Result<StoredHistory, StoreError> {
    let unclean = report.rebuilt.is_some() || !(report.clean_stop || report.same_boot);
    let table = replace_if_damaged(store.slot_table().await, vec![0])?;
    let roster = replace_if_damaged(store.roster().await, vec![0])?;
    let dump = store.load_log().await?;
    let keys: Vec<_> = dump
        .entries
        .iter()
        .map(|(slot, seq, _)| (*slot, *seq))
        .collect();
    let states: Vec<_> = dump.state.iter().map(|(key, _)| key.clone()).collect();
    let slots = rows::load(dump.entries, dump.state, table.as_deref());
    let roster = roster.map_or(Ok(Default::default()), |bytes| {
        rows::decode_membership(&bytes)
    });
    let (node, read) = match slots.and_then(|slots| Ok((slots, roster?))) {
        Ok(read) => (node_id(store).await?, Some(read)),
        Err(error) => {
            tracing::warn!(%error, "failed to load the history; starting with an empty one and a new node id");
            clear(store, keys, states).await?;
            (new_node_id(store).await?, None)
        }
    };
    let unclean = unclean && read.is_some();
    let (slots, membership) = read.unwrap_or_default();
    Ok(StoredHistory {
        node,
        slots,
        membership,
        unclean,
    })
}

/// Substitutes `fallback` for a corrupt file, which must not be mistaken for a missing one.
fn replace_if_damaged(
    read: Result<Option<Vec<u8>>, StoreError>,
    fallback: Vec<u8>,
) -> Result<Option<Vec<u8>>, StoreError> {
    match read {
        Err(StoreError::CorruptRow { .. }) => Ok(Some(fallback)),
        read => read,
    }
}

async fn clear(
    store: &Store,
    entries: Vec<(u8, u64)>,
    state: Vec<Vec<u8>>,
) -> Result<(), StoreError> {
    let batch = LogBatch {
        put: Vec::new(),
        delete: entries,
        state: state.into_iter().map(|key| (key, None)).collect(),
        durable: true,
    };
    store.commit_log(batch).await?;
    store
        .put_slot_table(rows::PromiseTable::default().encode())
        .await?;
    let membership = rows::encode_membership(&Membership::default());
    store.put_roster(membership).await
}

async fn node_id(store: &Store) -> Result<NodeId, StoreError> {
    let known = store.meta(NODE_ID_KEY).await?;
    match known.and_then(|bytes| bytes.try_into().ok()) {
        Some(bytes) => Ok(NodeId(u64::from_be_bytes(bytes))),
        None => new_node_id(store).await,
    }
}

async fn new_node_id(store: &Store) -> Result<NodeId, StoreError> {
    let id: [u8; 8] = crate::random::bytes();
    store.put_meta(NODE_ID_KEY, id.to_vec()).await?;
    Ok(NodeId(u64::from_be_bytes(id)))
}

/// `HistoryStore` implementation on top of the node's store.
pub struct StoreAdapter {
    store: Store,
    /// Whether the logs have been marked suspect after an unclean stop, or need no mark. Writing
    /// the slot table clears the store's own unclean flag, so it waits for this.
    suspect_marked: watch::Sender<bool>,
}

impl StoreAdapter {
    /// Creates the adapter. If `unclean`, slot table writes wait for `set_suspect_marked`.
    pub fn new(store: Store, unclean: bool) -> Arc<Self> {
        let suspect_marked = watch::Sender::new(!unclean);
        Arc::new(Self {
            store,
            suspect_marked,
        })
    }

    /// Records that the logs are marked suspect, which unblocks slot table writes.
    pub fn set_suspect_marked(&self) {
        self.suspect_marked.send_replace(true);
    }
}

impl HistoryStore for StoreAdapter {
    fn store(
        &self,
        changes: Arc<rows::RowChanges>,
    ) -> BoxFuture<'_, Result<(), HistoryStoreError>> {
        let mut batch = LogBatch {
            durable: true,
            ..LogBatch::default()
        };
        for ((slot, seq), row) in &changes.entries {
            match row {
                Some(row) => batch.put.push((*slot, *seq, row.clone())),
                None => batch.delete.push((*slot, *seq)),
            }
        }
        let state = changes.state.iter();
        batch.state = state.map(|(key, row)| (key.clone(), row.clone())).collect();
        Box::pin(async move { to_history_result(self.store.commit_log(batch).await) })
    }

    fn sync_promises(&self, table: Arc<[u8]>) -> BoxFuture<'_, Result<(), HistoryStoreError>> {
        Box::pin(async move {
            let mut suspect_marked = self.suspect_marked.subscribe();
            let _ = suspect_marked
                .wait_for(|suspect_marked| *suspect_marked)
                .await;
            to_history_result(self.store.put_slot_table(table.to_vec()).await)
        })
    }

    fn sync_membership(&self, roster: Arc<[u8]>) -> BoxFuture<'_, Result<(), HistoryStoreError>> {
        Box::pin(async move { to_history_result(self.store.put_roster(roster.to_vec()).await) })
    }

    fn store_node_id(&self, id: NodeId) -> BoxFuture<'_, Result<(), HistoryStoreError>> {
        let id = id.0.to_be_bytes().to_vec();
        Box::pin(async move { to_history_result(self.store.put_meta(NODE_ID_KEY, id).await) })
    }
}

fn to_history_result(done: Result<(), StoreError>) -> Result<(), HistoryStoreError> {
    done.map_err(|error| HistoryStoreError(error.to_string()))
}
