//! Data for the admin page's dashboard, which polls it every two seconds: this node's counters and
//! its view of the cluster. Reads existing counters and never queries a shard.

use std::sync::atomic::Ordering::Relaxed;

use serde_json::{Value, json};
use tidings_storage::Store;

use super::{
    Api, cluster, emit::ApiResult, hooks, linked_servers, mongo, response::JsonResponse, slots,
    status,
};
use crate::{
    clock::now_ms,
    http::health,
    limits::{LimitKind, LimitRules},
    node::Node,
    protocol::reason::Reason,
    shard::{
        context::Phase,
        metrics::{ConnectOutcome, ShardMetrics},
    },
};

/// Responds with the current values. The page computes rates from two successive responses.
pub(super) async fn get(api: &Api) -> ApiResult {
    let node = &api.node;
    let body = json!({
        "atMs": now_ms(),
        "node": {
            "name": node.name(),
            "version": env!("CARGO_PKG_VERSION"),
            "uptimeSeconds": node.uptime().as_secs(),
            "status": health::status(node),
            "phase": phase_name(node),
            "shards": node.shards.len(),
        },
        "now": gauges_json(node),
        "totals": totals_json(api),
        "closes": closes_json(node),
        "limits": limits_json(api),
        "storage": storage_json(node.recovery.store()),
        "recovery": recovery_json(node).await,
        "mongodb": mongo::status_json(node),
        "backends": linked_servers::to_json(api),
        "hooks": hooks::to_json(api),
        "executors": api.traders.count(),
        "cluster": cluster::to_json(node).await,
    });
    Ok(JsonResponse::ok(&body))
}

fn phase_name(node: &Node) -> &'static str {
    match node.phase() {
        Phase::Starting => "starting",
        Phase::Ready => "ready",
        Phase::Draining => "draining",
        Phase::Closed => "closed",
    }
}

/// Returns the current gauges.
fn gauges_json(node: &Node) -> Value {
    let shards = &node.shards;
    let waiting = shards.iter().map(|shard| {
        let mailbox = &shard.mailbox;
        mailbox.max_capacity() - mailbox.capacity()
    });
    json!({
        "connections": node.connections(),
        "sockets": shards.iter().map(|it| it.metrics.sockets.load(Relaxed)).sum::<usize>(),
        "rooms": node.room_index.registry.len(),
        "outboxBytes": shards.iter().map(|it| it.metrics.outbox_bytes.load(Relaxed)).sum::<usize>(),
        "mailboxCommands": waiting.sum::<usize>(),
        "jobs": node.jobs.max_capacity() - node.jobs.capacity(),
    })
}

/// Returns the counters since startup.
fn totals_json(api: &Api) -> Value {
    let node = &api.node;
    let sum = |metric: fn(&ShardMetrics) -> u64| -> u64 {
        let shards = node.shards.iter();
        shards.map(|shard| metric(&shard.metrics)).sum()
    };
    let requests = api.metrics.requests();
    json!({
        "emits": node.hub().emits.load(Relaxed),
        "emitsRefused": api.metrics.emits_rejected(),
        "deliveries": sum(|load| load.deliveries.load(Relaxed)),
        "writtenBytes": sum(|load| load.written_bytes.load(Relaxed)),
        "events": sum(|load| load.events.load(Relaxed)),
        "connectsAccepted": sum(|load| load.connects(ConnectOutcome::Accepted)),
        "connectsRefused": sum(|load| load.connects(ConnectOutcome::Refused)),
        "connectsPutOff": sum(|load| load.connects(ConnectOutcome::Deferred)),
        "dropped": sum(|load| load.dropped.load(Relaxed)),
        "conflated": sum(|load| load.conflated.load(Relaxed)),
        "slowReaders": sum(|load| load.slow_readers.load(Relaxed)),
        "handlerPanics": sum(|load| load.panics.load(Relaxed)),
        "apiRefused": requests[4],
        "apiFailed": requests[5],
    })
}

fn closes_json(node: &Node) -> Value {
    let shards = &node.shards;
    let closes_json = Reason::ALL.into_iter().map(|reason| {
        let count: u64 = shards.iter().map(|it| it.metrics.closes(reason)).sum();
        (reason.name().to_owned(), json!(count))
    });
    Value::Object(closes_json.collect())
}

/// Returns the configured value of each limit, and how often it was hit.
fn limits_json(api: &Api) -> Value {
    let node = &api.node;
    let (rules, access) = (node.limits.rules(), api.access.load());
    let mut limits_json: Vec<Value> = LimitKind::ALL
        .into_iter()
        .map(|limit| {
            let value = match limit {
                LimitKind::Connections => access.max_connections as u64,
                LimitKind::Handshakes if !access.limits_by_ip(&*node.handler) => 0,
                other => u64::from(configured_limit(&rules, other)),
            };
            limit_json(limit.key(), value, node.limits.rejection_count(limit))
        })
        .collect();
    let slow = node.shards.iter();
    let slow: u64 = slow.map(|it| it.metrics.slow_readers.load(Relaxed)).sum();
    limits_json.push(limit_json(
        "outbox",
        node.settings.max_outbox_bytes as u64,
        slow,
    ));
    Value::Array(limits_json)
}

fn limit_json(key: &str, value: u64, hits: u64) -> Value {
    json!({ "key": format!("limits.{key}"), "value": value, "held": hits })
}

fn configured_limit(rules: &LimitRules, limit: LimitKind) -> u32 {
    match limit {
        LimitKind::Events => rules.events_per_user,
        LimitKind::Handshakes => rules.connections_per_ip,
        LimitKind::Subscriptions => rules.subscriptions_per_user,
        LimitKind::LoginsOfIp => rules.logins_per_ip,
        LimitKind::LoginsOfUser => rules.logins_per_user,
        LimitKind::Connections => 0,
    }
}

/// Returns the memory use of recoverable rooms, and its limit.
async fn recovery_json(node: &Node) -> Value {
    let (_, bytes) = slots::history_usage(node).await;
    json!({ "bytes": bytes, "limit": node.recovery.memory_limit() })
}

fn storage_json(store: &Store) -> Value {
    let mut view = status::storage_json(&store.health());
    let stats = store.stats();
    view["callsUnderWay"] = json!(stats.in_flight);
    view["freeBytes"] = json!(stats.free_bytes);
    view
}
