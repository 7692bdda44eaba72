//! Per-node task that streams events and statistics to Admin UI operators on any node.
//!
//! The task detects whether an operator is connected, turns the shards' event recording on and off
//! accordingly, and emits to the operators' room. Only this task starts and stops recording, so the
//! two cannot race.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use serde_json::{json, value::RawValue};
use tokio::{
    sync::{mpsc, oneshot},
    time::MissedTickBehavior,
};

use super::{
    OPERATORS_ROOM,
    stats::{AggregatedEvent, Totals},
};
use crate::{
    admin_events::{AdminEvent, AdminEventQueue, AdminSocketView, MAX_LISTED_SOCKETS, event},
    clock::now_ms,
    config::{AdminUiMode, Config},
    event::{EmitRequest, Event},
    handler::{BoxFuture, Effect},
    hub::LocalNode,
    locks::lock,
    relay::{AdminView, Relay},
    shard::state::ShardState,
};

/// Maximum number of admin events received in one batch.
const EVENT_BATCH_SIZE: usize = 256;

/// Capacity of the queue of snapshot requests, which come only from operators.
const SNAPSHOT_QUEUE_CAPACITY: usize = 16;

/// Interval at which the shards' counters are sampled.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// Interval between `server_stats` events.
const REPORT_INTERVAL_SECS: u32 = 2;

/// Minimum time between snapshots that are resent because admin events were dropped.
const MIN_RESYNC_INTERVAL: Duration = Duration::from_secs(10);

/// Time after which a snapshot is returned without this node's sockets.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(2);

/// State shared between the Admin UI handler, the shards and the monitor task.
pub struct Monitor {
    /// Whether clients, rooms and events are reported in addition to statistics.
    pub(crate) detailed: bool,
    /// Namespaces that are listed even when they are empty.
    namespaces: Vec<String>,
    /// Size limit of a socket snapshot, chosen so that it fits in an outbox.
    max_snapshot_bytes: usize,
    relay: Arc<Relay>,
    snapshot_requests: mpsc::Sender<SnapshotRequest>,
    /// Queue into which the shards push admin events.
    pub(super) events: Arc<AdminEventQueue>,
    /// Receiving ends of the queues, until the monitor task takes them.
    receivers: Mutex<Option<Receivers>>,
}

/// Request for a snapshot of this node's sockets.
type SnapshotRequest = oneshot::Sender<Vec<AdminSocketView>>;

type Receivers = (mpsc::Receiver<SnapshotRequest>, mpsc::Receiver<AdminEvent>);

impl Monitor {
    pub(super) fn new(config: &Config, relay: Arc<Relay>) -> Self {
        let (snapshot_requests, request_rx) = mpsc::channel(SNAPSHOT_QUEUE_CAPACITY);
        let settings = &config.admin_ui;
        let own = &settings.namespace;
        let (events, event_rx) = AdminEventQueue::new(own.clone());
        let namespaces = config.namespaces.iter().map(|it| &it.name).chain([own]);
        Self {
            detailed: settings.mode == AdminUiMode::Development,
            namespaces: namespaces.cloned().collect(),
            max_snapshot_bytes: config.limits.outbox / 2,
            relay,
            snapshot_requests,
            events: Arc::new(events),
            receivers: Mutex::new(Some((request_rx, event_rx))),
        }
    }

    /// Returns an effect that sends an operator the cluster-wide list of sockets, ordered before
    /// any later events.
    pub(crate) fn snapshot_effect(&self) -> Effect {
        let (relay, detailed) = (self.relay.clone(), self.detailed);
        let (max_snapshot_bytes, rooms) = (self.max_snapshot_bytes, vec![OPERATORS_ROOM.into()]);
        let work = async move {
            let sockets = truncate_to_fit(relay.watch_cluster().await, max_snapshot_bytes);
            let emit = detailed.then(|| Effect::Emit(event("all_sockets", &(sockets,))));
            emit.into_iter().collect()
        };
        Effect::Snapshot {
            rooms,
            work: Box::pin(work),
        }
    }

