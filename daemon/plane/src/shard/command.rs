//! What reaches a shard from elsewhere, and the bounded ways there and back.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{
            AtomicBool, AtomicU64, AtomicUsize,
            Ordering::{AcqRel, Acquire, Relaxed},
        },
    },
};

use bytes::Bytes;
use tokio::sync::{Notify, mpsc, oneshot};

use super::{inline_delivery::ParkedState, state::ShardState};
use crate::{
    event::Emit,
    handler::{BoxFuture, Effect},
    histogram::Histogram,
    linked_servers::message::{ClientCommand, ClientNumber},
    protocol::{
        poll_response::{PollResponse, PostResponse},
        reason::Reason,
    },
    transport::websocket::DetachedWebSocket,
};

/// Commands waiting for a shard. When it is full the sender waits: an API call, a link; the
/// acceptor tries again.
pub const MAILBOX_CAPACITY: usize = 1024;

/// Jobs waiting for the control plane. When it is full they wait on their shards.
pub const JOB_CAPACITY: usize = 4096;

/// Names a connection in its shard: the slot and how often it was reused.
pub(crate) type ConnectionKey = u64;

/// Names a socket in its shard across reuse of its index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SocketKey {
    pub(crate) index: u32,
    pub(crate) generation: u32,
}

/// How a client's stream came to the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ingress {
    /// By the public listener.
    Tcp,
    /// By QUIC, which is encrypted: of that, the shard has the end of a local pair.
    Quic,
}

/// One thing for a shard to do.
pub enum Command {
    /// A connection to serve, of the client at this address.
    Accept(std::net::TcpStream, SocketAddr, Ingress),
    /// A WebSocket whose connection lives here.
    Adopt {
        /// The connection's id.
        sid: Arc<str>,
        /// The stream, on no shard yet.
        websocket: Box<DetachedWebSocket>,
    },
    /// A poll for a connection that lives here.
    Poll {
        /// The connection's id.
        sid: Arc<str>,
        /// Gets the answer, once there is something to say.
        reply: oneshot::Sender<PollResponse>,
    },
    /// The client of a waiting poll went away.
    PollAborted {
        /// The connection's id.
        sid: Arc<str>,
    },
    /// Packets for a connection that lives here.
    Post {
        /// The connection's id.
        sid: Arc<str>,
        /// The packets.
        body: Bytes,
        /// Gets the answer.
        reply: oneshot::Sender<PostResponse>,
    },
    /// An emit with members here.
    Emit(Arc<Emit>),
    /// Work that a handler left to the control plane is done.
    Effects {
        /// Whose it was.
        socket: SocketKey,
        /// What it asks for.
        effects: Vec<Effect>,
        /// The work's number, if something is held back for it.
        snapshot_id: Option<u64>,
    },
    /// What a backend asks for its clients here.
    ClientCommands {
        /// Its number.
        server: u64,
        /// What, in order.
        commands: Vec<(ClientNumber, ClientCommand)>,
    },
    /// A question, an act of an operator, or what follows from work of the control plane.
    Run(Box<dyn FnOnce(&mut ShardState) + Send>),
    /// Tell the clients to move, spread over the given time, then say when all are gone.
    Drain {
        /// Over which time.
        spread: std::time::Duration,
        /// Told at the end.
        done: oneshot::Sender<()>,
    },
}

impl Command {
    /// Has this done with what the shard owns.
    pub(crate) fn run(act: impl FnOnce(&mut ShardState) + Send + 'static) -> Self {
        Self::Run(Box::new(act))
    }
}

/// One shard as the rest of the node sees it.
#[derive(Clone)]
pub struct ShardHandle {
    /// Where it takes commands.
    pub mailbox: mpsc::Sender<Command>,
    /// Notified when the shard has something to look at that is no command.
    pub wake: Arc<Notify>,
    /// Its figures.
    pub metrics: Arc<ShardMetrics>,
    /// Its state, while it sleeps.
    pub parked_state: Arc<ParkedState>,
}

impl ShardHandle {
    /// Streams that it has or is about to get.
    pub fn open_streams(&self) -> usize {
        self.metrics.streams.load(Relaxed) + self.metrics.connections.load(Relaxed)
    }
}

