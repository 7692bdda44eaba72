//! Detailed health and Prometheus metrics of the node.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use hyper::StatusCode;
use serde_json::{Map, Value};
use tidings_common::{
    histogram::HistogramSnapshot,
    prometheus::{self, MetricsPage},
    rejection_log::{HANDSHAKE_CAUSES, RejectionCounter},
    version::{self, VERSION},
};
use tidings_dataplane::hub::order::OrderTimeout;
use tidings_dataplane::{
    limits::LimitKind,
    shard::metrics::{ConnectOutcome, ShardMetrics},
};
use tidings_protocol::reason::{Reason, Transport};
use tidings_storage::{Health, Store};

use super::{
    PrivateApi,
    emit::ApiResult,
    error::ApiError,
    metrics::{MetricDef, metric_defs},
    response::JsonResponse,
};
use crate::{
    channels::metrics::SUBSCRIPTIONS,
    http::{
        bodies::health::{
            ConnectionsBody, DetailedHealthBody, HealthBody, OpenFilesBody, RecoveryBody,
            StorageBody, StorageStatus,
        },
        health,
    },
    node::Node,
};

/// Metrics reported for each shard.
const SHARD_METRICS: [MetricDef<ShardMetrics, u64>; 12] = metric_defs! {
    "streams" = |it| it.open_stream_count.load(Relaxed) as u64, "Open TCP connections serving HTTP.";
    "connections" = |it| it.connection_count.load(Relaxed) as u64, "Engine.IO connections.";
    "sockets" = |it| it.socket_count.load(Relaxed) as u64, "Sockets in namespaces.";
    "outbox_bytes" = |it| it.outbox_bytes.load(Relaxed) as u64, "Bytes queued for clients.";
    "deliveries_total" = |it| it.delivery_count.load(Relaxed), "Event frames queued to clients.";
    "written_bytes_total" = |it| it.written_bytes.load(Relaxed),
        "Bytes written to clients, before TLS and HTTP.";
    "events_total" = |it| it.events_received.load(Relaxed), "Events received from clients.";
    "dropped_total" = |it| it.volatile_frames_dropped.load(Relaxed), "Volatile frames dropped.";
    "conflated_total" = |it| it.conflated_values_replaced.load(Relaxed),
        "Values replaced by newer ones before they were sent.";
    "slow_readers_total" = |it| it.slow_readers_closed.load(Relaxed), "Connections closed as slow readers.";
    "handler_panics_total" = |it| it.handler_panic_count.load(Relaxed),
        "Panics in a handler. Each is a bug; please report it.";
    "admin_ui_unshown_total" = |it| it.admin_events_dropped.load(Relaxed),
        "Events omitted from Socket.IO's Admin UI because there were too many.";
};

/// Counters of the private API.
#[derive(Debug, Default)]
pub(super) struct ApiMetrics {
    /// Number of responses, indexed by the first digit of their status.
    responses_by_status_class: [AtomicU64; 6],
    /// Number of accepted emits.
    emits_accepted: AtomicU64,
    /// Number of emits that were rejected or failed.
    emits_rejected: AtomicU64,
    /// Requests that presented an invalid key.
    pub(super) refused_keys: RejectionCounter,
}

impl ApiMetrics {
    /// Counts a response.
    pub(super) fn record_response(&self, status: StatusCode, has_key: bool) {
        if has_key && status == StatusCode::UNAUTHORIZED {
            self.refused_keys.record();
        }
        let class = usize::from(status.as_u16() / 100);
        if let Some(count) = self.responses_by_status_class.get(class) {
            count.fetch_add(1, Relaxed);
        }
    }

    /// Counts the result of an emit.
    pub(super) fn record_emit<T>(&self, outcome: &Result<T, ApiError>) {
        let count = if outcome.is_ok() {
            &self.emits_accepted
        } else {
            &self.emits_rejected
        };
        count.fetch_add(1, Relaxed);
    }

    /// Returns the number of responses, indexed by the first digit of their status.
    pub(super) fn responses_by_status_class(&self) -> [u64; 6] {
        self.responses_by_status_class
            .each_ref()
            .map(|count| count.load(Relaxed))
    }

