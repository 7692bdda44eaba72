//! Per-node task that streams events and statistics to Admin UI operators on any node.
//!
//! The task detects whether an operator is connected, turns the shards' event recording on and off
//! accordingly, and emits to the operators' room. Only this task starts and stops recording, so the
//! two cannot race.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use serde_json::{json, value::RawValue};
use tidings_common::clock::now_ms;
use tidings_config::{AdminUiMode, Config};
use tidings_dataplane::{
    admin_events::{AdminEvent, AdminEventQueue, AdminSocketView, MAX_LISTED_SOCKETS, build_event},
    event::{EmitRequest, Event},
    handler::{BoxFuture, Effect},
    hub::LocalNode,
    ingress::relay::{AdminUiView, ClusterQueries},
    shard::state::ShardState,
};
use tidings_protocol::reason::Transport;
use tokio::{
    sync::{mpsc, oneshot},
    time::MissedTickBehavior,
};

use super::{
    OPERATORS_ROOM,
    stats::{AggregatedEventCount, TrafficTotals},
};

/// Maximum number of admin events received in one batch.
const EVENT_BATCH_SIZE: usize = 256;

/// Capacity of the queue of requests for this node's socket list. Only Admin UI operators cause
/// such requests.
const SNAPSHOT_QUEUE_CAPACITY: usize = 16;

/// Interval at which the shards' counters are sampled.
const STATS_SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// Interval between `server_stats` events.
const STATS_REPORT_INTERVAL_SECS: u32 = 2;

/// Minimum time between two resends of the socket list to operators after admin events were
/// dropped.
const MIN_SNAPSHOT_RESEND_INTERVAL: Duration = Duration::from_secs(10);

/// Timeout for collecting this node's socket list. After it, the Admin UI gets a list without this
/// node's sockets.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(2);

/// State shared between the Admin UI handler, the shards and the monitor task.
pub struct AdminUiMonitor {
    /// Whether clients, rooms and events are reported in addition to statistics.
    pub(crate) reports_clients_and_events: bool,
    /// Namespaces that are listed even when they are empty.
    always_listed_namespaces: Vec<String>,
    /// Size limit of a socket snapshot, chosen so that it fits in an outbox.
    max_snapshot_bytes: usize,
    cluster_queries: ClusterQueries,
    snapshot_request_tx: mpsc::Sender<SnapshotRequest>,
    /// Queue into which the shards push admin events.
    pub(super) event_queue: Arc<AdminEventQueue>,
    /// Receiving ends of the queues, until the monitor task takes them.
    receivers_for_monitor_task: Mutex<Option<MonitorReceivers>>,
}

/// Request for a snapshot of this node's sockets.
type SnapshotRequest = oneshot::Sender<Vec<AdminSocketView>>;

type MonitorReceivers = (mpsc::Receiver<SnapshotRequest>, mpsc::Receiver<AdminEvent>);

impl AdminUiMonitor {
    pub(super) fn new(config: &Config, cluster_queries: ClusterQueries) -> Self {
        let (snapshot_request_tx, request_rx) = mpsc::channel(SNAPSHOT_QUEUE_CAPACITY);
        let settings = &config.admin_ui;
        let own = &settings.namespace;
        let (events, event_rx) = AdminEventQueue::new(own.clone());
        let namespaces = config.namespaces.iter().map(|it| &it.name).chain([own]);
        Self {
            reports_clients_and_events: settings.mode == AdminUiMode::Development,
            always_listed_namespaces: namespaces.cloned().collect(),
            max_snapshot_bytes: config.limits.outbox / 2,
            cluster_queries,
            snapshot_request_tx,
            event_queue: Arc::new(events),
            receivers_for_monitor_task: Mutex::new(Some((request_rx, event_rx))),
        }
    }

