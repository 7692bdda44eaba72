//! Startup of recoverable rooms: loads their stored state and starts the history driver.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tidings_cluster::{Cluster, founding::Standing};
use tidings_common::reloadable::Reloadable;
use tidings_config::{Channel, Config, RetentionLimits};
use tidings_dataplane::{
    cursor::room,
    recovery::store_adapter::{HistoryStoreAdapter, StoredHistory},
};
use tidings_history::{
    History, HistoryConfig, HistoryEvent, StartMode, default_room_to_slot_fn,
    slots::{LogLimits, RoomLimits, RoomLimitsFn},
};
use tidings_storage::{OpenReport, Store, StoreError};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};

use super::{
    absence,
    cluster::QUORUM_POLL_INTERVAL,
    metadata::{load_number, store_number},
};

/// The running history, and its stream of events.
pub(super) struct RunningHistory {
    pub(super) history: History,
    /// Events to feed to the shards.
    pub(super) event_rx: mpsc::Receiver<HistoryEvent>,
}

/// Starts the history from the stored state, standalone or as part of `cluster`.
pub(super) async fn start(
    config: &Config,
    channels: Reloadable<BTreeMap<String, Channel>>,
    store: &Store,
    report: &OpenReport,
    stored: StoredHistory,
    boot_number: u64,
    cluster: Option<(Cluster, StartMode)>,
) -> Result<RunningHistory, StoreError> {
    let StoredHistory {
        node_id,
        slots,
        cluster_membership,
        had_unclean_shutdown,
        has_lost_history,
    } = stored;
    let (cluster, start) = cluster.unzip();
    let previous_boot_number = load_number(store, PREVIOUS_BOOT_GENERATION_KEY).await?;
    store_number(store, PREVIOUS_BOOT_GENERATION_KEY, boot_number).await?;
    let was_absent = absence::detect(config, store, report).await?;
    let disk = HistoryStoreAdapter::new(store.clone(), had_unclean_shutdown);
    let settings = HistoryConfig {
        node_id,
        boot_number,
        previous_boot_number,
        cluster_size: config.cluster.min_node_count() as u64,
        remove_dead_node_after: config.cluster.remove_after,
        requires_quorum: config.cluster.require_quorum,
        grace_period: config.cluster.grace_period,
        recovery_window: config.recovery.window,
        log_limits: LogLimits {
            emit_id_ttl_ms: tidings_dataplane::event::IDEMPOTENCY_WINDOW.as_millis() as u64,
            max_trim_watermarks: MAX_TRIMMED_ROOMS_PER_SLOT,
            max_memory_bytes: config.recovery.effective_memory() as u64,
        },
        room_limits: build_room_limits_lookup(config, channels),
        is_same_event: tidings_dataplane::recovery::event::is_same_event,
        stored_slots: slots,
        membership: cluster_membership,
        start: start.unwrap_or(StartMode::Standalone { has_lost_history }),
        had_unclean_shutdown,
        may_salvage_logs: !report.was_damaged,
        was_absent,
        rng_seed: super::random_u64(),
        room_to_slot: default_room_to_slot_fn(),
    };
    let (history, event_rx) = History::start(settings, disk.clone(), cluster);
    tokio::spawn(clear_unclean_shutdown_flag(history.clone(), disk));
    let id = format!("{:016x}", node_id.0);
    tracing::info!(
        node = node_id.0,
        id,
        unclean = had_unclean_shutdown,
        "history open"
    );
    Ok(RunningHistory { history, event_rx })
}

/// Waits until the node counts towards the cluster's quorum, if it is about to. In a rolling
/// update, the next old node is stopped as soon as this one is ready, so readiness must wait for
/// the membership change.
pub(super) async fn wait_until_quorum_member(history: &History) {
    if timeout(VOTER_PROMOTION_TIMEOUT, history.wait_until_voter())
        .await
        .is_err()
    {
        tracing::warn!(
            "timed out waiting to become a voter; this node serves clients before it counts \
             towards the quorum"
        );
    }
}

/// Waits until the nodes that have just founded a cluster have a quorum, which takes a promotion.
pub(super) async fn wait_for_first_quorum(history: &History) {
    let is_founding = async || {
        let standing = history.roster_status().await.standing;
        matches!(standing, Some(Standing::Member { is_new: true, .. }))
    };
    if is_founding().await {
        let quorum = async {
            while !history.has_quorum() {
                sleep(QUORUM_POLL_INTERVAL).await;
            }
        };
        // Health reports a quorum that is still missing then.
        let _ = timeout(VOTER_PROMOTION_TIMEOUT, quorum).await;
    }
}

/// Maximum time to wait for this node to become a voting member of the cluster. It normally takes
/// about a second.
const VOTER_PROMOTION_TIMEOUT: Duration = Duration::from_secs(10);

/// Store key that holds the generation number of the node's previous start.
const PREVIOUS_BOOT_GENERATION_KEY: &str = "history_boot";

/// Clears the store's unclean-shutdown flag once the history has recorded which events may be
/// missing.
async fn clear_unclean_shutdown_flag(history: History, disk: Arc<HistoryStoreAdapter>) {
    history.wait_for_startup_flush().await;
    disk.on_unclean_shutdown_recorded();
}

/// Returns a lookup of each room's retention limits: those of its channel, or else the global
/// defaults.
fn build_room_limits_lookup(
    config: &Config,
    channels: Reloadable<BTreeMap<String, Channel>>,
) -> RoomLimitsFn {
    // A vanished client is only detected after a ping interval plus the ping timeout.
    let detection_delay = config.engine.ping_interval + config.engine.ping_timeout;
    let recovery = config.recovery.clone();
    let limits_for = move |retention: RetentionLimits| RoomLimits {
        max_entries: retention.max_entries.unwrap_or(recovery.entries_per_room),
        max_bytes: retention.max_bytes.unwrap_or(recovery.effective_memory()) as u64,
        retention_ms: (retention.window.unwrap_or(recovery.window) + detection_delay).as_millis()
            as u64,
    };
    RoomLimitsFn::new(move |key| {
        let named = room::split_room_log_key(key);
        let owns_room = |channel: &&Channel| {
            named.is_some_and(|(namespace, name)| {
                let rooms = &channel.rooms;
                channel.namespace == namespace && rooms.iter().any(|room| room.matches(name))
            })
        };
        let channels = channels.load();
        let channel = channels.values().find(owns_room);
        limits_for(channel.map_or_else(RetentionLimits::default, |channel| channel.retention()))
    })
}

/// Maximum number of rooms per history slot for which the position of the last trimmed event is
/// tracked individually.
const MAX_TRIMMED_ROOMS_PER_SLOT: usize = 10_000;
