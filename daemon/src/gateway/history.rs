//! Startup of recoverable rooms: loads their stored state and starts the history driver.

use std::{
    collections::BTreeMap, os::unix::fs::MetadataExt, path::Path, sync::Arc, time::Duration,
};

use tidings_cluster::Cluster;
use tidings_history::{
    History, HistoryConfig, HistoryEvent, slot_by_name,
    slots::{LogLimits, RoomLimits, RoomLimitsFn},
};
use tidings_storage::{OpenReport, Store, StoreError};
use tokio::{sync::mpsc, time::timeout};

use crate::{
    config::{Channel, Config, Retention},
    cursor::room,
    recovery::store_adapter::{StoreAdapter, StoredHistory, load},
    reloadable::Reloadable,
};

/// The running history, and its stream of events.
pub(super) struct RunningHistory {
    pub(super) history: History,
    /// Events to feed to the shards.
    pub(super) events: mpsc::Receiver<HistoryEvent>,
}

/// Starts the history from the stored state, standalone or as part of `cluster`.
pub(super) async fn start(
    config: &Config,
    channels: Reloadable<BTreeMap<String, Channel>>,
    store: &Store,
    report: &OpenReport,
    boot: u64,
    cluster: Option<Cluster>,
) -> Result<RunningHistory, StoreError> {
    let StoredHistory {
        node,
        slots,
        membership,
        unclean,
    } = load(store, report).await?;
    let previous_boot = swap_meta(store, BOOT_KEY, boot).await?;
    // A copy of a store that was in use lacks its latest writes, just like a store after a power
    // failure.
    let is_copy = detect_copy(store, &config.node.store_dir()).await?;
    let unclean_shutdown = unclean || (is_copy && !report.clean_stop);
    let disk = StoreAdapter::new(store.clone(), unclean_shutdown);
    let settings = HistoryConfig {
        node,
        boot,
        previous_boot,
        cluster_size: config.cluster.size as u64,
        remove_after: config.cluster.remove_after,
        requires_quorum: config.cluster.require_quorum,
        recovery_window: config.recovery.window,
        limits: LogLimits {
            id_ttl_ms: crate::event::IDEMPOTENCY_WINDOW.as_millis() as u64,
            max_watermarks: MAX_TRIM_MARKS,
            max_memory_bytes: config.recovery.memory as u64,
        },
        room_limits: room_limits(config, channels),
        stored_slots: slots,
        membership,
        unclean_shutdown,
        seed: super::random_u64(),
        slot_of: slot_by_name(),
    };
    let (history, events) = History::start(settings, disk.clone(), cluster);
    tokio::spawn(clear_unclean_flag(history.clone(), disk));
    let id = format!("{:016x}", node.0);
    tracing::info!(node = node.0, id, unclean_shutdown, "history open");
    Ok(RunningHistory { history, events })
}

/// Waits until the node is a voter, if it is about to become one. An orchestrator stops the next
/// old node as soon as this one is ready, and must not outrun the roster.
pub(super) async fn await_promotion(history: &History) {
    if timeout(PROMOTION_TIMEOUT, history.joined()).await.is_err() {
        tracing::warn!(
            "timed out waiting to become a voter; this node serves clients before it counts \
             towards the quorum"
        );
    }
}

/// Longest wait for a promotion. It normally takes about a second.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(10);

/// Store keys of the previous boot, and of the inode that the store's directory had then.
const BOOT_KEY: &str = "history_boot";
const INODE_KEY: &str = "history_inode";

/// Stores a number under `key` and returns the previous value.
async fn swap_meta(
    store: &Store,
    key: &'static str,
    value: u64,
) -> Result<Option<u64>, StoreError> {
    let last = store.meta(key).await?;
    store.put_meta(key, value.to_be_bytes().to_vec()).await?;
    Ok(last.and_then(|bytes| Some(u64::from_be_bytes(bytes.try_into().ok()?))))
}

/// Records the inode of the store's directory, and returns whether it differs from the one
/// recorded at the last start.
async fn detect_copy(store: &Store, dir: &Path) -> Result<bool, StoreError> {
    let Ok(inode) = dir.metadata().map(|metadata| metadata.ino()) else {
        return Ok(false);
    };
    let last = swap_meta(store, INODE_KEY, inode).await?;
    Ok(last.is_some_and(|last| last != inode))
}

/// Clears the store's unclean flag once the history has recorded which events may be missing.
async fn clear_unclean_flag(history: History, disk: Arc<StoreAdapter>) {
    history.startup_flushed().await;
    disk.set_suspect_marked();
}

/// Returns a lookup of each room's retention limits: those of its channel, or else the global
/// defaults.
fn room_limits(config: &Config, channels: Reloadable<BTreeMap<String, Channel>>) -> RoomLimitsFn {
    // A vanished client is only detected after a ping interval plus the ping timeout.
    let detection_delay = config.engine.ping_interval + config.engine.ping_timeout;
    let recovery = config.recovery.clone();
    let limits_for = move |retention: Retention| RoomLimits {
        max_entries: retention.max_entries.unwrap_or(recovery.entries_per_room),
        max_bytes: retention.max_bytes.unwrap_or(recovery.memory) as u64,
        retention_ms: (retention.window.unwrap_or(recovery.window) + detection_delay).as_millis()
            as u64,
    };
    RoomLimitsFn::new(move |key| {
        let named = room::parse(key);
        let owns_room = |channel: &&Channel| {
            named.is_some_and(|(namespace, name)| {
                let rooms = &channel.rooms;
                channel.namespace == namespace && rooms.iter().any(|room| room.matches(name))
            })
        };
        let channels = channels.load();
        let channel = channels.values().find(owns_room);
        limits_for(channel.map_or_else(Retention::default, |channel| channel.retention))
    })
}

/// Maximum number of rooms per slot whose trim positions are tracked individually.
const MAX_TRIM_MARKS: usize = 10_000;
