//! Registry of linked servers: the application's own Socket.IO servers that are linked to this node.
//!
//! Shards assign clients to a server and queue messages for it; `crate::link` drains the queue. If
//! no server is available, or one is lost, messages stay queued until failover to another.
//!
//! | module | contents |
//! |---|---|
//! | `message` | messages between shards and linked servers |
//! | `queue` | PURE: unsent and unacknowledged messages of one server |
//! | `selector` | PURE: chooses a server for a client |
//! | `replay` | PURE: rebuilds a lost server's messages for its successor |
//! | `verdict` | pending requests to vet a client before it connects |
//! | `retained_data` | PURE: `socket.data` of disconnected clients that may recover |

pub mod message;
mod queue;
pub(crate) mod replay;
mod retained_data;
pub(crate) mod selector;
pub mod verdict;

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, RwLock,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use tokio::sync::Notify;

use crate::{
    histogram::Histogram,
    locks::{lock, read, write},
};
use message::{ClientNumber, ConnectionInfo, Packet, ToServer};
use queue::MessageQueue;
use retained_data::RetainedData;
use selector::ServerSelector;
use verdict::{PendingVerdicts, Verdict};

/// Limits and timeouts for the clients of linked servers.
#[derive(Clone, Copy, Debug)]
pub struct LinkSettings {
    /// Maximum time that a client waits for a server or for its verdict.
    pub wait_timeout: Duration,
    /// Bytes of client packets queued for one server above which backpressure pauses its clients.
    pub max_queue_bytes: usize,
    /// Maximum events per second from one socket; 0 for no limit.
    pub events_per_second: u32,
}

/// Maximum number of distinct server paths that are remembered.
const MAX_PATHS: usize = 64;

/// Queue length above which failover delays giving a server more clients.
const BUSY_QUEUE_LEN: usize = 1000;

/// Identity and configuration that a linked server reports about itself.
#[derive(Clone, Debug, Default)]
pub struct ServerInfo {
    /// Server id, unique across the cluster.
    pub id: Arc<str>,
    /// Human-readable name.
    pub name: String,
    /// Application name. Servers of the same application can take over each other's clients.
    pub application: Arc<str>,
    /// URL path that the server's clients use, without a trailing slash.
    pub path: Option<Arc<str>>,
    /// Whether clients fail over to another server when this one is lost. If not, they are
    /// disconnected and reconnect.
    pub supports_failover: bool,
}

/// The linked server timed out or was lost before it returned a verdict.
#[derive(Debug)]
pub struct NoVerdictError;

/// A linked server. Outlives its link until all its clients have failed over.
pub struct LinkedServer {
    /// Node-local number, never reused. 0 is the placeholder.
    pub number: u64,
    /// Identity and configuration.
    pub info: ServerInfo,
    /// Number of connections assigned to the server.
    clients: AtomicUsize,
    /// Whether new clients may be assigned to the server.
    accepts_clients: AtomicBool,
    /// Whether the server must return a verdict before a client connects.
    vets_clients: AtomicBool,
    pending_verdicts: PendingVerdicts,
    queue: Mutex<MessageQueue>,
    /// Notified when a message is queued.
    has_messages: Notify,
    /// When the link was lost.
    lost_at: OnceLock<Instant>,
    /// Time from queueing a message to the server's acknowledgement.
    pub latency: Histogram,
}

/// All linked servers of a node.
pub struct LinkedServers {
    /// Limits and timeouts for their clients.
    pub settings: LinkSettings,
    /// Servers whose link is up.
    linked: RwLock<Vec<Arc<LinkedServer>>>,
    /// Lost servers that may still have clients. The first is `placeholder`, which holds the
    /// clients that found no server.
    lost: Mutex<Vec<Arc<LinkedServer>>>,
    placeholder: Arc<LinkedServer>,
    /// URL paths of all servers that have linked so far.
    paths: RwLock<BTreeSet<Arc<str>>>,
    retained_data: Mutex<RetainedData>,
    next_server_number: AtomicU64,
    next_client_number: AtomicU64,
    /// Notified when a server starts accepting clients or is lost.
    pub changed: Notify,
}

impl LinkedServer {
    fn new(number: u64, info: ServerInfo) -> Arc<Self> {
        Arc::new(Self {
            number,
            info,
            clients: AtomicUsize::new(0),
            accepts_clients: AtomicBool::new(false),
            vets_clients: AtomicBool::new(false),
            pending_verdicts: PendingVerdicts::default(),
            queue: Mutex::default(),
            has_messages: Notify::new(),
            lost_at: OnceLock::new(),
            latency: Histogram::default(),
        })
    }

    /// Returns the number of connections assigned to the server.
    pub fn clients(&self) -> usize {
        self.clients.load(Relaxed)
    }

    /// Returns the bytes of client packets that the server has not acknowledged.
    pub fn queued_bytes(&self) -> usize {
        self.queue().bytes()
    }

