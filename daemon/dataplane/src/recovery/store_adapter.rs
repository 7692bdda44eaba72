//! Adapts the store to `HistoryStore`, which persists logs, promises and the roster, and loads them
//! at startup.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use tidings_cluster::BoxFuture;
use tidings_history::{
    HistoryStore, HistoryStoreError,
    slots::{Membership, NodeId, StoredSlot, rows},
};
use tidings_storage::{HistoryLogBatch, OpenReport, Store, StoreError};
use tokio::sync::watch;

/// Metadata key of this node's id.
pub const NODE_ID_KEY: &str = "node_id";
/// Metadata key of the way in which this node came to its cluster. Empty if there is none.
pub const ORIGIN_KEY: &str = "cluster_origin";
/// Metadata key of the origin that the store had when it lost its history.
pub const FORMER_ORIGIN_KEY: &str = "former_cluster_origin";
/// Metadata key that is present once the store has lost its history and roster.
const HISTORY_LOST_KEY: &str = "history_lost";
const MAX_DELETES_PER_CALL: usize = 10_000;

/// The recovery state loaded from the store at startup.
#[derive(Debug)]
pub struct StoredHistory {
    /// This node's id; newly generated if there was none or the state was unreadable.
    pub node_id: NodeId,
    /// The stored state of each slot.
    pub slots: Vec<StoredSlot>,
    /// The stored cluster membership.
    pub cluster_membership: Membership,
    /// Whether any rows of the logs may be missing, after a power cut or damage to the store.
    pub had_unclean_shutdown: bool,
    /// Whether the store has ever lost its history and roster, through a restore or damage.
    pub has_lost_history: bool,
}

/// Loads the recovery state. If the id, the promises or the roster are missing, or anything is
/// unreadable, clears it and starts with a new node id, because a node cannot honour promises that
/// it has lost. `has_run_before` tells a restored store from a new one.
pub async fn load_history(
    store: &Store,
    report: &OpenReport,
    has_run_before: bool,
) -> Result<StoredHistory, StoreError> {
    let has_lost_history = store.get_metadata(HISTORY_LOST_KEY).await?.is_some();
    let had_unclean_shutdown = report.corrupt_copy_path.is_some()
        || !(report.was_closed_cleanly || report.is_same_os_boot);
    let id = store.get_metadata(NODE_ID_KEY).await?;
    let id = id.and_then(|bytes| Some(NodeId(u64::from_be_bytes(bytes.try_into().ok()?))));
    let table = use_fallback_if_corrupt(store.get_slot_table().await, vec![0])?;
    let roster = use_fallback_if_corrupt(store.get_node_roster().await, vec![0])?;
    let dump = store.load_history().await?;
    store.enable_history_sweeps(rows::room_of_payload).await?;
    // Earlier releases stored the id at once, but the files only when the node joined its cluster.
    let was_used = !(dump.entries.is_empty() && dump.state_rows.is_empty())
        || (id.is_some() && (table.is_some() || roster.is_some()));
    let decode = || -> Result<_, Box<dyn std::error::Error + Send + Sync>> {
        let table = table.ok_or("the promise table is missing")?;
        Ok(StoredHistory {
            node_id: id.ok_or("the node id is missing")?,
            cluster_membership: rows::decode_membership(&roster.ok_or("the roster is missing")?)?,
            slots: rows::load_slots(dump.entries, dump.state_rows, Some(&table))?,
            had_unclean_shutdown,
            has_lost_history,
        })
    };
    match decode() {
        Ok(history) => return Ok(history),
        Err(error) if was_used => {
            store.report_damage(&error.to_string());
            tracing::warn!(%error, "failed to load the history; starting with an empty one and a new node id");
        }
        Err(_) => {}
    }
    let has_lost_history = has_lost_history || has_run_before || was_used || report.was_damaged;
    if has_lost_history {
        store.put_metadata(HISTORY_LOST_KEY, vec![1]).await?;
        if let Some(origin) = store
            .get_metadata(ORIGIN_KEY)
            .await?
            .filter(|it| !it.is_empty())
        {
            store.put_metadata(FORMER_ORIGIN_KEY, origin).await?;
            store.put_metadata(ORIGIN_KEY, Vec::new()).await?;
        }
    }
    if id.is_some() {
        // A crash must not leave the old id with the cleared promises.
        store.put_metadata(NODE_ID_KEY, Vec::new()).await?;
    }
    start_over(store, has_lost_history).await
}

