//! Keeps the node within `limits.memory`: samples what does not count itself, and sheds load.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use tidings_cluster::aligned_timer::{ALIGNED_TICK_INTERVAL, aligned_interval};
use tidings_common::{
    expiring_map,
    memory::{MemoryCharge, MemoryUse},
};
use tidings_config::{Config, RecoverySettings};
use tidings_dataplane::memory_budget::{MemoryBudget, ShedAction};
use tidings_protocol::reason::Transport;
use tidings_util::os;

use super::StartError;
use crate::node::Node;

/// What a node maps beside its budget. An idle one has about 180 MiB: the threads' stacks, and the
/// allocator's segments of 32 MiB.
const MAPPED_OVERHEAD_BYTES: u64 = 256 << 20;

/// Leaves a budget that two shards fit in.
const MIN_MAPPING_LIMIT_BYTES: u64 = MAPPED_OVERHEAD_BYTES + (128 << 20);

/// Typical memory of the things that a connected client needs.
const CONNECTION_BYTES: usize = 2500;
const TLS_SESSION_BYTES: usize = 8000;
const QUIC_CONNECTION_BYTES: usize = 40_000;
const SOCKET_BYTES: usize = 2000;
const MEMBERSHIP_BYTES: usize = 150;
const ROOM_BYTES: usize = 300;
const ROOM_FEED_BYTES: usize = 600;
/// Typical memory of a room in which one peer has members.
const PEER_ROOM_BYTES: usize = 26;

/// Minimum time between two rounds of closing clients, each of which visits all connections.
const SHED_INTERVAL: Duration = Duration::from_millis(20);

/// Minimum time between two clearings of the caches.
const CACHE_CLEAR_INTERVAL: Duration = Duration::from_secs(5);

/// Estimates the number of room feeds. The history reports it up to a tick late, in which time a
/// burst of subscriptions could fill the budget, so new rooms count as having one.
#[derive(Default)]
struct FeedEstimator {
    /// Number of rooms without a feed at each of the last two ticks, oldest first.
    other_rooms: [usize; 2],
    latest_other_rooms: usize,
}

impl FeedEstimator {
    fn estimate(&mut self, room_count: usize, reported_feeds: usize) -> usize {
        self.latest_other_rooms = room_count.saturating_sub(reported_feeds);
        reported_feeds + self.latest_other_rooms.saturating_sub(self.other_rooms[0])
    }

    fn tick(&mut self) {
        self.other_rooms = [self.other_rooms[1], self.latest_other_rooms];
    }
}

/// Creates the node's budget, and warns of settings that do not fit.
pub(super) fn create_budget(config: &Config) -> Result<MemoryBudget, StartError> {
    let available_bytes = usize::try_from(available_bytes()?).unwrap_or(usize::MAX);
    let limit_bytes = config.limits.effective_memory(available_bytes);
    tracing::info!(limit_bytes, available_bytes, "memory budget");
    if limit_bytes >= available_bytes {
        tracing::warn!("limits.memory exceeds the available memory, so it cannot protect the node");
    }
    let history_bytes = history_share(limit_bytes, 0);
    if config.recovery.effective_memory() > history_bytes {
        tracing::warn!(
            history_bytes,
            "recovery.memory does not fit in limits.memory; the history gets less"
        );
    }
    Ok(MemoryBudget::new(limit_bytes))
}

/// Returns the memory that the process can use.
fn available_bytes() -> Result<u64, StartError> {
    match os::mapping_limit_bytes() {
        None => Ok(os::memory_bytes()),
        Some(limit_bytes) if limit_bytes < MIN_MAPPING_LIMIT_BYTES => {
            Err(StartError::MappingLimitTooLow {
                limit_bytes,
                min_bytes: MIN_MAPPING_LIMIT_BYTES,
            })
        }
        Some(limit_bytes) => Ok(os::memory_bytes().min(limit_bytes - MAPPED_OVERHEAD_BYTES)),
    }
}