    /// Returns an effect that sends an operator the cluster-wide list of sockets, ordered before
    /// any later events.
    pub(crate) fn socket_snapshot_effect(self: &Arc<Self>) -> Effect {
        let (this, detailed) = (self.clone(), self.reports_clients_and_events);
        let (max_snapshot_bytes, buffered_rooms) =
            (self.max_snapshot_bytes, vec![OPERATORS_ROOM.into()]);
        let work = async move {
            let sockets = this.cluster_queries.watch_cluster_sockets(this.clone());
            let sockets = truncate_socket_list(sockets.await, max_snapshot_bytes);
            let emit =
                detailed.then(|| Effect::EmitToSocket(build_event("all_sockets", &(sockets,))));
            emit.into_iter().collect()
        };
        Effect::ReadAndSendSnapshot {
            buffered_rooms,
            read_snapshot: Box::pin(work),
        }
    }

    async fn request_local_sockets(&self) -> Vec<Box<RawValue>> {
        let (reply_tx, snapshot) = oneshot::channel();
        let request = async {
            // The task runs as long as the node does.
            let _ = self.snapshot_request_tx.send(reply_tx).await;
            snapshot.await.unwrap_or_default()
        };
        let snapshot = tokio::time::timeout(SNAPSHOT_TIMEOUT, request).await;
        let snapshot = snapshot.unwrap_or_default();
        let sockets = snapshot.iter().filter_map(|snapshot| {
            let json = snapshot.to_json();
            serde_json::value::to_raw_value(&json).ok()
        });
        truncate_socket_list(sockets.collect(), self.max_snapshot_bytes)
    }
}

impl AdminUiView for AdminUiMonitor {
    fn start_watching_sockets(self: Arc<Self>) -> BoxFuture<Vec<Box<RawValue>>> {
        Box::pin(async move { self.request_local_sockets().await })
    }

    fn resend_full_state(self: Arc<Self>) -> BoxFuture<()> {
        Box::pin(async move {
            let Some(local) = self.cluster_queries.local_node.upgrade() else {
                return;
            };
            let again = move |state: &mut ShardState| {
                state.apply_effect_to_room_members(
                    &self.event_queue.admin_namespace,
                    OPERATORS_ROOM,
                    || self.socket_snapshot_effect(),
                );
            };
            local.hub.query_shards(again).await;
        })
    }
}

/// Drops sockets from the list until it fits `max_snapshot_bytes` and `MAX_LISTED_SOCKETS`. An
/// oversized socket is skipped without excluding later ones.
fn truncate_socket_list(
    mut sockets: Vec<Box<RawValue>>,
    max_snapshot_bytes: usize,
) -> Vec<Box<RawValue>> {
    let mut left = max_snapshot_bytes;
    sockets.retain(|socket| {
        let rest = left.checked_sub(socket.get().len() + 1);
        left = rest.unwrap_or(left);
        rest.is_some()
    });
    sockets.truncate(MAX_LISTED_SOCKETS);
    sockets
}

/// Runs the monitor task for the lifetime of the node.
pub(crate) async fn run_monitor(local: Arc<LocalNode>, monitor: Arc<AdminUiMonitor>) {
    let taken = monitor.receivers_for_monitor_task.lock().take();
    let Some((mut snapshot_requests, mut notes)) = taken else {
        return;
    };
    let mut second = tokio::time::interval(STATS_SAMPLE_INTERVAL);
    second.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut batch = Vec::with_capacity(EVENT_BATCH_SIZE);
    let mut task = MonitorTask::new(local, monitor);
    loop {
        // All branches are cancel-safe.
        tokio::select! {
            reply_tx = snapshot_requests.recv() => match reply_tx {
                Some(reply_tx) => task.handle_snapshot_request(reply_tx).await,
                None => return,
            },
            _ = second.tick() => task.handle_tick().await,
            _ = notes.recv_many(&mut batch, EVENT_BATCH_SIZE) => {
                for note in batch.drain(..) {
                    task.forward_event_to_operators(note).await;
                }
            }
        }
    }
}