    async fn local_snapshot(&self) -> Vec<Box<RawValue>> {
        let (reply_tx, snapshot) = oneshot::channel();
        let request = async {
            // The task runs as long as the node does.
            let _ = self.snapshot_requests.send(reply_tx).await;
            snapshot.await.unwrap_or_default()
        };
        let snapshot = tokio::time::timeout(SNAPSHOT_TIMEOUT, request).await;
        let snapshot = snapshot.unwrap_or_default();
        let sockets = snapshot.iter().filter_map(|snapshot| {
            let json = snapshot.json();
            serde_json::value::to_raw_value(&json).ok()
        });
        truncate_to_fit(sockets.collect(), self.max_snapshot_bytes)
    }
}

impl AdminView for Monitor {
    fn start_watching(self: Arc<Self>) -> BoxFuture<Vec<Box<RawValue>>> {
        Box::pin(async move { self.local_snapshot().await })
    }

    fn refresh(self: Arc<Self>) -> BoxFuture<()> {
        Box::pin(async move {
            let Some(local) = self.relay.local() else {
                return;
            };
            let again = move |state: &mut ShardState| {
                state.apply_to_members(&self.events.namespace, OPERATORS_ROOM, || {
                    self.snapshot_effect()
                });
            };
            local.hub.query_shards(again).await;
        })
    }
}

/// Keeps as many sockets as the limits allow. An oversized one is skipped without excluding later
/// ones.
fn truncate_to_fit(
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
pub(crate) async fn run(local: Arc<LocalNode>, monitor: Arc<Monitor>) {
    let taken = lock(&monitor.receivers).take();
    let Some((mut snapshot_requests, mut notes)) = taken else {
        return;
    };
    let mut second = tokio::time::interval(SAMPLE_INTERVAL);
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
                    task.forward_event(note).await;
                }
            }
        }
    }
}

/// State of the monitor task.
struct MonitorTask {
    local: Arc<LocalNode>,
    monitor: Arc<Monitor>,
    /// Whether the shards are recording for an operator.
    watching: bool,
    /// Seconds for which an operator has been connected without requesting a snapshot from this
    /// node.
    unserved_secs: u32,
    /// Seconds since recording started.
    watched_secs: u32,
    /// Counters at the previous sample.
    last_totals: Totals,
    /// Statistics collected since the last `server_stats` event.
    aggregated_events: Vec<AggregatedEvent>,
    /// Time when operators were last sent a fresh snapshot.
    last_resync_at: Option<Instant>,
}

impl MonitorTask {
    fn new(local: Arc<LocalNode>, monitor: Arc<Monitor>) -> Self {
        Self {
            local,
            monitor,
            watching: false,
            unserved_secs: 0,
            watched_secs: 0,
            last_totals: Totals::default(),
            aggregated_events: Vec::new(),
            last_resync_at: None,
        }
    }

    async fn handle_snapshot_request(&mut self, reply_tx: SnapshotRequest) {
        let snapshot = self.start_watching().await;
        // The requester may have timed out.
        let _ = reply_tx.send(snapshot);
    }

    async fn forward_event(&mut self, note: AdminEvent) {
        for event in note.into_events() {
            self.emit(event).await;
        }
    }

    async fn handle_tick(&mut self) {
        let Monitor { events, relay, .. } = &*self.monitor;
        let has_operators = relay.has_members(&self.local, &events.namespace, OPERATORS_ROOM);
        match (self.watching, has_operators) {
            (false, false) => self.unserved_secs = 0,
            (false, true) => self.serve_missed_operator().await,
            (true, false) => self.stop_watching().await,
            (true, true) => self.sample_stats().await,
        }
    }

    /// Starts recording on all shards and returns their current sockets.
    async fn start_watching(&mut self) -> Vec<AdminSocketView> {
        let first = !std::mem::replace(&mut self.watching, true);
        self.unserved_secs = 0;
        if first {
            self.last_totals = Totals::from_shards(&self.local.shards);
            self.watched_secs = 0;
            self.aggregated_events.clear();
        }
        let mut snapshot = Vec::new();
        if self.monitor.detailed {
            let notes = self.monitor.events.clone();
            let start_watching = move |state: &mut ShardState| state.start_admin_watch(&notes);
            let shards = self.local.hub.query_shards(start_watching).await;
            snapshot.extend(shards.into_iter().flatten().take(MAX_LISTED_SOCKETS));
        }
        if first {
            self.emit_server_stats().await;
        }
        snapshot
    }

