//! The store as the cluster sees it: where logs, promises and the roster are kept, and what of them
//! is read at a start.

use std::sync::Arc;

use tidings_cluster::BoxFuture;
use tidings_history::{
    HistoryStore, HistoryStoreError,
    slots::{Membership, NodeId, StoredSlot, rows},
};
use tidings_storage::{LogBatch, OpenReport, Store, StoreError};
use tokio::sync::watch;

/// Where the store keeps this node's id.
pub const NODE_ID_KEY: &str = "node_id";

/// What a node that starts has of recoverable rooms.
#[derive(Debug)]
pub struct StoredHistory {
    /// Its id; a new one if there was none, or if what was found could not be read.
    pub node: NodeId,
    /// What is stored of each slot.
    pub slots: Vec<StoredSlot>,
    /// The stored cluster membership.
    pub membership: Membership,
    /// The newest part may be missing.
    pub unclean: bool,
}

/// Reads what the store holds. What cannot be read is removed, and the node starts as a new one: it
/// cannot keep promises that it does not know.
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
            tracing::warn!(%error, "the history cannot be read; this node starts with none");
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

/// A damaged file is told apart from one that is not there: what it said is not known.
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

/// The store, as it keeps what the cluster asks it to.
pub struct StoreAdapter {
    store: Store,
    /// Whether the log says of itself that its newest part may be missing, if it may. Writing the
    /// table takes that mark off the store.
    suspect_marked: watch::Sender<bool>,
}

impl StoreAdapter {
    /// A disk over a store in which everything that must be marked is.
    pub fn new(store: Store, unclean: bool) -> Arc<Self> {
        let suspect_marked = watch::Sender::new(!unclean);
        Arc::new(Self {
            store,
            suspect_marked,
        })
    }

    /// The log has its marks.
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
