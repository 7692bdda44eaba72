//! `DataPlane`: the state that shards and the hub share. Created once at startup and held in an
//! `Arc`.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU8, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use tidings_common::{
    clock::now_ms,
    open_files::{FileUse, open_file_limit},
};
use tokio::sync::{Notify, mpsc};
use tokio_util::sync::CancellationToken;

use crate::{
    event::Emit,
    handler::{ApplicationHandler, BroadcastReply, EffectSender},
    ids::IdGenerator,
    limits::RateLimiter,
    linked_servers::LinkedServers,
    memory_budget::MemoryBudget,
    peers::Peers,
    recovery::{copies::MultiRoomEmits, service::RecoveryService},
    room_index::RoomIndex,
    shard::{
        command::ShardHandle,
        jobs::{Job, JobLimits},
    },
};

/// The part of the configuration that shards use.
#[derive(Clone, Debug)]
pub struct ShardSettings {
    /// Node name.
    pub node_name: String,
    /// Maximum size of a packet from a client, unless its linked server sets another. Also the size
    /// at which a poll response is split.
    pub max_payload_bytes: usize,
    /// Soft limit on the bytes queued for one client.
    pub max_outbox_bytes: usize,
    /// Hard limit on the bytes queued for one client.
    pub max_backlog_bytes: usize,
    /// Period over which many clients are made to reconnect.
    pub reconnect_spread: std::time::Duration,
}

/// The lifecycle phase of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum NodePhase {
    /// The node is starting up.
    Starting,
    /// The node is serving clients.
    Ready,
    /// The node rejects new clients and closes existing ones, but still delivers emits.
    Draining,
    /// The node also rejects emits and other calls.
    Closed,
}

/// An emit that a handler has queued for the control plane.
pub struct HandlerEmit {
    /// The emit to publish.
    pub emit: Emit,
    /// The reply that a socket awaits, and the way to that socket.
    pub reply: Option<(BroadcastReply, EffectSender)>,
}

/// State shared by all shards of a node.
pub struct DataPlane {
    /// The part of the configuration that shards use.
    pub settings: ShardSettings,
    /// Application logic for clients.
    pub client_handler: Arc<dyn ApplicationHandler>,
    /// Handles to all shards.
    pub shards: Arc<[ShardHandle]>,
    /// Node-wide room state.
    pub room_index: Arc<RoomIndex>,
    /// The servers linked to this node.
    pub linked_servers: LinkedServers,
    /// Rate and subscription limits.
    pub limits: RateLimiter,
    /// Decides when load is shed.
    pub memory_budget: Arc<MemoryBudget>,
    /// The recovery API.
    pub recovery_service: RecoveryService,
    /// The recent emits to several recoverable rooms.
    pub multi_room_emits: MultiRoomEmits,
    /// The other nodes.
    pub peers: Arc<Peers>,
    /// Bounded queue of jobs for the control plane. Overflow waits in each shard's backlog.
    pub control_plane_job_tx: mpsc::Sender<Job>,
    /// Limits the jobs that read the history.
    pub job_limits: JobLimits,
    /// Notified whenever the control plane finishes a job, which shows that it is not stuck.
    pub job_finished: Arc<Notify>,
    /// Bounded queue of emits from handlers, in order. Overflow is dropped.
    pub handler_emit_tx: mpsc::Sender<HandlerEmit>,
    /// Generates connection and socket ids.
    pub id_generator: IdGenerator,
    /// Lifecycle phase and health.
    pub status: NodeStatus,
}

/// A node's lifecycle phase and health.
#[derive(Debug)]
pub struct NodeStatus {
    started_at: Instant,
    phase: AtomicU8,
    /// Cancelled when the node leaves `NodePhase::Starting`.
    startup_ended: CancellationToken,
    /// Whether a shard or the control plane is unresponsive.
    is_unresponsive: AtomicBool,
    /// The limit on connections at the last handshake, or 0 for none.
    connection_limit: AtomicUsize,
}