/// State of the monitor task.
struct MonitorTask {
    local_node: Arc<LocalNode>,
    monitor: Arc<AdminUiMonitor>,
    /// Whether the shards are recording admin events because an operator is connected.
    is_recording_admin_events: bool,
    /// Seconds for which an operator has been connected to the cluster without requesting this
    /// node's socket list.
    secs_awaiting_snapshot_request: u32,
    /// Seconds since recording started.
    secs_since_recording_start: u32,
    /// Counters at the previous sample.
    previous_traffic_totals: TrafficTotals,
    /// Statistics collected since the last `server_stats` event.
    aggregated_events: Vec<AggregatedEventCount>,
    /// Time when operators were last sent a fresh snapshot.
    snapshot_resent_at: Option<Instant>,
}

impl MonitorTask {
    fn new(local_node: Arc<LocalNode>, monitor: Arc<AdminUiMonitor>) -> Self {
        Self {
            local_node,
            monitor,
            is_recording_admin_events: false,
            secs_awaiting_snapshot_request: 0,
            secs_since_recording_start: 0,
            previous_traffic_totals: TrafficTotals::default(),
            aggregated_events: Vec::new(),
            snapshot_resent_at: None,
        }
    }

    async fn handle_snapshot_request(&mut self, reply_tx: SnapshotRequest) {
        let snapshot = self.start_recording().await;
        // The requester may have timed out.
        let _ = reply_tx.send(snapshot);
    }

    async fn forward_event_to_operators(&mut self, note: AdminEvent) {
        for event in note.into_socket_io_events() {
            self.emit_to_operators(event).await;
        }
    }

    async fn handle_tick(&mut self) {
        let AdminUiMonitor {
            event_queue,
            cluster_queries,
            ..
        } = &*self.monitor;
        let has_operators = cluster_queries.room_has_members(
            &self.local_node,
            &event_queue.admin_namespace,
            OPERATORS_ROOM,
        );
        match (self.is_recording_admin_events, has_operators) {
            (false, false) => self.secs_awaiting_snapshot_request = 0,
            (false, true) => self.start_recording_if_overdue().await,
            (true, false) => self.stop_recording().await,
            (true, true) => self.sample_stats().await,
        }
    }

    /// Starts recording on all shards and returns their current sockets.
    async fn start_recording(&mut self) -> Vec<AdminSocketView> {
        let first = !std::mem::replace(&mut self.is_recording_admin_events, true);
        self.secs_awaiting_snapshot_request = 0;
        if first {
            self.previous_traffic_totals = TrafficTotals::from_shards(&self.local_node.shards);
            self.secs_since_recording_start = 0;
            self.aggregated_events.clear();
        }
        let mut snapshot = Vec::new();
        if self.monitor.reports_clients_and_events {
            let notes = self.monitor.event_queue.clone();
            let start_watching = move |state: &mut ShardState| state.start_admin_reporting(&notes);
            let shards = self.local_node.hub.query_shards(start_watching).await;
            snapshot.extend(shards.into_iter().flatten().take(MAX_LISTED_SOCKETS));
        }
        if first {
            self.emit_server_stats().await;
        }
        snapshot
    }

    /// Stops recording after the last operator has left.
    async fn stop_recording(&mut self) {
        self.is_recording_admin_events = false;
        self.local_node
            .hub
            .query_shards(|state| state.stop_admin_reporting())
            .await;
    }

    /// Starts recording for an operator who has not requested this node's socket list, because the
    /// node joined later or was unreachable. Waits a few ticks first, since a new operator's
    /// request may be in flight.
    async fn start_recording_if_overdue(&mut self) {
        self.secs_awaiting_snapshot_request += 1;
        if self.secs_awaiting_snapshot_request > STATS_REPORT_INTERVAL_SECS {
            self.start_recording().await;
            self.resend_snapshot_to_operators();
        }
    }

