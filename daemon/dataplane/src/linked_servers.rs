//! Registry of linked servers: the application's own Socket.IO servers that are linked to this node.
//!
//! Shards assign clients to a server and queue messages for it; `crate::ingress::link` drains the queue. If
//! no server is available, or one is lost, messages stay queued until failover to another.
//!
//! | module | contents |
//! |---|---|
//! | `message` | messages between shards and linked servers |
//! | `message_size` | PURE: estimates their memory |
//! | `queue` | PURE: unsent and unacknowledged messages of one server |
//! | `selector` | PURE: chooses a server for a client |
//! | `linking` | delays clients whose server may be just linking |
//! | `options` | PURE: the options that a server requests, and the operator's caps |
//! | `client_options` | chooses the options for a new connection |
//! | `replay` | PURE: rebuilds a lost server's messages for its successor |
//! | `verdict` | pending requests to vet a client before it connects |
//! | `subscriptions` | the rooms in which servers hold members themselves |
//! | `reports` | pending requests about those members |
//! | `reserved_rooms` | PURE: room names with a special meaning |
//! | `application` | PURE: the rooms of named applications |

pub mod application;
mod client_options;
mod linking;
pub mod message;
mod message_size;
pub mod options;
mod queue;
pub(crate) mod replay;
mod reports;
pub(crate) mod reserved_rooms;
pub(crate) mod selector;
pub(crate) mod subscriptions;
pub mod verdict;