/// A shard's own figures. Written by whoever has its state, but for `streams`.
#[derive(Debug, Default)]
pub struct ShardMetrics {
    /// Files that are open for clients beside those of connections: accepted TCP connections, and
    /// what carries clients between nodes.
    pub streams: AtomicUsize,
    /// Engine.IO connections.
    pub connections: AtomicUsize,
    /// Links to backends that its thread serves.
    pub links: AtomicUsize,
    /// Sockets: connections times namespaces.
    pub sockets: AtomicUsize,
    /// Bytes that wait in outboxes.
    pub outbox_bytes: AtomicUsize,
    /// Bytes that wait in outboxes, those of one connection counting up to `EACH`.
    pub(crate) lag_bytes: AtomicUsize,
    /// Event frames queued to clients.
    pub deliveries: AtomicU64,
    /// Bytes written to clients, before TLS and HTTP.
    pub written_bytes: AtomicU64,
    /// Events received from clients.
    pub events: AtomicU64,
    /// Volatile frames dropped.
    pub dropped: AtomicU64,
    /// Conflated values replaced by newer ones before they were sent.
    pub conflated: AtomicU64,
    /// Connections closed as slow readers.
    pub slow_readers: AtomicU64,
    /// Handlers that panicked.
    pub panics: AtomicU64,
    /// From when the node began to send an event until it was written to those of its clients here
    /// that could be written to. What waits for its interval is not in it.
    pub write_latency: Histogram,
    /// Connections that poll.
    pub polling: AtomicUsize,
    /// Engine.IO packets from clients.
    pub packets_in: AtomicU64,
    /// Frames queued to clients.
    pub packets_out: AtomicU64,
    /// Bytes of messages from clients.
    pub bytes_in: AtomicU64,
    /// Events that whoever looks by the admin UI was not shown.
    pub admin_events_dropped: AtomicU64,
    /// Messages of backends that put sockets into rooms, and that it has yet to deal with.
    pending_joins: AtomicUsize,
    /// Whether the shard is to take its commands without a rest.
    urgent: AtomicBool,
    /// Connections that ended, by [`Reason::ALL`].
    closes: [AtomicU64; Reason::ALL.len()],
    /// What became of clients that asked for a namespace, by [`Connected::ALL`].
    connects: [AtomicU64; ConnectOutcome::ALL.len()],
}

tidings_base::named! {
    /// What became of a client that asked for a namespace.
    pub enum ConnectOutcome {
        /// It is in.
        Accepted = "accepted",
        /// It was refused for good.
        Refused = "refused",
        /// It is to try again: a limit, or something that did not answer.
        Deferred = "put_off",
    }

    /// Its name in metrics.
    name
}

/// A shard's figures as it counts them: plain numbers, as a delivery must not pay for an atomic.
#[derive(Debug, Default)]
pub(super) struct LocalCounters {
    pub(super) outbox_bytes: usize,
    /// The same, each connection counting up to `Load::EACH`.
    pub(super) lag_bytes: usize,
    pub(super) deliveries: u64,
    pub(super) written_bytes: u64,
    pub(super) events: u64,
    pub(super) dropped: u64,
    pub(super) conflated: u64,
    pub(super) slow_readers: u64,
    pub(super) panics: u64,
    pub(super) polling: usize,
    pub(super) packets_in: u64,
    pub(super) packets_out: u64,
    pub(super) bytes_in: u64,
    pub(super) admin_events_dropped: u64,
}

impl LocalCounters {
    /// An outbox that held `before` bytes holds `after`.
    pub(super) fn update_outbox_bytes(&mut self, before: usize, after: usize) {
        self.outbox_bytes = (self.outbox_bytes + after).saturating_sub(before);
        let lag_bytes = |bytes: usize| bytes.min(ShardMetrics::MAX_LAG_PER_CONNECTION);
        self.lag_bytes = (self.lag_bytes + lag_bytes(after)).saturating_sub(lag_bytes(before));
    }
}

impl ShardMetrics {
    /// A connection ended.
    pub(super) fn record_close(&self, reason: Reason) {
        self.closes[reason as usize].fetch_add(1, Relaxed);
    }

