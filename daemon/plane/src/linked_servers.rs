//! The application's own processes that are linked to this node: which there are, whose clients they
//! have, and what waits for each. Shards give clients to them and say what concerns these; the link
//! takes it from here. Where there is none, or where one was lost, what clients say is kept for the next.
//!
//! | module | what it is |
//! |---|---|
//! | `word` | what is said between clients and backends |
//! | `queue` | PURE: what waits for a backend, and what it has not dealt with yet |
//! | `wanted` | PURE: which backend a client is for |
//! | `verdict` | what applications say of clients that are about to connect |
//! | `parted` | PURE: what was kept with clients that are gone |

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

/// What clients of backends are held to.
#[derive(Clone, Copy, Debug)]
pub struct LinkSettings {
    /// How long a client waits for a backend.
    pub wait_timeout: Duration,
    /// Bytes of clients' packets that may wait for one before these are not read on.
    pub max_queue_bytes: usize,
    /// Events in a second from one socket; 0 for no limit.
    pub events_per_second: u32,
}

/// Paths of backends that are remembered at most.
const MAX_PATHS: usize = 64;

/// Words that a backend may have before it and still be given clients of others.
const BUSY_QUEUE_LEN: usize = 1000;

/// Who a backend is.
#[derive(Clone, Debug, Default)]
pub struct ServerInfo {
    /// Tells it from all others, also at other nodes.
    pub id: Arc<str>,
    /// For people.
    pub name: String,
    /// What it belongs to: backends of one application have the same clients.
    pub application: Arc<str>,
    /// The path that its clients use, without a slash at the end.
    pub path: Option<Arc<str>>,
    /// Whether its clients go on with another when it is gone. Else they are closed, and come again.
    pub supports_failover: bool,
}

/// A backend did not say whether a client may connect.
#[derive(Debug)]
pub struct NoVerdictError;

/// One backend, for as long as it is linked, and until its clients are another's.
pub struct LinkedServer {
    /// Tells it from all others that this node has had.
    pub number: u64,
    /// Who it is.
    pub info: ServerInfo,
    /// Connections that it has.
    clients: AtomicUsize,
    /// Whether it takes any.
    accepts_clients: AtomicBool,
    /// Whether it is asked before they connect.
    vets_clients: AtomicBool,
    pending_verdicts: PendingVerdicts,
    queue: Mutex<MessageQueue>,
    /// Notified when something waits.
    has_messages: Notify,
    /// Since when it is there no more.
    lost_at: OnceLock<Instant>,
    /// From when something was said to it until it had dealt with that.
    pub latency: Histogram,
}

/// All of them.
pub struct LinkedServers {
    /// What their clients are held to.
    pub settings: LinkSettings,
    /// Those that take clients.
    linked: RwLock<Vec<Arc<LinkedServer>>>,
    /// Those that were lost and may still have some; the first has those that found none.
    lost: Mutex<Vec<Arc<LinkedServer>>>,
    placeholder: Arc<LinkedServer>,
    /// Where clients of those that there were may ask for them.
    paths: RwLock<BTreeSet<Arc<str>>>,
    retained_data: Mutex<RetainedData>,
    next_server_number: AtomicU64,
    next_client_number: AtomicU64,
    /// Notified when one has come or gone.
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

    /// Connections that it has.
    pub fn clients(&self) -> usize {
        self.clients.load(Relaxed)
    }

    /// Bytes of clients' packets that it has not dealt with.
    pub fn queued_bytes(&self) -> usize {
        self.queue().bytes()
    }

    /// Since when it is there no more.
    pub(crate) fn lost_since(&self) -> Option<Instant> {
        self.lost_at.get().copied()
    }

    /// It has one client more.
    pub(crate) fn add_client(&self) {
        self.clients.fetch_add(1, Relaxed);
    }

    /// It has one client less.
    pub(crate) fn remove_client(&self) {
        self.clients.fetch_sub(1, Relaxed);
    }

    /// Says something to it. Never waits.
    pub fn send(&self, message: ToServer) {
        self.queue().push(Arc::new(message), Instant::now());
        self.has_messages.notify_one();
    }

    /// Says again what another has not dealt with.
    pub(crate) fn resend(&self, message: Arc<ToServer>) {
        self.queue().push(message, Instant::now());
        self.has_messages.notify_one();
    }

    /// Says to it what a client sent. False if that has to wait before it says more, as `limit` bytes
    /// wait for the backend, or too large a part of that from this client.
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

    /// What waits for it, once something does. To be called by one at a time; cancel-safe.
    pub async fn next_batch(&self) -> Vec<Arc<ToServer>> {
        loop {
            let messages = self.queue().take_unsent();
            if !messages.is_empty() {
                return messages;
            }
            self.has_messages.notified().await;
        }
    }