/// Enforces the budget forever.
pub(super) async fn enforce_budget(node: Arc<Node>, recovery: RecoverySettings) {
    let budget = &node.memory_budget;
    let mut charges = MemoryUse::ALL.map(|purpose| purpose.charge(0));
    let mut feeds = FeedEstimator::default();
    let mut ticks = aligned_interval(ALIGNED_TICK_INTERVAL);
    let mut caches_cleared_at: Option<Instant> = None;
    loop {
        budget.settle_reservations(|| sample(&node, &mut charges, &mut feeds));
        let history_bytes = history_share(budget.limit_bytes(), long_lived_bytes());
        let history = node.recovery_service.event_log();
        let limit_bytes = history_bytes.min(recovery.effective_memory());
        history.set_memory_limit_bytes(limit_bytes as u64);
        // A restart disconnects all clients at once, however many the budget has admitted.
        history.set_record_allowance_bytes(match recovery.memory {
            Some(_) => 0,
            None => (history_bytes - limit_bytes) as u64,
        });
        if caches_cleared_at.is_none_or(|at| at.elapsed() >= CACHE_CLEAR_INTERVAL)
            && (budget.requires(ShedAction::ClearCaches)
                || budget.are_last_values_blocking_clients())
        {
            budget.record(ShedAction::ClearCaches);
            caches_cleared_at = Some(Instant::now());
            node.room_index.evict_unused_last_values();
            node.recovery_service.store().clear_caches();
            expiring_map::clear_disposable_maps();
            continue;
        }
        if budget.requires(ShedAction::CloseClient) {
            if node
                .relay
                .cluster()
                .is_some_and(|it| it.drop_frames_for_dead_peers())
            {
                continue;
            }
            node.hub.shed_clients(budget).await;
            tokio::time::sleep(SHED_INTERVAL).await;
        }
        // Both branches are cancel-safe.
        tokio::select! {
            _ = ticks.tick() => feeds.tick(),
            () = budget.wait_for_pressure() => {}
        }
    }
}

/// Returns how much of the budget the history may take. It leaves a third for queues, so that a full
/// history causes no shedding, but keeps a minimum.
fn history_share(limit_bytes: usize, long_lived_bytes: usize) -> usize {
    (limit_bytes / 3 * 2)
        .saturating_sub(long_lived_bytes)
        .max(limit_bytes / 16)
}

/// Returns the memory outside the history that does not drain like a queue.
fn long_lived_bytes() -> usize {
    use MemoryUse::{Caches, Connections, LastValues, Store};
    [Connections, Store, Caches, LastValues]
        .map(MemoryUse::bytes)
        .iter()
        .sum()
}

/// Updates the charges, indexed by purpose, for the memory that holds no charge of its own.
fn sample(node: &Node, charges: &mut [MemoryCharge], feeds: &mut FeedEstimator) {
    let mut set = |purpose: MemoryUse, bytes| charges[purpose as usize].set(bytes);
    let history = node.recovery_service.event_log().stats();
    let room_count = node.room_index.shards_by_room.len();
    let feed_count = feeds.estimate(room_count, history.room_feeds as usize);
    let recovery_bytes = history.connected_record_bytes as usize + feed_count * ROOM_FEED_BYTES;
    let peer_room_count = node.relay.cluster().map_or(0, |it| it.peer_room_count());
    let room_bytes = room_count * ROOM_BYTES
        + peer_room_count * PEER_ROOM_BYTES
        + node.room_index.presence_bytes()
        + node.webhooks.ledger_bytes();
    set(
        MemoryUse::Connections,
        client_state_bytes(node) + room_bytes + recovery_bytes,
    );
    set(
        MemoryUse::History,
        (history.allocated_history_bytes + history.unwritten_bytes + history.undelivered_bytes)
            as usize
            + history.retries.queued_bytes,
    );
    let store = node.recovery_service.store();
    set(MemoryUse::Caches, store.cache_bytes());
    set(
        MemoryUse::Store,
        store.table_bytes() + node.limits.memory_bytes(),
    );
    set(
        MemoryUse::PeerQueues,
        node.relay.cluster().map_or(0, |it| it.queued_bytes()),
    );
}

fn client_state_bytes(node: &Node) -> usize {
    let tls_bytes = node
        .certificate
        .server_cert
        .as_ref()
        .map_or(0, |_| TLS_SESSION_BYTES);
    let by_shard = node.shards.iter().map(|shard| {
        let metrics = &shard.metrics;
        let connection_count = metrics.connection_count.load(Relaxed);
        // A connection without a socket is about to get one.
        let socket_count = metrics.socket_count.load(Relaxed).max(connection_count);
        connection_count * (CONNECTION_BYTES + tls_bytes)
            + metrics.connections_on(Transport::WebTransport) * QUIC_CONNECTION_BYTES
            + socket_count * SOCKET_BYTES
            + metrics.membership_count.load(Relaxed) * MEMBERSHIP_BYTES
    });
    by_shard.sum()
}