use std::{
    collections::BTreeSet,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use client_options::ClientOptions;
use message::{ClientNumber, ConnectionInfo, MessageToServer, Packet, RoomEvent};
use options::OptionCaps;
use parking_lot::{Mutex, MutexGuard, RwLock};
use queue::MessageQueue;
use reports::PendingReports;
use tidings_common::{
    expiring_map::{MapLimits, SharedExpiringMap},
    histogram::Histogram,
};
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{connection_options::ConnectionOptions, event::AckReport};
pub use selector::SERVER_ID_HEADER;
use selector::ServerSelector;
use subscriptions::RoomSubscriptions;
use verdict::{ConnectVerdict, PendingConnectVerdicts};

/// Limits and timeouts for the clients of linked servers.
#[derive(Clone, Copy, Debug)]
pub struct LinkSettings {
    /// Maximum time that a client waits for a server or for its verdict.
    pub wait_for_server_timeout: Duration,
    /// Bytes of client packets queued for one server above which backpressure pauses its clients.
    pub max_queue_bytes: usize,
    /// Maximum events per second from one socket; 0 for no limit.
    pub max_events_per_second: u32,
    /// Caps on the options that servers request for their clients.
    pub option_caps: OptionCaps,
}

/// Maximum number of distinct server paths that are remembered.
const MAX_KNOWN_URL_PATHS: usize = 64;

/// Limits on the `socket.data` of disconnected clients. The oldest is evicted first.
const RETAINED_SOCKET_DATA_LIMITS: MapLimits = MapLimits {
    ttl: Duration::MAX,
    max_bytes: 16 << 20,
    max_entries: None,
};

/// Queue length above which failover delays giving a server more clients.
const BUSY_SERVER_QUEUE_THRESHOLD: usize = 1000;

/// Identity and configuration that a linked server reports about itself.
#[derive(Clone, Debug, Default)]
pub struct ServerInfo {
    /// Server id, unique across the cluster.
    pub id: Arc<str>,
    /// Human-readable name.
    pub name: String,
    /// Application name. Servers of the same application can take over each other's clients.
    pub application_name: Arc<str>,
    /// URL path that the server's clients use, without a trailing slash.
    pub url_path: Option<Arc<str>>,
    /// Whether clients fail over to another server when this one is lost. If not, they are
    /// disconnected and reconnect.
    pub supports_failover: bool,
    /// Whether the server forwards live events to the sockets in `SERVER_DELIVERY_ROOM` itself.
    pub delivers_events: bool,
    /// Whether the server holds all of its clients itself, and never takes any from the node.
    pub is_adapter: bool,
    /// Whether the server is told of the other servers, and of this node's drain.
    pub wants_roster: bool,
}

/// The linked server timed out or was lost before it returned a verdict.
#[derive(Debug)]
pub struct NoConnectVerdictError;

/// A linked server. Outlives its link until all its clients have failed over.
pub struct LinkedServer {
    /// Node-local id of the server, never reused. 0 identifies the placeholder that holds clients
    /// while no server is available.
    pub local_id: u64,
    /// Identity and configuration.
    pub info: ServerInfo,
    /// Number of connections assigned to the server.
    client_count: AtomicUsize,
    /// Whether new clients may be assigned to the server.
    accepts_clients: AtomicBool,
    /// Whether the server must return a verdict before a client connects.
    requires_connect_verdict: AtomicBool,
    pending_connect_verdicts: PendingConnectVerdicts,
    /// Options for new clients; `None` if they are the node's settings.
    client_options: RwLock<Option<Arc<ConnectionOptions>>>,
    pending_reports: Mutex<PendingReports>,
    message_queue: Mutex<MessageQueue>,
    /// Notified when a room event does not fit into the queue, which ends the link.
    pub(crate) queue_overflowed: Notify,
    /// Notified when a message is queued.
    message_queued: Notify,
    /// When the link was lost.
    link_lost_at: OnceLock<Instant>,
    /// Time from queueing a message to the server's acknowledgement.
    pub ack_latency: Histogram,
}

/// All linked servers of a node.
pub struct LinkedServers {
    /// Limits and timeouts for the clients of linked servers.
    pub settings: LinkSettings,
    /// Servers whose link is up.
    connected_servers: RwLock<Vec<Arc<LinkedServer>>>,
    /// Lost servers that may still have clients. The first is `placeholder`, which holds the
    /// clients that found no server.
    lost_servers: Mutex<Vec<Arc<LinkedServer>>>,
    placeholder_server: Arc<LinkedServer>,
    /// URL paths of all servers that have linked so far.
    known_url_paths: RwLock<BTreeSet<Arc<str>>>,
    /// `socket.data` of disconnected clients that may recover, by socket id.
    retained_socket_data: SharedExpiringMap<Arc<str>, Option<Bytes>>,
    client_options: ClientOptions,
    /// Number of links that were sent `hello` and whose first batch has not been executed.
    link_handshake_count: watch::Sender<usize>,
    pub(crate) subscriptions: RoomSubscriptions,
    /// Whether a server with `ServerInfo::delivers_events` has ever linked.
    has_delivering_server: AtomicBool,
    next_server_id: AtomicU64,
    next_client_number: AtomicU64,
    /// Notified when a server starts accepting clients or is lost.
    pub availability_changed: Notify,
    /// Cancelled when the servers must move to other nodes.
    pub(crate) handover_started: CancellationToken,
    /// Blockers of a drain: servers that have not moved, and their pending acknowledgements.
    pub(crate) handover_blockers: TaskTracker,
}

impl LinkedServer {
    fn new(local_id: u64, info: ServerInfo) -> Arc<Self> {
        Arc::new(Self {
            local_id,
            info,
            client_count: AtomicUsize::new(0),
            accepts_clients: AtomicBool::new(false),
            requires_connect_verdict: AtomicBool::new(false),
            pending_connect_verdicts: PendingConnectVerdicts::default(),
            client_options: RwLock::default(),
            pending_reports: Mutex::default(),
            message_queue: Mutex::default(),
            queue_overflowed: Notify::new(),
            message_queued: Notify::new(),
            link_lost_at: OnceLock::new(),
            ack_latency: Histogram::default(),
        })
    }

    /// Returns the number of connections assigned to the server.
    pub fn client_count(&self) -> usize {
        self.client_count.load(Relaxed)
    }

    /// Returns the bytes of client packets that the server has not acknowledged.
    pub fn queued_bytes(&self) -> usize {
        self.message_queue().queued_bytes()
    }

    /// Returns when the link was lost, or `None` while it is up.
    pub(crate) fn link_lost_at(&self) -> Option<Instant> {
        self.link_lost_at.get().copied()
    }

    pub(crate) fn add_client(&self) {
        self.client_count.fetch_add(1, Relaxed);
    }

    pub(crate) fn remove_client(&self) {
        self.client_count.fetch_sub(1, Relaxed);
    }

    /// Queues a message for the server. Never blocks.
    pub fn send(&self, message: MessageToServer) {
        self.message_queue().push(Arc::new(message), Instant::now());
        self.message_queued.notify_one();
    }

    /// Queues an event for subscribed rooms. Never blocks; ends the link if more than `limit` bytes
    /// of such events are waiting.
    pub(crate) fn send_room_event(
        &self,
        event: Arc<RoomEvent>,
        request_id: Option<u64>,
        limit: usize,
    ) {
        let now = Instant::now();
        let result = self
            .message_queue()
            .push_room_event(event, request_id, limit, now);
        match result {
            Ok(()) => self.message_queued.notify_one(),
            Err(_) => self.queue_overflowed.notify_one(),
        }
    }

    /// Returns the id for a request whose reports go to `report_tx`.
    pub(crate) fn request_reports(&self, report_tx: mpsc::UnboundedSender<AckReport>) -> u64 {
        self.pending_reports.lock().register(report_tx)
    }

    /// Passes one of the server's reports to the request that waits for it.
    pub(crate) fn deliver_report(&self, request_id: u64, report: AckReport) {
        self.pending_reports.lock().deliver(request_id, report);
    }

    /// Queues a message that a lost server did not acknowledge.
    pub(crate) fn resend(&self, message: Arc<MessageToServer>) {
        self.message_queue().push(message, Instant::now());
        self.message_queued.notify_one();
    }

    /// Queues a client's packet. Returns `false` if the client must be paused, because the queue
    /// exceeds `limit` bytes or the client exceeds its share of that.
    pub(crate) fn forward_packet(
        &self,
        client: ClientNumber,
        packet: Packet,
        limit: usize,
    ) -> bool {
        let mut queue = self.message_queue();
        let message = MessageToServer::ClientPacket(client, packet);
        queue.push(Arc::new(message), Instant::now());
        let has_space = queue.check_capacity_or_pause(client, limit);
        drop(queue);
        self.message_queued.notify_one();
        has_space
    }

    /// Waits for unsent messages and returns all of them. Supports one caller at a time;
    /// cancel-safe.
    pub async fn next_message_batch(&self) -> Vec<Arc<MessageToServer>> {
        loop {
            let messages = self.message_queue().take_unsent();
            if !messages.is_empty() {
                return messages;
            }
            self.message_queued.notified().await;
        }
    }

    /// Records that the server has processed the oldest `count` messages. Returns the paused
    /// clients that may resume.
    pub fn acknowledge_messages(&self, count: u64, limit: usize) -> Vec<ClientNumber> {
        let now = Instant::now();
        let mut queue = self.message_queue();
        for since in queue.acknowledge(count) {
            self.ack_latency
                .record(now.saturating_duration_since(since));
        }
        queue.take_resumable_clients(limit)
    }

    /// Removes and returns the unacknowledged messages of the selected clients.
    pub(crate) fn take_unacked_messages(
        &self,
        is_selected: impl Fn(ClientNumber) -> bool,
    ) -> Vec<Arc<MessageToServer>> {
        self.message_queue()
            .remove_matching(|message| message.client_number().is_some_and(&is_selected))
    }

    /// Requires the server's verdict for every client that connects from now on.
    pub fn require_connect_verdicts(&self) {
        self.requires_connect_verdict.store(true, Relaxed);
    }

    /// Delivers the server's verdict to the request that waits for it.
    pub fn deliver_connect_verdict(&self, request_id: u64, verdict: ConnectVerdict) {
        self.pending_connect_verdicts.resolve(request_id, verdict);
    }

    /// Returns whether clients stay connected after the server is lost.
    pub(crate) fn supports_failover(&self) -> bool {
        self.info.supports_failover || self.local_id == 0
    }

    /// Drops messages that were queued earlier than `before`.
    fn drop_messages_older_than(&self, before: Instant) {
        self.message_queue().drop_older_than(before);
    }

    fn message_queue(&self) -> MutexGuard<'_, MessageQueue> {
        self.message_queue.lock()
    }
}