    async fn sample_stats(&mut self) {
        let now = TrafficTotals::from_shards(&self.local_node.shards);
        self.aggregated_events
            .extend(now.event_counts_since(&self.previous_traffic_totals, now_ms()));
        self.previous_traffic_totals = now;
        self.secs_since_recording_start += 1;
        if self
            .secs_since_recording_start
            .is_multiple_of(STATS_REPORT_INTERVAL_SECS)
        {
            self.emit_server_stats().await;
        }
        let may_resync = self
            .snapshot_resent_at
            .is_none_or(|last_resync_at| last_resync_at.elapsed() > MIN_SNAPSHOT_RESEND_INTERVAL);
        if may_resync && self.monitor.event_queue.take_overflow_flag() {
            self.resend_snapshot_to_operators();
        }
    }

    /// Resends the cluster's socket list to all operators. Runs in a new task, because building the
    /// list sends a request to the monitor task.
    fn resend_snapshot_to_operators(&mut self) {
        self.snapshot_resent_at = Some(Instant::now());
        let (queries, monitor) = (self.monitor.cluster_queries.clone(), self.monitor.clone());
        tokio::spawn(async move { queries.refresh_admin_views(monitor).await });
    }

    /// Emits this node's `server_stats` event to the operators.
    async fn emit_server_stats(&mut self) {
        let aggregated_events = std::mem::take(&mut self.aggregated_events);
        let local = &self.local_node;
        let own = self.monitor.always_listed_namespaces.iter();
        let mut namespaces: BTreeMap<Arc<str>, usize> =
            own.map(|name| (Arc::from(name.as_str()), 0)).collect();
        let sizes = local
            .hub
            .query_shards(|state| {
                state
                    .rooms()
                    .socket_counts_by_namespace(&state.data_plane.room_index)
            })
            .await;
        for (name, sockets) in sizes.into_iter().flatten() {
            *namespaces.entry(name).or_default() += sockets;
        }
        let namespaces = namespaces
            .into_iter()
            .map(|(name, sockets)| json!({ "name": name, "socketsCount": sockets }));
        let polling = |it: &tidings_dataplane::shard::command::ShardHandle| {
            it.metrics.connections_on(Transport::Polling)
        };
        let machine = rustix::system::uname();
        let stats = json!({
            "serverId": local.node_name(),
            "hostname": machine.nodename().to_string_lossy(),
            "pid": std::process::id(),
            "uptime": local.uptime().as_secs_f64(),
            "clientsCount": local.connection_count(),
            "pollingClientsCount": local.shards.iter().map(polling).sum::<usize>(),
            "aggregatedEvents": aggregated_events,
            "namespaces": namespaces.collect::<Vec<_>>(),
        });
        self.emit_to_operators(build_event("server_stats", &(stats,)))
            .await;
    }

    async fn emit_to_operators(&self, event: Event) {
        let request = EmitRequest {
            namespace: self.monitor.event_queue.admin_namespace.clone(),
            rooms: vec![OPERATORS_ROOM.to_owned()],
            excluded_rooms: Vec::new(),
            event,
            volatile: false,
            idempotency_key: None,
            local_only: false,
        };
        if let Err(error) = self
            .local_node
            .hub
            .publish(&self.local_node, request)
            .await
            .map(drop)
        {
            tracing::debug!(%error, "failed to emit to the admin UI");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_is_truncated_to_limits() {
        let socket = || RawValue::from_string("{\"id\":1}".into()).unwrap();
        let sockets = |count| (0..count).map(|_| socket()).collect::<Vec<_>>();
        assert_eq!(truncate_socket_list(sockets(3), 100).len(), 3);
        assert_eq!(truncate_socket_list(sockets(3), 18).len(), 2);
        assert_eq!(
            truncate_socket_list(sockets(MAX_LISTED_SOCKETS + 5), usize::MAX).len(),
            MAX_LISTED_SOCKETS
        );
    }
}