    /// Returns when the link was lost, or `None` while it is up.
    pub(crate) fn lost_since(&self) -> Option<Instant> {
        self.lost_at.get().copied()
    }

    pub(crate) fn add_client(&self) {
        self.clients.fetch_add(1, Relaxed);
    }

    pub(crate) fn remove_client(&self) {
        self.clients.fetch_sub(1, Relaxed);
    }

    /// Queues a message for the server. Never blocks.
    pub fn send(&self, message: ToServer) {
        self.queue().push(Arc::new(message), Instant::now());
        self.has_messages.notify_one();
    }

    /// Queues a message that a lost server did not acknowledge.
    pub(crate) fn resend(&self, message: Arc<ToServer>) {
        self.queue().push(message, Instant::now());
        self.has_messages.notify_one();
    }

    /// Queues a client's packet. Returns `false` if the client must be paused, because the queue
    /// exceeds `limit` bytes or the client exceeds its share of that.
    pub(crate) fn forward_packet(
        &self,
        client: ClientNumber,
        packet: Packet,
        limit: usize,
    ) -> bool {
        let mut queue = self.queue();
        let message = ToServer::Packet(client, packet);
        queue.push(Arc::new(message), Instant::now());
        let has_space = queue.check_capacity(client, limit);
        drop(queue);
        self.has_messages.notify_one();
        has_space
    }

    /// Waits for unsent messages and returns all of them. Supports one caller at a time;
    /// cancel-safe.
    pub async fn next_batch(&self) -> Vec<Arc<ToServer>> {
        loop {
            let messages = self.queue().take_unsent();
            if !messages.is_empty() {
                return messages;
            }
            self.has_messages.notified().await;
        }
    }

    /// Records that the server has processed the oldest `count` messages. Returns the paused
    /// clients that may resume.
    pub fn acknowledge(&self, count: u64, limit: usize) -> Vec<ClientNumber> {
        let now = Instant::now();
        let mut queue = self.queue();
        for since in queue.acknowledge(count) {
            self.latency.record(now.saturating_duration_since(since));
        }
        queue.take_resumable(limit)
    }

    /// Removes and returns the unacknowledged messages of the selected clients.
    pub(crate) fn take_unacked(
        &self,
        is_selected: impl Fn(ClientNumber) -> bool,
    ) -> Vec<Arc<ToServer>> {
        self.queue()
            .remove(|message| message.client().is_some_and(&is_selected))
    }

    /// Requires the server's verdict for every client that connects from now on.
    pub fn enable_vetting(&self) {
        self.vets_clients.store(true, Relaxed);
    }

    /// Delivers the server's verdict to the request that waits for it.
    pub fn resolve_verdict(&self, request_id: u64, verdict: Verdict) {
        self.pending_verdicts.resolve(request_id, verdict);
    }

    /// Returns whether clients stay connected after the server is lost.
    pub(crate) fn supports_failover(&self) -> bool {
        self.info.supports_failover || self.number == 0
    }

    /// Drops messages that were queued earlier than `before`.
    fn drop_older_than(&self, before: Instant) {
        self.queue().drop_older_than(before);
    }

    fn queue(&self) -> MutexGuard<'_, MessageQueue> {
        lock(&self.queue)
    }
}

impl LinkedServers {
    /// Creates an empty registry.
    pub fn new(settings: LinkSettings) -> Self {
        let placeholder = LinkedServer::new(0, ServerInfo::default());
        let _ = placeholder.lost_at.set(Instant::now());
        Self {
            settings,
            linked: RwLock::default(),
            lost: Mutex::new(vec![placeholder.clone()]),
            placeholder,
            paths: RwLock::default(),
            retained_data: Mutex::default(),
            next_server_number: AtomicU64::new(1),
            next_client_number: AtomicU64::new(1),
            changed: Notify::new(),
        }
    }

    /// Registers a newly linked server. It gets clients only after `mark_accepting`.
    pub fn register(&self, info: ServerInfo) -> Arc<LinkedServer> {
        if let Some(path) = &info.path {
            let mut paths = write(&self.paths);
            if paths.len() < MAX_PATHS {
                paths.insert(path.clone());
            }
        }
        let server = LinkedServer::new(self.next_server_number.fetch_add(1, Relaxed), info);
        write(&self.linked).push(server.clone());
        server
    }

    /// Starts assigning clients to `server`.
    pub fn mark_accepting(&self, server: &LinkedServer) {
        server.accepts_clients.store(true, Relaxed);
        self.changed.notify_one();
    }

    /// Returns whether any server, present or past, has used this URL path.
    pub fn serves_path(&self, path: &str) -> bool {
        read(&self.paths).contains(selector::trim_trailing_slash(path))
    }