    /// Stops recording after the last operator has left.
    async fn stop_watching(&mut self) {
        self.watching = false;
        self.local
            .hub
            .query_shards(|state| state.stop_admin_watch())
            .await;
    }

    /// Handles an operator who has not requested a snapshot from this node, because the node joined
    /// later or was unreachable. Waits briefly first, since a new operator's request may be in
    /// flight.
    async fn serve_missed_operator(&mut self) {
        self.unserved_secs += 1;
        if self.unserved_secs > REPORT_INTERVAL_SECS {
            self.start_watching().await;
            self.resync_operators();
        }
    }

    async fn sample_stats(&mut self) {
        let now = Totals::from_shards(&self.local.shards);
        self.aggregated_events
            .extend(now.events_since(&self.last_totals, now_ms()));
        self.last_totals = now;
        self.watched_secs += 1;
        if self.watched_secs.is_multiple_of(REPORT_INTERVAL_SECS) {
            self.emit_server_stats().await;
        }
        let may_resync = self
            .last_resync_at
            .is_none_or(|last_resync_at| last_resync_at.elapsed() > MIN_RESYNC_INTERVAL);
        if may_resync && self.monitor.events.take_overflowed() {
            self.resync_operators();
        }
    }

    /// Resends the snapshot to all operators. Spawned, because building it sends a request to this
    /// task.
    fn resync_operators(&mut self) {
        self.last_resync_at = Some(Instant::now());
        let relay = self.monitor.relay.clone();
        tokio::spawn(async move { relay.refresh_admin_views().await });
    }

    /// Emits this node's `server_stats` event to the operators.
    async fn emit_server_stats(&mut self) {
        let aggregated_events = std::mem::take(&mut self.aggregated_events);
        let local = &self.local;
        let own = self.monitor.namespaces.iter();
        let mut namespaces: BTreeMap<Arc<str>, usize> =
            own.map(|name| (Arc::from(name.as_str()), 0)).collect();
        let sizes = local
            .hub
            .query_shards(|state| state.namespace_sizes())
            .await;
        for (name, sockets) in sizes.into_iter().flatten() {
            *namespaces.entry(name).or_default() += sockets;
        }
        let namespaces = namespaces
            .into_iter()
            .map(|(name, sockets)| json!({ "name": name, "socketsCount": sockets }));
        let polling = |it: &crate::shard::command::ShardHandle| it.metrics.polling.load(Relaxed);
        let machine = rustix::system::uname();
        let stats = json!({
            "serverId": local.name(),
            "hostname": machine.nodename().to_string_lossy(),
            "pid": std::process::id(),
            "uptime": local.uptime().as_secs_f64(),
            "clientsCount": local.connections(),
            "pollingClientsCount": local.shards.iter().map(polling).sum::<usize>(),
            "aggregatedEvents": aggregated_events,
            "namespaces": namespaces.collect::<Vec<_>>(),
        });
        self.emit(event("server_stats", &(stats,))).await;
    }

    async fn emit(&self, event: Event) {
        let request = EmitRequest {
            namespace: self.monitor.events.namespace.clone(),
            rooms: vec![OPERATORS_ROOM.to_owned()],
            except: Vec::new(),
            event,
            volatile: false,
            id: None,
            local: false,
        };
        if let Err(error) = self.local.hub.publish(&self.local, request).await.map(drop) {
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
        assert_eq!(truncate_to_fit(sockets(3), 100).len(), 3);
        assert_eq!(truncate_to_fit(sockets(3), 18).len(), 2);
        assert_eq!(
            truncate_to_fit(sockets(MAX_LISTED_SOCKETS + 5), usize::MAX).len(),
            MAX_LISTED_SOCKETS
        );
    }
}