    /// It has dealt with so many of the words that it was given, in their order. Returns the clients that
    /// had to wait, and may say more again.
    pub fn acknowledge(&self, count: u64, limit: usize) -> Vec<ClientNumber> {
        let now = Instant::now();
        let mut queue = self.queue();
        for since in queue.acknowledge(count) {
            self.latency.record(now.saturating_duration_since(since));
        }
        queue.take_resumable(limit)
    }

    /// Takes what it has not dealt with of some clients.
    pub(crate) fn take_unacked(
        &self,
        is_selected: impl Fn(ClientNumber) -> bool,
    ) -> Vec<Arc<ToServer>> {
        self.queue()
            .remove(|message| message.client().is_some_and(&is_selected))
    }

    /// It is asked from here on before clients connect.
    pub fn enable_vetting(&self) {
        self.vets_clients.store(true, Relaxed);
    }

    /// It has answered such a question.
    pub fn resolve_verdict(&self, request_id: u64, verdict: Verdict) {
        self.pending_verdicts.resolve(request_id, verdict);
    }

    /// Whether its clients stay when it is gone.
    pub(crate) fn supports_failover(&self) -> bool {
        self.info.supports_failover || self.number == 0
    }

    /// Forgets what is older than that: nobody waits for it any more.
    fn drop_older_than(&self, before: Instant) {
        self.queue().drop_older_than(before);
    }

    fn queue(&self) -> MutexGuard<'_, MessageQueue> {
        lock(&self.queue)
    }
}

impl LinkedServers {
    /// None yet.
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

    /// One has come. It is given clients from `take` on.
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

    /// A backend takes clients from here on.
    pub fn mark_accepting(&self, server: &LinkedServer) {
        server.accepts_clients.store(true, Relaxed);
        self.changed.notify_one();
    }

    /// Whether clients of some backend use this path.
    pub fn serves_path(&self, path: &str) -> bool {
        read(&self.paths).contains(selector::trim_trailing_slash(path))
    }

    /// One has gone: others get its clients.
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

    /// Those that are there.
    pub fn linked(&self) -> Vec<Arc<LinkedServer>> {
        read(&self.linked).clone()
    }

    /// Clients that wait for one.
    pub fn waiting_clients(&self) -> usize {
        self.lost().iter().map(|server| server.clients()).sum()
    }

    /// The one that a client is for, if it is there.
    pub(crate) fn find(&self, selector: ServerSelector<'_>) -> Option<Arc<LinkedServer>> {
        selector.choose(&self.accepting()).cloned()
    }

    /// The same; nobody, if there is none.
    pub(crate) fn find_or_placeholder(&self, selector: ServerSelector<'_>) -> Arc<LinkedServer> {
        self.find(selector)
            .unwrap_or_else(|| self.placeholder.clone())
    }

    /// Asks the backend of a client that is about to connect whether it may, if that wants to be asked:
    /// the backend, and what it says. An error if it does not answer.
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

    /// Whether any of them wants to be asked.
    pub fn any_vets_clients(&self) -> bool {
        self.accepting()
            .iter()
            .any(|it| it.vets_clients.load(Relaxed))
    }

    /// Those that take clients.
    fn accepting(&self) -> Vec<Arc<LinkedServer>> {
        let linked = read(&self.linked);
        let accepting = linked.iter().filter(|it| it.accepts_clients.load(Relaxed));
        accepting.cloned().collect()
    }

    /// Whether one of them has much to do before it can have more clients.
    pub(crate) fn any_busy(&self) -> bool {
        self.accepting()
            .iter()
            .any(|it| it.queue().len() > BUSY_QUEUE_LEN)
    }

    /// A name for a client of this shard.
    pub(crate) fn allocate_client_number(&self, shard: usize) -> ClientNumber {
        message::client(self.next_client_number.fetch_add(1, Relaxed), shard)
    }

    /// Those whose clients another is to get, if there is one; forgets what nobody waits for.
    pub(crate) fn pending_failovers(&self) -> Vec<Arc<LinkedServer>> {
        let cutoff = Instant::now().checked_sub(self.settings.wait_timeout);
        let mut lost = self.lost();
        if let Some(cutoff) = cutoff {
            // What waited for one that hung is still waited for.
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

    /// A client is gone and may come back to what a backend kept with it.
    pub(crate) fn retain_data(&self, id: Arc<str>, data: Option<Bytes>) {
        lock(&self.retained_data).insert(id, data);
    }

    /// What a backend kept with a client that is back; `None` if nobody knows.
    pub(crate) fn take_retained_data(&self, id: &str) -> Option<Option<Bytes>> {
        lock(&self.retained_data).remove(id)
    }

    fn lost(&self) -> MutexGuard<'_, Vec<Arc<LinkedServer>>> {
        lock(&self.lost)
    }
}