impl LinkedServers {
    /// Creates an empty registry. `default_options` apply where no server overrides them.
    pub fn new(settings: LinkSettings, default_options: Arc<ConnectionOptions>) -> Self {
        let placeholder_server = LinkedServer::new(0, ServerInfo::default());
        let _ = placeholder_server.link_lost_at.set(Instant::now());
        Self {
            settings,
            connected_servers: RwLock::default(),
            lost_servers: Mutex::new(vec![placeholder_server.clone()]),
            placeholder_server,
            known_url_paths: RwLock::default(),
            retained_socket_data: SharedExpiringMap::new(RETAINED_SOCKET_DATA_LIMITS),
            client_options: ClientOptions::new(default_options, settings.option_caps),
            link_handshake_count: watch::Sender::new(0),
            subscriptions: RoomSubscriptions::default(),
            has_delivering_server: AtomicBool::new(false),
            next_server_id: AtomicU64::new(1),
            next_client_number: AtomicU64::new(1),
            availability_changed: Notify::new(),
            handover_started: CancellationToken::new(),
            handover_blockers: TaskTracker::new(),
        }
    }

    /// Registers a newly linked server. It gets clients only after `mark_accepting_clients`.
    pub fn register(&self, info: ServerInfo) -> Arc<LinkedServer> {
        if let Some(path) = &info.url_path {
            let mut paths = self.known_url_paths.write();
            if paths.len() < MAX_KNOWN_URL_PATHS {
                paths.insert(path.clone());
            }
        }
        self.has_delivering_server
            .fetch_or(info.delivers_events, Relaxed);
        let server = LinkedServer::new(self.next_server_id.fetch_add(1, Relaxed), info);
        self.connected_servers.write().push(server.clone());
        server
    }