impl Default for NodeStatus {
    fn default() -> Self {
        Self {
            started_at: Instant::now(),
            phase: AtomicU8::new(NodePhase::Starting as u8),
            startup_ended: CancellationToken::new(),
            is_unresponsive: AtomicBool::new(false),
            connection_limit: AtomicUsize::new(0),
        }
    }
}

impl DataPlane {
    /// Returns whether a peer went down so recently that either node may still miss stored commands.
    pub(crate) fn has_recently_lost_peer(&self) -> bool {
        let lost_at_ms = self.peers.last_peer_down_at_ms.load(Ordering::Relaxed);
        lost_at_ms > 0 && now_ms() < lost_at_ms + self.recovery_service.command_retention_ms()
    }

    /// Returns the node's name.
    pub fn node_name(&self) -> &str {
        &self.settings.node_name
    }

    /// Returns the time since the node started.
    pub fn uptime(&self) -> Duration {
        self.status.started_at.elapsed()
    }

    /// Returns the current lifecycle phase.
    pub fn phase(&self) -> NodePhase {
        match self.status.phase.load(Ordering::Acquire) {
            0 => NodePhase::Starting,
            1 => NodePhase::Ready,
            2 => NodePhase::Draining,
            _ => NodePhase::Closed,
        }
    }

    /// Advances to `phase`. Never moves back to an earlier one.
    pub fn advance_phase(&self, phase: NodePhase) {
        self.status.phase.fetch_max(phase as u8, Ordering::AcqRel);
        if phase > NodePhase::Starting {
            self.status.startup_ended.cancel();
        }
    }

    /// Waits until the node is ready, or has begun to stop.
    pub(crate) async fn wait_for_startup(&self) {
        self.status.startup_ended.cancelled().await;
    }

    /// Returns whether new clients are rejected.
    pub fn is_draining(&self) -> bool {
        self.phase() >= NodePhase::Draining
    }

    /// Returns whether emits and other calls are rejected.
    pub(crate) fn is_closed(&self) -> bool {
        self.phase() >= NodePhase::Closed
    }

    /// Returns whether a shard or the control plane is unresponsive.
    pub fn is_unresponsive(&self) -> bool {
        self.status.is_unresponsive.load(Ordering::Relaxed)
    }

    /// Sets or clears the flag that `is_unresponsive` returns.
    pub fn set_unresponsive(&self, stuck: bool) {
        self.status.is_unresponsive.store(stuck, Ordering::Relaxed);
    }

    /// Returns the number of Engine.IO connections on this node.
    pub fn connection_count(&self) -> usize {
        let count = |shard: &ShardHandle| shard.metrics.connection_count.load(Ordering::Relaxed);
        self.shards.iter().map(count).sum()
    }

    /// Returns whether one more connection fits within `limit`, where 0 is none. Refused
    /// connections do not count, because they are closed once the node is crowded.
    pub fn has_room_for_connection(&self, limit: usize) -> bool {
        if self.status.connection_limit.load(Ordering::Relaxed) != limit {
            self.status.connection_limit.store(limit, Ordering::Relaxed);
        }
        let refused =
            |it: &ShardHandle| it.metrics.refused_connection_count.load(Ordering::Relaxed);
        let count = self.connection_count();
        limit == 0
            || count < limit
            || count < limit + self.shards.iter().map(refused).sum::<usize>()
    }

    /// Like `has_room_for_connection`, with the limit of the last handshake.
    pub(crate) fn has_room_at_last_limit(&self) -> bool {
        self.has_room_for_connection(self.status.connection_limit.load(Ordering::Relaxed))
    }

    /// Returns whether clients take over three quarters of the connections, files or memory that
    /// they may have.
    pub(crate) fn is_crowded(&self) -> bool {
        let limit = self.status.connection_limit.load(Ordering::Relaxed);
        let streams: usize = self.shards.iter().map(ShardHandle::open_stream_count).sum();
        let files = open_file_limit().saturating_sub(FileUse::Client.headroom());
        limit > 0 && self.connection_count() > limit / 4 * 3
            || streams as u64 > files / 4 * 3
            || self.memory_budget.is_crowded()
    }
}
