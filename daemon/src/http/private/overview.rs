//! Data for the admin page's dashboard, which polls it every two seconds: this node's counters and
//! its view of the cluster. Reads existing counters and never queries a shard.

use std::sync::atomic::Ordering::Relaxed;

use serde::Serialize;
use serde_json::{Map, Value};
use tidings_common::clock::now_ms;
use tidings_dataplane::{
    limits::{LimitKind, LimitRules},
    shard::{
        context::NodePhase,
        metrics::{ConnectOutcome, ShardMetrics},
    },
};
use tidings_protocol::reason::Reason;
use tidings_storage::Store;

use super::{
    PrivateApi, cluster, emit::ApiResult, hooks, linked_servers, mongo, response::JsonResponse,
    slots, status,
};
use crate::{
    http::{
        bodies::{
            cluster::ClusterBody,
            health::{HookBody, LinkedServersBody, MemoryBody, MongoBody, StorageBody},
        },
        health,
    },
    node::Node,
};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct OverviewBody<'a> {
    at_ms: u64,
    node: NodeBody<'a>,
    #[serde(rename = "now")]
    gauges: GaugesBody,
    totals: CountersBody,
    #[serde(rename = "closes")]
    closes_by_reason: Map<String, Value>,
    limits: Vec<LimitBody>,
    storage: StorageUsageBody,
    recovery: HistoryMemoryBody,
    memory: MemoryBody,
    mongodb: Option<MongoBody>,
    #[serde(rename = "backends")]
    linked_servers: Option<LinkedServersBody>,
    hooks: Option<Vec<HookBody>>,
    #[serde(rename = "executors")]
    trader_count: usize,
    cluster: ClusterBody,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct NodeBody<'a> {
    name: &'a str,
    version: &'static str,
    uptime_seconds: u64,
    status: &'static str,
    phase: &'static str,
    shards: usize,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct GaugesBody {
    connections: usize,
    sockets: usize,
    rooms: usize,
    outbox_bytes: usize,
    mailbox_commands: usize,
    jobs: usize,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct CountersBody {
    emits: u64,
    emits_refused: u64,
    deliveries: u64,
    written_bytes: u64,
    events: u64,
    connects_accepted: u64,
    connects_refused: u64,
    #[serde(rename = "connectsPutOff")]
    connects_deferred: u64,
    dropped: u64,
    conflated: u64,
    slow_readers: u64,
    handler_panics: u64,
    api_refused: u64,
    api_failed: u64,
}

#[derive(Serialize)]
struct LimitBody {
    key: String,
    value: u64,
    #[serde(rename = "held")]
    hits: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct StorageUsageBody {
    #[serde(flatten)]
    health: StorageBody,
    #[serde(rename = "callsUnderWay")]
    in_flight_calls: usize,
    free_bytes: u64,
}

#[derive(Serialize)]
struct HistoryMemoryBody {
    bytes: u64,
    limit: usize,
}

/// Responds with the node's current gauges and counters for the admin dashboard, which computes
/// rates from two successive responses.
pub(super) async fn get_overview(api: &PrivateApi) -> ApiResult {
    let node = &api.node;
    let body = OverviewBody {
        at_ms: now_ms(),
        node: NodeBody {
            name: node.node_name(),
            version: env!("CARGO_PKG_VERSION"),
            uptime_seconds: node.uptime().as_secs(),
            status: health::current_status(node).name(),
            phase: node_phase_name(node),
            shards: node.shards.len(),
        },
        gauges: gauges(node),
        totals: cumulative_counters(api),
        closes_by_reason: connection_close_counts(node),
        limits: limits(api),
        storage: storage_usage(node.recovery_service.store()),
        recovery: history_memory_usage(node).await,
        memory: super::memory::status(node),
        mongodb: mongo::status_body(node),
        linked_servers: linked_servers::status_body(api),
        hooks: hooks::status_body(api),
        trader_count: api.trader_registry.active_trader_count(),
        cluster: cluster::status_body(node).await,
    };
    Ok(JsonResponse::ok(&body))
}

fn node_phase_name(node: &Node) -> &'static str {
    match node.phase() {
        NodePhase::Starting => "starting",
        NodePhase::Ready => "ready",
        NodePhase::Draining => "draining",
        NodePhase::Closed => "closed",
    }
}

/// Returns the node's current numbers of connections, sockets and rooms, and the sizes of its
/// queues.
fn gauges(node: &Node) -> GaugesBody {
    let shards = &node.shards;
    let waiting = shards.iter().map(|shard| {
        let mailbox = &shard.mailbox;
        mailbox.max_capacity() - mailbox.capacity()
    });
    GaugesBody {
        connections: node.connection_count(),
        sockets: shards
            .iter()
            .map(|it| it.metrics.socket_count.load(Relaxed))
            .sum(),
        rooms: node.room_index.shards_by_room.len(),
        outbox_bytes: shards
            .iter()
            .map(|it| it.metrics.outbox_bytes.load(Relaxed))
            .sum(),
        mailbox_commands: waiting.sum(),
        jobs: node.control_plane_job_tx.max_capacity() - node.control_plane_job_tx.capacity(),
    }
}

/// Returns the node's counts of emits, deliveries, connects and failures since startup.
fn cumulative_counters(api: &PrivateApi) -> CountersBody {
    let node = &api.node;
    let sum = |metric: fn(&ShardMetrics) -> u64| -> u64 {
        let shards = node.shards.iter();
        shards.map(|shard| metric(&shard.metrics)).sum()
    };
    let requests = api.metrics.responses_by_status_class();
    CountersBody {
        emits: node.hub().accepted_emit_count.load(Relaxed),
        emits_refused: api.metrics.emits_rejected(),
        deliveries: sum(|load| load.delivery_count.load(Relaxed)),
        written_bytes: sum(|load| load.written_bytes.load(Relaxed)),
        events: sum(|load| load.events_received.load(Relaxed)),
        connects_accepted: sum(|load| load.connects_by_outcome(ConnectOutcome::Accepted)),
        connects_refused: sum(|load| load.connects_by_outcome(ConnectOutcome::Refused)),
        connects_deferred: sum(|load| load.connects_by_outcome(ConnectOutcome::Deferred)),
        dropped: sum(|load| load.volatile_frames_dropped.load(Relaxed)),
        conflated: sum(|load| load.conflated_values_replaced.load(Relaxed)),
        slow_readers: sum(|load| load.slow_readers_closed.load(Relaxed)),
        handler_panics: sum(|load| load.handler_panic_count.load(Relaxed)),
        api_refused: requests[4],
        api_failed: requests[5],
    }
}

fn connection_close_counts(node: &Node) -> Map<String, Value> {
    let shards = &node.shards;
    let closes = Reason::ALL.into_iter().map(|reason| {
        let count: u64 = shards
            .iter()
            .map(|it| it.metrics.closes_by_reason(reason))
            .sum();
        (reason.name().to_owned(), count.into())
    });
    closes.collect()
}

/// Returns the configured value of each limit, and how often it was hit.
fn limits(api: &PrivateApi) -> Vec<LimitBody> {
    let node = &api.node;
    let (rules, access) = (node.limits.rules(), api.access_policy.load());
    let mut limits: Vec<_> = LimitKind::ALL
        .into_iter()
        .map(|limit| {
            let value = match limit {
                LimitKind::Connections => access.max_connections as u64,
                LimitKind::Handshakes | LimitKind::UserConnections
                    if !access.applies_ip_rate_limit(&*node.client_handler) =>
                {
                    0
                }
                other => u64::from(configured_limit(&rules, other)),
            };
            limit_usage(limit.key(), value, node.limits.rejection_count(limit))
        })
        .collect();
    let slow = node.shards.iter();
    let slow: u64 = slow
        .map(|it| it.metrics.slow_readers_closed.load(Relaxed))
        .sum();
    limits.push(limit_usage(
        "outbox",
        node.settings.max_outbox_bytes as u64,
        slow,
    ));
    limits
}

fn limit_usage(key: &str, value: u64, hits: u64) -> LimitBody {
    LimitBody {
        key: format!("limits.{key}"),
        value,
        hits,
    }
}

fn configured_limit(rules: &LimitRules, limit: LimitKind) -> u32 {
    match limit {
        LimitKind::Events => rules.events_per_user,
        LimitKind::ClientEvents => rules.client_events_per_user,
        LimitKind::Handshakes => rules.connections_per_ip,
        LimitKind::UserConnections => rules.connections_per_user.unwrap_or(0),
        LimitKind::Subscriptions => rules.subscriptions_per_user,
        LimitKind::LoginsPerIp => rules.logins_per_ip,
        LimitKind::LoginsPerUser => rules.logins_per_user,
        LimitKind::Connections => 0,
    }
}

/// Returns the memory use of recoverable rooms, and its limit.
async fn history_memory_usage(node: &Node) -> HistoryMemoryBody {
    let (_, bytes) = slots::history_event_count_and_bytes(node).await;
    HistoryMemoryBody {
        bytes,
        limit: node.recovery_service.history_memory_limit_bytes(),
    }
}

fn storage_usage(store: &Store) -> StorageUsageBody {
    let stats = store.stats();
    StorageUsageBody {
        health: status::storage_status_body(store.health()),
        in_flight_calls: stats.in_flight_calls,
        free_bytes: stats.free_disk_bytes,
    }
}
