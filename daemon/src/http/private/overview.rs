//! Data for the admin page's dashboard, which polls it every two seconds: this node's counters and
//! its view of the cluster. Reads existing counters and never queries a shard.

use std::sync::atomic::Ordering::Relaxed;

use serde_json::{Value, json};
use tidings_storage::Store;

use super::{
    PrivateApi, cluster, emit::ApiResult, hooks, linked_servers, mongo, response::JsonResponse,
    slots, status,
};
use crate::{
    clock::now_ms,
    http::health,
    limits::{LimitKind, LimitRules},
    node::Node,
    protocol::reason::Reason,
    shard::{
        context::NodePhase,
        metrics::{ConnectOutcome, ShardMetrics},
    },
};

/// Responds with the node's current gauges and counters for the admin dashboard, which computes
/// rates from two successive responses.
pub(super) async fn get_overview(api: &PrivateApi) -> ApiResult {
    let node = &api.node;
    let body = json!({
        "atMs": now_ms(),
        "node": {
            "name": node.node_name(),
            "version": env!("CARGO_PKG_VERSION"),
            "uptimeSeconds": node.uptime().as_secs(),
            "status": health::current_status(node),
            "phase": node_phase_name(node),
            "shards": node.shards.len(),
        },
        "now": gauges_json(node),
        "totals": cumulative_counters_json(api),
        "closes": connection_close_counts_json(node),
        "limits": limits_json(api),
        "storage": storage_json(node.recovery_service.store()),
        "recovery": history_memory_usage_json(node).await,
        "memory": super::memory::status(node),
        "mongodb": mongo::status_json(node),
        "backends": linked_servers::status_json(api),
        "hooks": hooks::status_json(api),
        "executors": api.trader_registry.active_trader_count(),
        "cluster": cluster::status_json(node).await,
    });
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
fn gauges_json(node: &Node) -> Value {
    let shards = &node.shards;
    let waiting = shards.iter().map(|shard| {
        let mailbox = &shard.mailbox;
        mailbox.max_capacity() - mailbox.capacity()
    });
    json!({
        "connections": node.connection_count(),
        "sockets": shards.iter().map(|it| it.metrics.socket_count.load(Relaxed)).sum::<usize>(),
        "rooms": node.room_index.shards_by_room.len(),
        "outboxBytes": shards.iter().map(|it| it.metrics.outbox_bytes.load(Relaxed)).sum::<usize>(),
        "mailboxCommands": waiting.sum::<usize>(),
        "jobs": node.control_plane_job_tx.max_capacity() - node.control_plane_job_tx.capacity(),
    })
}

/// Returns the node's counts of emits, deliveries, connects and failures since startup.
fn cumulative_counters_json(api: &PrivateApi) -> Value {
    let node = &api.node;
    let sum = |metric: fn(&ShardMetrics) -> u64| -> u64 {
        let shards = node.shards.iter();
        shards.map(|shard| metric(&shard.metrics)).sum()
    };
    let requests = api.metrics.responses_by_status_class();
    json!({
        "emits": node.hub().accepted_emit_count.load(Relaxed),
        "emitsRefused": api.metrics.emits_rejected(),
        "deliveries": sum(|load| load.delivery_count.load(Relaxed)),
        "writtenBytes": sum(|load| load.written_bytes.load(Relaxed)),
        "events": sum(|load| load.events_received.load(Relaxed)),
        "connectsAccepted": sum(|load| load.connects_by_outcome(ConnectOutcome::Accepted)),
        "connectsRefused": sum(|load| load.connects_by_outcome(ConnectOutcome::Refused)),
        "connectsPutOff": sum(|load| load.connects_by_outcome(ConnectOutcome::Deferred)),
        "dropped": sum(|load| load.volatile_frames_dropped.load(Relaxed)),
        "conflated": sum(|load| load.conflated_values_replaced.load(Relaxed)),
        "slowReaders": sum(|load| load.slow_readers_closed.load(Relaxed)),
        "handlerPanics": sum(|load| load.handler_panic_count.load(Relaxed)),
        "apiRefused": requests[4],
        "apiFailed": requests[5],
    })
}

fn connection_close_counts_json(node: &Node) -> Value {
    let shards = &node.shards;
    let closes_json = Reason::ALL.into_iter().map(|reason| {
        let count: u64 = shards
            .iter()
            .map(|it| it.metrics.closes_by_reason(reason))
            .sum();
        (reason.name().to_owned(), json!(count))
    });
    Value::Object(closes_json.collect())
}

/// Returns the configured value of each limit, and how often it was hit.
fn limits_json(api: &PrivateApi) -> Value {
    let node = &api.node;
    let (rules, access) = (node.limits.rules(), api.access_policy.load());
    let mut limits_json: Vec<Value> = LimitKind::ALL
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
            limit_usage_json(limit.key(), value, node.limits.rejection_count(limit))
        })
        .collect();
    let slow = node.shards.iter();
    let slow: u64 = slow
        .map(|it| it.metrics.slow_readers_closed.load(Relaxed))
        .sum();
    limits_json.push(limit_usage_json(
        "outbox",
        node.settings.max_outbox_bytes as u64,
        slow,
    ));
    Value::Array(limits_json)
}

fn limit_usage_json(key: &str, value: u64, hits: u64) -> Value {
    json!({ "key": format!("limits.{key}"), "value": value, "held": hits })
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
async fn history_memory_usage_json(node: &Node) -> Value {
    let (_, bytes) = slots::history_event_count_and_bytes(node).await;
    json!({ "bytes": bytes, "limit": node.recovery_service.history_memory_limit_bytes() })
}

fn storage_json(store: &Store) -> Value {
    let mut view = status::storage_status_json(&store.health());
    let stats = store.stats();
    view["callsUnderWay"] = json!(stats.in_flight_calls);
    view["freeBytes"] = json!(stats.free_disk_bytes);
    view
}