    /// Returns whether any socket may have a server that forwards live events to it itself.
    pub(crate) fn has_delivering_server(&self) -> bool {
        self.has_delivering_server.load(Relaxed)
    }

    /// Starts assigning clients to `server`.
    pub fn mark_accepting_clients(&self, server: &LinkedServer) {
        server.accepts_clients.store(true, Relaxed);
        self.availability_changed.notify_one();
    }

    /// Stops assigning clients to `server`. Its options still apply while its application restarts.
    pub(crate) fn mark_leaving(&self, server: &LinkedServer) {
        if server.accepts_clients.load(Relaxed) {
            self.client_options.remember(server);
        }
        server.accepts_clients.store(false, Relaxed);
    }

    /// Returns whether any server, present or past, has used this URL path.
    pub fn is_known_url_path(&self, path: &str) -> bool {
        let path = selector::trim_trailing_slash(path);
        let serves_path = |it: &Arc<LinkedServer>| it.info.url_path.as_deref() == Some(path);
        self.known_url_paths.read().contains(path)
            || self.connected_servers.read().iter().any(serves_path)
    }

    /// Marks a server as lost, which triggers failover of its clients.
    pub fn mark_lost(&self, server: &Arc<LinkedServer>) {
        let _ = server.link_lost_at.set(Instant::now());
        server.pending_connect_verdicts.cancel_all();
        server.pending_reports.lock().close();
        if !server.supports_failover() {
            server.message_queue().remove_matching(|_| true);
        }
        self.mark_leaving(server);
        self.connected_servers
            .write()
            .retain(|other| !Arc::ptr_eq(other, server));
        self.lost_servers().push(server.clone());
        self.availability_changed.notify_one();
    }

    /// Returns the servers whose link is up.
    pub fn connected_servers(&self) -> Vec<Arc<LinkedServer>> {
        self.connected_servers.read().clone()
    }

    /// Returns the number of clients that are waiting for a server.
    pub fn waiting_client_count(&self) -> usize {
        self.lost_servers()
            .iter()
            .map(|server| server.client_count())
            .sum()
    }

    /// Returns the best accepting server for `selector`, if any.
    pub(crate) fn select_server(&self, selector: ServerSelector<'_>) -> Option<Arc<LinkedServer>> {
        selector
            .choose_server(&self.servers_accepting_clients())
            .cloned()
    }

    /// Returns the best accepting server for `selector`, or else the placeholder, which queues
    /// messages until a server links.
    pub(crate) fn select_server_or_placeholder(
        &self,
        selector: ServerSelector<'_>,
    ) -> Arc<LinkedServer> {
        self.select_server(selector)
            .unwrap_or_else(|| self.placeholder_server.clone())
    }

