//! Recoverable rooms in a node that starts: what the store has of them, and what runs them.

use std::{
    collections::BTreeMap, os::unix::fs::MetadataExt, path::Path, sync::Arc, time::Duration,
};

use tidings_cluster::Cluster;
use tidings_history::{
    History, HistoryConfig, HistoryEvent, slot_by_name,
    slots::{Limits, LimitsOf, RoomLimits},
};
use tidings_storage::{OpenReport, Store, StoreError};
use tokio::{sync::mpsc, time::timeout};

use crate::{
    config::{Channel, Config, Keeps},
    cursor::room,
    recovery::store_adapter::{Disk, Found, find},
    reloadable::Live,
};

/// Recoverable rooms that run.
pub(super) struct Running {
    pub(super) history: History,
    /// For the shards.
    pub(super) told: mpsc::Receiver<HistoryEvent>,
}

/// Starts recoverable rooms on what the store has; alone, or with the nodes of a cluster.
pub(super) async fn start(
    config: &Config,
    channels: Live<BTreeMap<String, Channel>>,
    store: &Store,
    report: &OpenReport,
    boot: u64,
    cluster: Option<Cluster>,
) -> Result<Running, StoreError> {
    let Found {
        node,
        slots,
        membership,
        unclean,
    } = find(store, report).await?;
    let previous_boot = swap_meta(store, BOOT, boot).await?;
    // A copy of a store that was in use lacks its latest writes, like one after a power cut.
    let is_copy = is_copy(store, &config.node.store_dir()).await?;
    let unclean = unclean || (is_copy && !report.clean_stop);
    let disk = Disk::new(store.clone(), unclean);
    let settings = HistoryConfig {
        node,
        boot,
        previous_boot,
        size: config.cluster.size as u64,
        remove_after: config.cluster.remove_after,
        requires_quorum: config.cluster.require_quorum,
        window: config.recovery.window,
        limits: Limits {
            known_ms: crate::event::IDEMPOTENCY.as_millis() as u64,
            marks: MARKS,
            memory: config.recovery.memory as u64,
        },
        limits_of: limits(config, channels),
        stored: slots,
        membership,
        unclean,
        seed: super::random(),
        slot_of: slot_by_name(),
    };
    let (history, told) = History::start(settings, disk.clone(), cluster);
    tokio::spawn(mark(history.clone(), disk));
    let id = format!("{:016x}", node.0);
    tracing::info!(node = node.0, id, unclean, "history open");
    Ok(Running { history, told })
}

/// Waits until the node is a voter, if it is about to become one. An orchestrator stops the next old
/// node as soon as this one is ready, and must not outrun the roster.
pub(super) async fn await_promotion(history: &History) {
    if timeout(PROMOTION_TIMEOUT, history.joined()).await.is_err() {
        tracing::warn!("this node serves clients before it counts towards the quorum");
    }
}

/// Longest wait for a promotion. It normally takes about a second.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(10);

/// Keys of the store for the last boot, and for the inode that its directory had then.
const BOOT: &str = "history_boot";
const INODE: &str = "history_inode";

/// Stores a number, and returns the one that it replaces.
async fn swap_meta(
    store: &Store,
    key: &'static str,
    value: u64,
) -> Result<Option<u64>, StoreError> {
    let last = store.meta(key).await?;
    store.put_meta(key, value.to_be_bytes().to_vec()).await?;
    Ok(last.and_then(|bytes| Some(u64::from_be_bytes(bytes.try_into().ok()?))))
}

/// Whether the store's directory is another one than at the last start.
async fn is_copy(store: &Store, dir: &Path) -> Result<bool, StoreError> {
    let Ok(inode) = dir.metadata().map(|metadata| metadata.ino()) else {
        return Ok(false);
    };
    let last = swap_meta(store, INODE, inode).await?;
    Ok(last.is_some_and(|last| last != inode))
}

/// The store is clean again once the log says of itself what may be missing.
async fn mark(history: History, disk: Arc<Disk>) {
    history.marked().await;
    disk.marked();
}

/// What is kept of each room: what its channel says, else what is said for all.
fn limits(config: &Config, channels: Live<BTreeMap<String, Channel>>) -> LimitsOf {
    // A client that vanished is noticed after a ping and its timeout.
    let unnoticed = config.engine.ping_interval + config.engine.ping_timeout;
    let recovery = config.recovery.clone();
    let of = move |keeps: Keeps| RoomLimits {
        entries: keeps.max_entries.unwrap_or(recovery.entries_per_room),
        bytes: keeps.max_bytes.unwrap_or(recovery.memory) as u64,
        keep_ms: (keeps.window.unwrap_or(recovery.window) + unnoticed).as_millis() as u64,
    };
    LimitsOf::new(move |key| {
        let named = room::parse(key);
        let is_of = |channel: &&Channel| {
            named.is_some_and(|(namespace, name)| {
                let rooms = &channel.rooms;
                channel.namespace == namespace && rooms.iter().any(|room| room.matches(name))
            })
        };
        let channels = channels.now();
        let channel = channels.values().find(is_of);
        of(channel.map_or_else(Keeps::default, |channel| channel.keeps))
    })
}

/// Rooms of a slot whose trimming is remembered one by one.
const MARKS: usize = 10_000;
