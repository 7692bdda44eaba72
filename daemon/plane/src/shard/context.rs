//! What the shards of a node share with each other, and with the switchboard: settings, the handler,
//! limits, recovery, the peers, the way to the control plane. Made once at start, held by `Arc`.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU8, Ordering},
    },
    time::{Duration, Instant},
};

use tokio::sync::mpsc;

use super::{
    command::{Job, ShardHandle},
    state_machine::Timing,
};
use crate::{
    event::EmitRequest, handler::Handler, ids::IdGenerator, limits::Limits,
    linked_servers::LinkedServers, peers::Peers, recovery::service::RecoveryService,
    room_index::RoomIndex,
};

/// What shards need of the configuration.
#[derive(Clone, Debug)]
pub struct ShardSettings {
    /// The node's name.
    pub name: String,
    /// The timers of its connections.
    pub timing: Timing,
    /// Transports that clients who poll may change over to.
    pub upgrades: Vec<&'static str>,
    /// Bytes in one packet from a client.
    pub max_payload_bytes: usize,
    /// Bytes that may wait for one client.
    pub max_outbox_bytes: usize,
}

/// How far a node's life has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Phase {
    /// It is being built.
    Starting,
    /// It serves.
    Ready,
    /// It takes no new clients and moves its own; emits still go out.
    Draining,
    /// It takes no more emits.
    Closed,
}

/// The data plane of a node.
pub struct DataPlane {
    /// What shards need of the configuration.
    pub settings: ShardSettings,
    /// Decides over clients.
    pub handler: Arc<dyn Handler>,
    /// The way to each shard.
    pub shards: Arc<[ShardHandle]>,
    /// What all shards know of rooms.
    pub room_index: Arc<RoomIndex>,
    /// The application's own processes that are linked to the node.
    pub linked_servers: LinkedServers,
    /// What clients are held to.
    pub limits: Limits,
    /// Where recovery is asked for.
    pub recovery: RecoveryService,
    /// The other nodes.
    pub peers: Arc<Peers>,
    /// Work that shards leave to the control plane; bounded, further jobs wait on the shards.
    pub jobs: mpsc::Sender<Job>,
    /// Emits of handlers, in order; bounded, refused when full.
    pub emits: mpsc::Sender<EmitRequest>,
    /// Makes the names of connections and sockets.
    pub ids: IdGenerator,
    /// How its life goes.
    pub status: NodeStatus,
}

/// How a node's life goes.
#[derive(Debug)]
pub struct NodeStatus {
    started_at: Instant,
    phase: AtomicU8,
    /// Whether a part of it does not answer.
    stuck: AtomicBool,
}

impl Default for NodeStatus {
    fn default() -> Self {
        Self {
            started_at: Instant::now(),
            phase: AtomicU8::new(Phase::Starting as u8),
            stuck: AtomicBool::new(false),
        }
    }
}

impl DataPlane {
    /// The node's name.
    pub fn name(&self) -> &str {
        &self.settings.name
    }

    /// How long the node has been up.
    pub fn uptime(&self) -> Duration {
        self.status.started_at.elapsed()
    }

    /// How far the node's life has come.
    pub fn phase(&self) -> Phase {
        match self.status.phase.load(Ordering::Acquire) {
            0 => Phase::Starting,
            1 => Phase::Ready,
            2 => Phase::Draining,
            _ => Phase::Closed,
        }
    }

    /// The node's life goes on.
    pub fn advance_phase(&self, phase: Phase) {
        self.status.phase.fetch_max(phase as u8, Ordering::AcqRel);
    }

    /// Whether new clients are refused.
    pub fn is_draining(&self) -> bool {
        self.phase() >= Phase::Draining
    }

    /// Whether emits are refused.
    pub(crate) fn is_closed(&self) -> bool {
        self.phase() >= Phase::Closed
    }

    /// Whether a shard or the control plane has not answered in time.
    pub fn is_stuck(&self) -> bool {
        self.status.stuck.load(Ordering::Relaxed)
    }

    /// A part does not answer in time, or all do again.
    pub fn set_stuck(&self, stuck: bool) {
        self.status.stuck.store(stuck, Ordering::Relaxed);
    }

    /// Engine.IO connections on this node.
    pub fn connections(&self) -> usize {
        let count = |shard: &ShardHandle| shard.metrics.connections.load(Ordering::Relaxed);
        self.shards.iter().map(count).sum()
    }
}