    /// Asks a connecting client's server whether to accept it, and returns the server with its
    /// verdict.
    ///
    /// Returns `None` if no verdict is needed, and an error if the server does not reply.
    pub async fn request_connect_verdict(
        &self,
        client: &ConnectionInfo,
    ) -> Result<Option<(Arc<LinkedServer>, ConnectVerdict)>, NoConnectVerdictError> {
        if selector::has_approval_token(&client.handshake) {
            return Ok(None);
        }
        let server = self.select_server(ServerSelector::from_handshake(&client.handshake));
        let Some(server) = server.filter(|it| it.requires_connect_verdict.load(Relaxed)) else {
            return Ok(None);
        };
        let (request_id, verdict_rx) = server.pending_connect_verdicts.register();
        server.send(MessageToServer::ConnectVerdictRequest(
            request_id,
            client.clone(),
        ));
        let verdict = tokio::time::timeout(self.settings.wait_for_server_timeout, verdict_rx).await;
        let verdict = verdict
            .map_err(|_| NoConnectVerdictError)?
            .map_err(|_| NoConnectVerdictError)?;
        Ok(Some((server, verdict)))
    }

    /// Returns whether any accepting server vets clients before they connect.
    pub fn any_requires_connect_verdict(&self) -> bool {
        self.servers_accepting_clients()
            .iter()
            .any(|it| it.requires_connect_verdict.load(Relaxed))
    }

    /// Returns the servers that accept clients.
    pub(crate) fn servers_accepting_clients(&self) -> Vec<Arc<LinkedServer>> {
        let linked = self.connected_servers.read();
        let accepting = linked.iter().filter(|it| it.accepts_clients.load(Relaxed));
        accepting.cloned().collect()
    }

    /// Returns whether any accepting server has more than `BUSY_SERVER_QUEUE_THRESHOLD`
    /// unacknowledged messages.
    pub(crate) fn is_any_server_busy(&self) -> bool {
        self.servers_accepting_clients()
            .iter()
            .any(|it| it.message_queue().len() > BUSY_SERVER_QUEUE_THRESHOLD)
    }

    /// Allocates the number that identifies a client of `shard` on the link.
    pub(crate) fn allocate_client_number(&self, shard: usize) -> ClientNumber {
        message::compose_client_number(self.next_client_number.fetch_add(1, Relaxed), shard)
    }

    /// Returns the lost servers whose clients can now be reassigned or closed. Also drops expired
    /// messages and fully drained servers.
    pub(crate) fn servers_awaiting_failover(&self) -> Vec<Arc<LinkedServer>> {
        let cutoff = Instant::now().checked_sub(self.settings.wait_for_server_timeout);
        let mut lost = self.lost_servers();
        if let Some(cutoff) = cutoff {
            // Count from the loss, not from queueing: a hung server's old messages must survive
            // until failover.
            let lost = lost.iter().filter(|it| it.link_lost_at() < Some(cutoff));
            lost.for_each(|server| server.drop_messages_older_than(cutoff));
        }
        let is_drained = |server: &Arc<LinkedServer>| {
            server.client_count() == 0
                && (!server.supports_failover() || server.message_queue().is_empty())
        };
        lost.retain(|server| Arc::ptr_eq(server, &self.placeholder_server) || !is_drained(server));
        let has_successors = !self.servers_accepting_clients().is_empty();
        let left = lost.iter().filter(|it| !is_drained(it));
        let left = left.filter(|it| has_successors || !it.supports_failover());
        left.cloned().collect()
    }

    /// Stores the `socket.data` of a disconnected client in case it recovers.
    pub(crate) fn retain_socket_data(&self, id: Arc<str>, data: Option<Bytes>) {
        let bytes = id.len() + data.as_ref().map_or(0, Bytes::len);
        let mut retained = self.retained_socket_data.lock();
        retained.insert(id, data, bytes, Instant::now());
    }

    /// Takes the stored `socket.data` of a recovered client. The outer `None` means that there is
    /// no entry.
    pub(crate) fn take_retained_socket_data(&self, id: &str) -> Option<Option<Bytes>> {
        self.retained_socket_data.lock().remove(id)
    }

    fn lost_servers(&self) -> MutexGuard<'_, Vec<Arc<LinkedServer>>> {
        self.lost_servers.lock()
    }
}