    /// Returns the number of emits that were rejected or failed.
    pub(super) fn emits_rejected(&self) -> u64 {
        self.emits_rejected.load(Relaxed)
    }

    fn write_metrics(&self, page: &mut MetricsPage) {
        let help = "Responses of the private API, by status class, except a health check's 503.";
        let requests = self
            .responses_by_status_class()
            .into_iter()
            .enumerate()
            .skip(2);
        let requests = requests.map(|(class, count)| ([format!("{class}xx")], count as f64));
        page.add_family("api_requests_total", help, ["status"], requests);
        let help = "Requests to the private API that presented an invalid key.";
        page.add_metric(
            "api_keys_refused_total",
            help,
            self.refused_keys.count() as f64,
        );
        let help = "Emits through the private API, including retries.";
        let emits = [
            ("accepted", &self.emits_accepted),
            ("refused", &self.emits_rejected),
        ];
        let emits = emits.map(|(outcome, count)| ([outcome], count.load(Relaxed) as f64));
        page.add_family("api_emits_total", help, ["outcome"], emits);
    }
}

/// Responds with the detailed health report, using status 503 unless the node is ok or degraded.
pub(super) async fn get_detailed_health(api: &PrivateApi) -> ApiResult {
    let (view, status) = detailed_health_body(api).await;
    let code = match status {
        health::Status::Ok | health::Status::Degraded => StatusCode::OK,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    Ok(JsonResponse::with_status(code, &view))
}

/// Returns the detailed health report, and the overall status.
pub(in crate::http) async fn detailed_health_body(
    api: &PrivateApi,
) -> (DetailedHealthBody, health::Status) {
    let node = &api.node;
    let report = health::build_report(node);
    let HealthBody { status, reasons } = report.to_body();
    let join_problems = node.relay().cluster().map(|it| it.cluster_join_problems());
    let store = node.recovery_service.store();
    let shards = node
        .shards
        .iter()
        .map(|shard| shard_metrics_json(&shard.metrics))
        .collect();
    let (entries, bytes) = super::slots::history_event_count_and_bytes(node).await;
    let history = node.recovery_service.event_log().stats();
    let body = DetailedHealthBody {
        status,
        reasons,
        join_problems: join_problems.unwrap_or_default(),
        node: node.node_name().to_owned(),
        version: VERSION.to_owned(),
        commit: version::commit().map(str::to_owned),
        uptime_seconds: node.uptime().as_secs(),
        storage: storage_status_body(store.health()),
        connections: ConnectionsBody {
            open: node.connection_count(),
            limit: api.access_policy.load().max_connections,
        },
        rooms: node.room_index.shards_by_room.len(),
        shards,
        recovery: RecoveryBody {
            is_enabled: node.recovery_service.is_enabled(),
            entries,
            bytes,
            record_bytes: history.connected_record_bytes + history.disconnected_record_bytes,
            limit: node.recovery_service.history_memory_limit_bytes() as u64,
        },
        memory: super::memory::status(node),
        certificate: super::certificate::status_body(node),
        mongodb: super::mongo::status_body(node),
        linked_servers: super::linked_servers::status_body(api),
        hooks: super::hooks::status_body(api),
        open_files: open_files_body().await,
        recent_failures: super::failures::recent_failures(api),
        refused_redis_commands: api.refused_redis_commands.status_body(),
    };
    (body, report.current_status)
}

/// Renders all metrics in the Prometheus text format.
pub(super) async fn get_metrics(api: &Arc<PrivateApi>) -> JsonResponse {
    let usage = super::slots::history_event_count_and_bytes(&api.node).await;
    let cluster = match api.node.relay().cluster() {
        Some(cluster) => {
            let status = cluster.status().await;
            let missing = super::cluster::find_missing_nodes(&api.node, &status).await;
            Some((status, missing.count))
        }
        None => None,
    };
    let uptime = api.node.uptime();
    let process = prometheus::render_page("process_", move |page| {
        super::process::write_metrics(uptime, page)
    });
    let api = api.clone();
    let text = prometheus::render_page("tidings_", move |page| {
        let node = &api.node;
        write_shard_metrics(node, page);
        write_client_metrics(node, page);
        write_node_metrics(node, page);
        write_storage_metrics(node.recovery_service.store(), page);
        api.metrics.write_metrics(page);
        super::memory::write_metrics(node, page);
        super::certificate::write_metrics(node, page);
        super::slots::write_metrics(node, usage, page);
        if let Some((status, missing_count)) = cluster {
            super::cluster::write_metrics(node, &status, missing_count, page);
        }
        super::mongo::write_metrics(node, page);
        super::linked_servers::write_metrics(&api, page);
        super::hooks::write_metrics(&api, page);
        api.logins.write_metrics(page);
    });
    JsonResponse::new(StatusCode::OK, text.await + &process.await)
}

/// Adds the per-shard metrics to `page`.
fn write_shard_metrics(node: &Node, page: &mut MetricsPage) {
    let shards = || node.shards.iter().enumerate();
    for (name, help, value) in SHARD_METRICS {
        let samples = shards().map(|(index, shard)| ([index], value(&shard.metrics) as f64));
        page.add_family(name, help, ["shard"], samples);
    }
    let help =
        "Commands queued for a shard, at most 1024. Near that limit, the shard is not keeping up.";
    let waiting = shards().map(|(index, shard)| {
        let waiting = shard.mailbox.max_capacity() - shard.mailbox.capacity();
        ([index], waiting as f64)
    });
    page.add_family("mailbox_commands", help, ["shard"], waiting);
}

/// Adds the clients by transport, and the counters of connects, disconnects and rate limit hits
/// to `page`.
fn write_client_metrics(node: &Node, page: &mut MetricsPage) {
    let sum = |count: &dyn Fn(&ShardMetrics) -> u64| -> f64 {
        let counts = node.shards.iter().map(|shard| count(&shard.metrics));
        counts.sum::<u64>() as f64
    };
    let clients =
        Transport::ALL.map(|it| ([it.name()], sum(&|load| load.connections_on(it) as u64)));
    let help = "Engine.IO connections, by their current transport.";
    page.add_family("clients", help, ["transport"], clients);
    let help = "Client requests to connect to a namespace. With outcome put_off, the client was told to \
         retry.";
    let connects =
        ConnectOutcome::ALL.map(|it| ([it.name()], sum(&|load| load.connects_by_outcome(it))));
    page.add_family("connects_total", help, ["outcome"], connects);
    let help =
        "Clients turned away before they could log in. The log names the setting for each cause.";
    let refused = HANDSHAKE_CAUSES.map(|(cause, label)| ([label], cause.counter().count() as f64));
    page.add_family("handshakes_refused_total", help, ["cause"], refused);
    SUBSCRIPTIONS.write_metrics(page);
    let closes = Reason::ALL.into_iter().map(|reason| {
        let name = reason.name().replace(' ', "_");
        ([name], sum(&|load| load.closes_by_reason(reason)))
    });
    let help = "Closed connections, by reason.";
    page.add_family("closes_total", help, ["reason"], closes);
    let help = "Times that a limit was hit, by its key in [limits].";
    let limits = LimitKind::ALL.into_iter();
    let limits = limits.map(|limit| ([limit.key()], node.limits.rejection_count(limit) as f64));
    page.add_family("limited_total", help, ["limit"], limits);
}

/// Adds the emit metrics and node-wide gauges to `page`.
fn write_node_metrics(node: &Node, page: &mut MetricsPage) {
    let emits = node.hub().accepted_emit_count.load(Relaxed);
    let help = "Emits accepted by this node, excluding those from peers.";
    page.add_metric("emits_total", help, emits as f64);
    let written =
        HistogramSnapshot::merge(node.shards.iter().map(|shard| &shard.metrics.write_latency));
    let help = "Time from the start of an event's delivery until it was written to its clients. Starts \
         at the commit of a recoverable event, or on arrival from a peer. Excludes the interval of \
         conflated rooms.";
    page.add_histogram("emit_write_seconds", help, &written);
    let commit_latency = HistogramSnapshot::merge([&*node.hub().commit_latency]);
    let help = "Time from accepting an emit to recoverable rooms until the history stored it.";
    page.add_histogram("emit_keep_seconds", help, &commit_latency);
    let timeouts =
        OrderTimeout::ALL.map(|it| ([it.name()], node.hub().order_timeouts.count(it) as f64));
    let help = "Emits and actions that stopped waiting for earlier ones, and actions that a node did not confirm.";
    page.add_family("ordering_timeouts_total", help, ["kind"], timeouts);
    let early = node.hub().sender_queues.early_append_count.load(Relaxed);
    let help = "Recoverable emits stored ahead of their sender's earlier live emits, because it was several round trips behind.";
    page.add_metric("early_appends_total", help, early as f64);
    let jobs = node.control_plane_job_tx.max_capacity() - node.control_plane_job_tx.capacity();
    let help = "Shard jobs queued for the control plane, at most 4096.";
    page.add_metric("jobs", help, jobs as f64);
    let reasons = health::build_report(node).reasons;
    let samples =
        health::all_health_reason_names().map(|it| ([it], f64::from(reasons.contains(&it))));
    let help = "1 for each reason why the node is degraded or not ready, as in /health, else 0.";
    page.add_family("health_reason", help, ["reason"], samples);
    let uptime = node.uptime().as_secs();
    page.add_metric("uptime_seconds", "Seconds since startup.", uptime as f64);
    let rooms = node.room_index.shards_by_room.len();
    page.add_metric("rooms", "Rooms with members.", rooms as f64);
}

fn write_storage_metrics(store: &Store, page: &mut MetricsPage) {
    let health = match store.health() {
        Health::Ok => 2.0,
        Health::Degraded(_) => 1.0,
        Health::Stalled(_) | Health::Failed(_) => 0.0,
    };
    let help = "2 if storage is healthy, 1 if it is degraded, 0 if it has failed or is stuck.";
    page.add_metric("storage_health", help, health);
    let stats = store.stats();
    let help = "Storage calls in flight, at most 1024.";
    page.add_metric("storage_calls", help, stats.in_flight_calls as f64);
    let help = "Storage calls started.";
    page.add_metric("storage_calls_total", help, stats.storage_call_count as f64);
    let help = "Disk flushes. Concurrent durable calls share one flush.";
    page.add_metric("storage_flushes_total", help, stats.flush_count as f64);
    let help = "Times that stored data was found damaged or missing, at startup or since.";
    page.add_metric("storage_damage_total", help, stats.damage_count as f64);
    let help = "Free bytes on the disk of the data directory.";
    page.add_metric("storage_free_bytes", help, stats.free_disk_bytes as f64);
}

fn shard_metrics_json(load: &ShardMetrics) -> Map<String, Value> {
    let fields = SHARD_METRICS.iter().map(|(name, _, value)| {
        let name = name.trim_end_matches("_total");
        (to_camel_case(name), value(load).into())
    });
    fields.collect()
}

/// Converts snake case to camel case: `outbox_bytes` becomes `outboxBytes`.
pub(super) fn to_camel_case(name: &str) -> String {
    let mut words = name.split('_');
    let mut camel_case = words.next().unwrap_or_default().to_owned();
    for word in words {
        let (first, rest) = word.split_at(1);
        camel_case.extend([first.to_uppercase().as_str(), rest]);
    }
    camel_case
}

pub(super) fn storage_status_body(health: Health) -> StorageBody {
    let (status, message) = match health {
        Health::Ok => (StorageStatus::Ok, None),
        Health::Degraded(reason) => (StorageStatus::Degraded, Some(reason)),
        Health::Stalled(reason) => (StorageStatus::Stuck, Some(reason)),
        Health::Failed(reason) => (StorageStatus::Failed, Some(reason)),
    };
    StorageBody { status, message }
}

/// Returns the number of open file descriptors, and the process's limit.
async fn open_files_body() -> OpenFilesBody {
    // procfs does no disk I/O, but can block on locks that a busy process holds.
    let counted = tokio::task::spawn_blocking(tidings_util::os::count_open_files);
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    OpenFilesBody {
        open: counted.await.ok().flatten(),
        limit,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shard_metrics_have_camel_case_json_names() {
        let load = ShardMetrics::default();
        load.slow_readers_closed.store(3, Relaxed);
        let view = shard_metrics_json(&load);
        assert_eq!(view["slowReaders"], 3);
        assert_eq!(view.len(), SHARD_METRICS.len());
    }
}