/// Clears the history and the roster, and takes a new node id. The old id must have promised nothing
/// to another node, or be deleted already.
pub async fn start_over(
    store: &Store,
    has_lost_history: bool,
) -> Result<StoredHistory, StoreError> {
    clear_history(store).await?;
    Ok(StoredHistory {
        node_id: create_node_id(store).await?,
        slots: Vec::new(),
        cluster_membership: Membership::default(),
        had_unclean_shutdown: false,
        has_lost_history,
    })
}

/// Evicts the oldest events of a stored history that exceeds `max_bytes`. A node whose memory limit
/// was lowered would otherwise be killed at every start, while loading it.
pub async fn shrink_stored_history(store: &Store, max_bytes: usize) -> Result<(), StoreError> {
    let excess = store.find_excess_history(max_bytes).await?;
    let slots = excess.chunk_by(|one, next| one.0 == next.0);
    for entries in slots.flat_map(|it| it.chunks(MAX_DELETES_PER_CALL)) {
        let (slot, seq) = entries[entries.len() - 1];
        let key = rows::complete_above_key(slot);
        let row = rows::raise_complete_above(store.get_history_state(key.clone()).await?, seq);
        let batch = HistoryLogBatch {
            entries_to_delete: entries.to_vec(),
            state_changes: vec![(key, Some(row))],
            ..HistoryLogBatch::default()
        };
        store.commit_history_batch(batch).await?;
    }
    if !excess.is_empty() {
        tracing::warn!(
            events = excess.len(),
            "the stored history exceeds limits.memory; its oldest events were evicted"
        );
    }
    Ok(())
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

async fn clear_history(store: &Store) -> Result<(), StoreError> {
    let dump = store.load_history().await?;
    let batch = HistoryLogBatch {
        entries_to_put: Vec::new(),
        split_entries_to_put: Vec::new(),
        entries_to_delete: dump
            .entries
            .into_iter()
            .map(|(slot, seq, _)| (slot, seq))
            .collect(),
        state_changes: dump
            .state_rows
            .into_iter()
            .map(|(key, _)| (key, None))
            .collect(),
        is_durable: true,
    };
    store.commit_history_batch(batch).await?;
    store
        .put_slot_table(rows::EpochPromiseTable::default().encode())
        .await?;
    let membership = rows::encode_membership(&Membership::default());
    store.put_node_roster(membership).await
}

async fn create_node_id(store: &Store) -> Result<NodeId, StoreError> {
    let id: [u8; 8] = tidings_common::random::bytes();
    store.put_metadata(NODE_ID_KEY, id.to_vec()).await?;
    Ok(NodeId(u64::from_be_bytes(id)))
}

/// `HistoryStore` implementation on top of the node's store.
pub struct HistoryStoreAdapter {
    store: Store,
    /// Whether the logs were discarded or salvaged after an unclean stop, or need not be. Writing
    /// the slot table clears the store's own unclean flag, so it waits for this.
    unclean_shutdown_recorded: watch::Sender<bool>,
    /// Whether those writes still need an fsync. Without it, a power failure could bring back the
    /// logs of a damaged store after the flag is cleared, and they would be salvaged.
    needs_sync: AtomicBool,
}

impl HistoryStoreAdapter {
    /// Creates the adapter. If `unclean`, slot table writes wait for
    /// `on_unclean_shutdown_recorded`.
    pub fn new(store: Store, unclean: bool) -> Arc<Self> {
        let unclean_shutdown_recorded = watch::Sender::new(!unclean);
        Arc::new(Self {
            store,
            unclean_shutdown_recorded,
            needs_sync: AtomicBool::new(unclean),
        })
    }

    /// Records that the logs are discarded or salvaged, which unblocks slot table writes.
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
            match row.as_ref().map(rows::EntryRow::to_stored) {
                Some((row, None)) => batch.entries_to_put.push((*slot, *seq, row)),
                Some((head, Some(tail))) => {
                    batch.split_entries_to_put.push((*slot, *seq, head, tail))
                }
                None => batch.entries_to_delete.push((*slot, *seq)),
            }
        }
        let state = changes.state_rows.iter();
        batch.state_changes = state.map(|(key, row)| (key.clone(), row.clone())).collect();
        let rooms = changes.rooms_to_erase.clone();
        Box::pin(async move {
            to_history_result(self.store.commit_history_batch(batch).await)?;
            if !rooms.is_empty() {
                let request = self
                    .store
                    .erase_dead_history_entries(rooms, rows::room_of_payload);
                to_history_result(request.await)?;
            }
            Ok(())
        })
    }

    fn persist_epoch_promises(
        &self,
        table: Arc<[u8]>,
    ) -> BoxFuture<'_, Result<(), HistoryStoreError>> {
        Box::pin(async move {
            let mut is_recorded = self.unclean_shutdown_recorded.subscribe();
            let _ = is_recorded.wait_for(|is_recorded| *is_recorded).await;
            if self.needs_sync.load(Relaxed) {
                to_history_result(self.store.sync_to_disk().await)?;
                self.needs_sync.store(false, Relaxed);
            }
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

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use tidings_storage::StoreConfig;

    use super::*;

    /// Starts and stops a node. Returns its id, whether its logs are suspect, and the damage count.
    /// If `settles`, the node runs long enough to append to its journal and to store its promises.
    async fn run_node(dir: &Path, settles: bool) -> (NodeId, bool, u64) {
        let (store, report) = Store::open(StoreConfig::new(dir)).unwrap();
        let history = load_history(&store, &report, false).await.unwrap();
        if settles {
            let batch = HistoryLogBatch {
                entries_to_delete: vec![(0, 1)],
                ..HistoryLogBatch::default()
            };
            store.commit_history_batch(batch).await.unwrap();
            clear_history(&store).await.unwrap();
        }
        let damage_count = store.stats().damage_count;
        store.close().await.unwrap();
        (history.node_id, history.had_unclean_shutdown, damage_count)
    }

    #[tokio::test]
    async fn lost_roster_or_promises_cause_a_new_id() {
        let dir = tempfile::tempdir().unwrap();
        let (mut id, _, damage_count) = run_node(dir.path(), false).await;
        assert_eq!(damage_count, 0);
        for file in ["roster", "slots"].map(|name| dir.path().join(name)) {
            for is_removed in [true, false] {
                assert_eq!(run_node(dir.path(), false).await, (id, false, 0));
                match is_removed {
                    true => fs::remove_file(&file).unwrap(),
                    false => fs::write(&file, "").unwrap(),
                }
                let (new_id, _, damage_count) = run_node(dir.path(), false).await;
                assert!(new_id != id && damage_count == 1, "{file:?} {is_removed}");
                id = new_id;
            }
        }
    }

    #[tokio::test]
    async fn interrupted_starts_still_tell_damage_from_power_loss() {
        let dir = tempfile::tempdir().unwrap();
        for (state, was_damaged) in [("invalid", true), ("tidings-store 1\nother\nopen\n", false)] {
            run_node(dir.path(), true).await;
            fs::write(dir.path().join("state"), state).unwrap();
            for _ in 0..3 {
                let (store, report) = Store::open(StoreConfig::new(dir.path())).unwrap();
                assert!(
                    load_history(&store, &report, false)
                        .await
                        .unwrap()
                        .had_unclean_shutdown
                );
                assert_eq!(report.was_damaged, was_damaged);
                store.close().await.unwrap();
            }
        }
    }

    #[tokio::test]
    async fn damage_makes_logs_suspect_until_that_is_recorded() {
        let damages: [fn(&Path) -> std::io::Result<()>; 4] = [
            |dir| fs::write(dir.join("history/0000000001"), "tdjrnl1\n"),
            |dir| fs::remove_dir_all(dir.join("history")),
            |dir| fs::write(dir.join("history.extent"), [1; 40]),
            |dir| fs::remove_file(dir.join("state")),
        ];
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("store");
        let (id, ..) = run_node(&dir, true).await;
        for damage in damages {
            damage(&dir).unwrap();
            assert_eq!(run_node(&dir, false).await, (id, true, 1));
            assert_eq!(run_node(&dir, true).await, (id, true, 0));
            assert_eq!(run_node(&dir, true).await, (id, false, 0));
        }
    }
}