    /// Marks a server as lost, which triggers failover of its clients.
    pub fn mark_lost(&self, server: &Arc<LinkedServer>) {
        let _ = server.lost_at.set(Instant::now());
        server.pending_verdicts.cancel_all();
        if !server.supports_failover() {
            server.queue().remove(|_| true);
        }
        write(&self.linked).retain(|other| !Arc::ptr_eq(other, server));
        self.lost().push(server.clone());
        self.changed.notify_one();
    }

    /// Returns the servers whose link is up.
    pub fn linked(&self) -> Vec<Arc<LinkedServer>> {
        read(&self.linked).clone()
    }

    /// Returns the number of clients that are waiting for a server.
    pub fn waiting_clients(&self) -> usize {
        self.lost().iter().map(|server| server.clients()).sum()
    }

    /// Returns the best accepting server for `selector`, if any.
    pub(crate) fn find(&self, selector: ServerSelector<'_>) -> Option<Arc<LinkedServer>> {
        selector.choose(&self.accepting()).cloned()
    }

    /// Like `find`, but falls back to the placeholder, which queues messages until a server links.
    pub(crate) fn find_or_placeholder(&self, selector: ServerSelector<'_>) -> Arc<LinkedServer> {
        self.find(selector)
            .unwrap_or_else(|| self.placeholder.clone())
    }

    /// Asks a connecting client's server whether to accept it, and returns the server with its
    /// verdict.
    ///
    /// Returns `None` if no verdict is needed, and an error if the server does not reply.
    pub async fn request_verdict(
        &self,
        client: &ConnectionInfo,
    ) -> Result<Option<(Arc<LinkedServer>, Verdict)>, NoVerdictError> {
        if selector::has_request_token(&client.handshake) {
            return Ok(None);
        }
        let server = self.find(ServerSelector::from_handshake(&client.handshake));
        let Some(server) = server.filter(|it| it.vets_clients.load(Relaxed)) else {
            return Ok(None);
        };
        let (request_id, verdict_rx) = server.pending_verdicts.register();
        server.send(ToServer::VerdictRequest(request_id, client.clone()));
        let verdict = tokio::time::timeout(self.settings.wait_timeout, verdict_rx).await;
        let verdict = verdict
            .map_err(|_| NoVerdictError)?
            .map_err(|_| NoVerdictError)?;
        Ok(Some((server, verdict)))
    }

    /// Returns whether any accepting server vets clients before they connect.
    pub fn any_vets_clients(&self) -> bool {
        self.accepting()
            .iter()
            .any(|it| it.vets_clients.load(Relaxed))
    }

    /// Returns the servers that accept clients.
    fn accepting(&self) -> Vec<Arc<LinkedServer>> {
        let linked = read(&self.linked);
        let accepting = linked.iter().filter(|it| it.accepts_clients.load(Relaxed));
        accepting.cloned().collect()
    }

    /// Returns whether any accepting server has more than `BUSY_QUEUE_LEN` unacknowledged messages.
    pub(crate) fn any_busy(&self) -> bool {
        self.accepting()
            .iter()
            .any(|it| it.queue().len() > BUSY_QUEUE_LEN)
    }

    /// Allocates the number that identifies a client of `shard` on the link.
    pub(crate) fn allocate_client_number(&self, shard: usize) -> ClientNumber {
        message::client(self.next_client_number.fetch_add(1, Relaxed), shard)
    }

    /// Returns the lost servers whose clients can now be reassigned or closed. Also drops expired
    /// messages and fully drained servers.
    pub(crate) fn pending_failovers(&self) -> Vec<Arc<LinkedServer>> {
        let cutoff = Instant::now().checked_sub(self.settings.wait_timeout);
        let mut lost = self.lost();
        if let Some(cutoff) = cutoff {
            // Count from the loss, not from queueing: a hung server's old messages must survive
            // until failover.
            let lost = lost.iter().filter(|it| it.lost_since() < Some(cutoff));
            lost.for_each(|server| server.drop_older_than(cutoff));
        }
        let is_drained = |server: &Arc<LinkedServer>| {
            server.clients() == 0 && (!server.supports_failover() || server.queue().is_empty())
        };
        lost.retain(|server| Arc::ptr_eq(server, &self.placeholder) || !is_drained(server));
        let has_successors = !self.accepting().is_empty();
        let left = lost.iter().filter(|it| !is_drained(it));
        let left = left.filter(|it| has_successors || !it.supports_failover());
        left.cloned().collect()
    }

    /// Stores the `socket.data` of a disconnected client in case it recovers.
    pub(crate) fn retain_data(&self, id: Arc<str>, data: Option<Bytes>) {
        lock(&self.retained_data).insert(id, data);
    }

    /// Takes the stored `socket.data` of a recovered client. The outer `None` means that there is
    /// no entry.
    pub(crate) fn take_retained_data(&self, id: &str) -> Option<Option<Bytes>> {
        lock(&self.retained_data).remove(id)
    }

    fn lost(&self) -> MutexGuard<'_, Vec<Arc<LinkedServer>>> {
        lock(&self.lost)
    }
}