    /// Connections that ended so.
    pub fn closes(&self, reason: Reason) -> u64 {
        self.closes[reason as usize].load(Relaxed)
    }

    /// A client asked for a namespace.
    pub(super) fn record_connect(&self, outcome: ConnectOutcome) {
        self.connects[outcome as usize].fetch_add(1, Relaxed);
    }

    /// Clients of which this became.
    pub fn connects(&self, outcome: ConnectOutcome) -> u64 {
        self.connects[outcome as usize].load(Relaxed)
    }

    /// A backend puts sockets into rooms: its message is about to be in the mailbox.
    pub(crate) fn begin_join(&self) {
        self.pending_joins.fetch_add(1, AcqRel);
    }

    /// Clients wait for what a backend has put into the mailbox: the shard shall not rest.
    pub(crate) fn mark_urgent(&self) {
        self.urgent.store(true, Relaxed);
    }

    /// They are in the rooms.
    pub(super) fn end_join(&self) {
        self.pending_joins.fetch_sub(1, AcqRel);
    }

    /// Whether the registry may lack rooms of this shard that backends have asked for.
    pub(crate) fn has_pending_joins(&self) -> bool {
        self.pending_joins.load(Acquire) > 0
    }

    /// Whether somebody has waited since it was asked last.
    pub(super) fn take_urgent(&self) -> bool {
        self.urgent.load(Relaxed) && self.urgent.swap(false, Relaxed)
    }

    /// Lets the rest of the node see the figures.
    pub(super) fn publish(&self, counters: &LocalCounters) {
        self.outbox_bytes.store(counters.outbox_bytes, Relaxed);
        self.lag_bytes.store(counters.lag_bytes, Relaxed);
        self.deliveries.store(counters.deliveries, Relaxed);
        self.written_bytes.store(counters.written_bytes, Relaxed);
        self.events.store(counters.events, Relaxed);
        self.dropped.store(counters.dropped, Relaxed);
        self.conflated.store(counters.conflated, Relaxed);
        self.slow_readers.store(counters.slow_readers, Relaxed);
        self.panics.store(counters.panics, Relaxed);
        self.polling.store(counters.polling, Relaxed);
        self.packets_in.store(counters.packets_in, Relaxed);
        self.packets_out.store(counters.packets_out, Relaxed);
        self.bytes_in.store(counters.bytes_in, Relaxed);
        self.admin_events_dropped
            .store(counters.admin_events_dropped, Relaxed);
    }

    /// Bytes that a connection may have waiting before it counts as fully behind.
    const MAX_LAG_PER_CONNECTION: usize = 64 << 10;

    /// Whether most clients of the shard are behind. What waits for a connection counts only up to
    /// a bound, so that a few slow readers do not hold up emits to the others.
    pub(crate) fn is_lagging(&self) -> bool {
        /// Bytes that may wait in any case: a hundred connections fully behind.
        const MIN_LAG_THRESHOLD: usize = 100 * ShardMetrics::MAX_LAG_PER_CONNECTION;
        let bound = self.connections.load(Relaxed) * Self::MAX_LAG_PER_CONNECTION / 2;
        self.lag_bytes.load(Relaxed) > bound.max(MIN_LAG_THRESHOLD)
    }
}

/// One of [`Load::streams`], for as long as it lives.
pub struct OpenStreamGuard(Arc<ShardMetrics>);

impl OpenStreamGuard {
    /// Counts one more.
    pub fn new(metrics: Arc<ShardMetrics>) -> Self {
        metrics.streams.fetch_add(1, Relaxed);
        Self(metrics)
    }

    /// One that the acceptor has counted.
    pub fn already_counted(metrics: Arc<ShardMetrics>) -> Self {
        Self(metrics)
    }
}

impl Drop for OpenStreamGuard {
    fn drop(&mut self) {
        self.0.streams.fetch_sub(1, Relaxed);
    }
}

/// Work that a shard leaves to the control plane.
pub type Job = BoxFuture<()>;

/// Work that the control plane has no room for yet.
pub(super) struct QueuedJob {
    pub(super) work: Job,
    /// The connection without which it is for nothing.
    pub(super) connection: Option<ConnectionKey>,
}
