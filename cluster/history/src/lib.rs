//! Recoverable rooms: a replicated event log from which a reconnecting client gets what it missed.
//!
//! Read `docs/recovery.md` first; it defines the terms, guarantees and rules. [`slots`] implements
//! the rules without clock, randomness or I/O. The other modules connect it to the disk, the cluster
//! and the daemon.
//!
//! | module | purpose |
//! |---|---|
//! | [`slots`] | PURE: slot ownership, failover, replication, feeds and recovery |
//! | `sim` | deterministic simulation of many nodes and clients in virtual time |
//! | `config` | configuration of a node |
//! | `store` | the storage trait that the daemon implements |
//! | `driver`, `actions` | the task that owns the core: passes it inputs, executes its actions |
//! | `input` | messages to the driver |
//! | `admission` | backpressure before a request is queued |
//! | `rounds` | PURE: group commit of this node's appends |
//! | `order` | PURE: sorts entries that were committed together into submission order |
//! | `disk` | write queue with retries and backoff |
//! | `availability`, `withdrawal` | withdraws a node with a bad disk or network from its slots |
//! | `packet_loss` | PURE: decides whether this node's network is the bad one |
//! | `rooms` | this node's room subscriptions |
//! | `events` | event queue for the daemon, with backpressure |
//! | `api` | the API that the daemon calls |
//! | `reader`, `read_limit` | limit the memory of concurrent reads |
//! | `range` | reads a range of one room's events |
//! | `recover` | recovery of a client |
//! | `peers` | exchanges gossip with the other nodes, and sends to them |
//! | `peer_table` | PURE: the live peers, from which the core's view of the cluster is derived |
//! | `outbox` | PURE: one batch of messages per peer and turn |
//! | `links`, `gossip` | encoding for links and for gossip |
//! | `claims` | PURE: the other nodes' ownership claims |
//! | `ownership_monitor` | PURE: finds slots that stay without an owner, or with several |
//! | `identity` | PURE: detection of cloned disks |
//! | `membership` | the driver's side of the roster: logging, new identities, handover |
//! | `metrics`, `eviction_log`, `retry_log` | status and metrics; warnings of evictions and lost emits |
//!
//! Guarantees:
//!
//! - **A single node runs the same code.** Without a cluster it owns all slots immediately.
//! - **Acknowledged writes are stored.** A failing disk is retried forever; meanwhile this node's
//!   emits go to healthy peers, or else are rejected immediately.
//! - **All queues are bounded.** Requests and messages hold permits for their size, and entries are
//!   counted until the daemon has delivered them.

mod actions;
mod admission;
mod api;
mod availability;
mod claims;
mod config;
mod disk;
mod driver;
mod events;
mod eviction_log;
mod gossip;
mod identity;
mod input;
mod links;
mod membership;
mod metrics;
mod order;
mod outbox;
mod ownership_monitor;
mod packet_loss;
mod peer_table;
mod peers;
mod range;
mod read_limit;
mod reader;
mod recover;
mod retry_log;
mod rooms;
mod rounds;
#[cfg(test)]
mod sim;
pub mod slots;
mod store;
#[cfg(test)]
mod tests;
mod withdrawal;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use tidings_cluster::Cluster;
use tokio::sync::{mpsc, watch};

use crate::slots::rows::EpochPromiseTable;
pub use crate::slots::{HandoverProgress, StartMode};
use crate::slots::{Position, SlotNo};
pub use admission::AppendBatch;
pub use api::{
    AppendResultReceiver, HistoryPage, PendingSubscription, RecordWriteReceipt,
    RecoveryRecordTakeover,
};
pub use config::{HistoryConfig, RoomToSlotFn, default_room_to_slot_fn};
pub use disk::StorageFailure;
use disk::{DiskHealth, DiskWriteQueue};
use driver::Driver;
pub use events::{DeliveryGuard, HistoryEvent};
use events::{DeliveryTracker, EventSender};
use input::DriverInput;
use links::InboundHandler;
use metrics::SharedStats;
pub use metrics::{HistoryStats, OwnedSlotStatus, RosterMember, RosterStatus, SlotStatus};
pub use ownership_monitor::UnsettledSlots;
use peers::Peers;
pub use range::RoomEvents;
pub use reader::LogReader;
pub use recover::{RecoveredState, RecoveryOutcome, ShareEntryFn};
use rooms::Subscriptions;
pub use rooms::{FeedGuard, RoomSubscription};
pub use store::{HistoryStore, HistoryStoreError};

/// Receipt for an event that is committed to the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendReceipt {
    /// Slot of the event's room.
    pub slot: SlotNo,
    /// Position of the event in the slot's log.
    pub position: Position,
    /// Number of nodes that store the event.
    pub replica_count: u8,
    /// Whether the epoch is quorum-committed, so that the event is on the surviving branch. If not,
    /// and the event is lost, the room's clients are notified.
    pub quorum_committed: bool,
}

/// Error returned by `History` operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HistoryError {
    /// No slot owner responded in time, or this node's disk is failing. The outcome is unknown, so
    /// retry an emit with the same id.
    #[error("no slot owner responded in time")]
    SlotUnavailable,
    /// Too many emits are waiting for the links between the nodes. Nothing was changed.
    #[error("the cluster is overloaded")]
    Overloaded,
    /// The emit is not committed yet. The node keeps trying, and reports a gap if it gives up.
    #[error("timed out committing the event; the node retries")]
    RetryPending,
    /// The record is unknown or belongs to another connection. Nothing was changed, unless two
    /// connections turned out to own the record, in which case it was deleted.
    #[error("the recovery record is unknown or belongs to another connection")]
    RecoveryRecordLost,
    /// The record's rooms and data exceed the size limit. Nothing was changed.
    #[error("the recovery record exceeds {} MiB", slots::MAX_EVENT_BYTES >> 20)]
    RecoveryRecordTooLarge,
    /// The history after a position is unavailable, or a node was asked to forget itself. Nothing
    /// was changed.
    #[error("the history after this position is unavailable")]
    InvalidRequest,
    /// The event or its room's name exceeds the size limit. Nothing was changed.
    #[error("the event or its room name is too large")]
    EventTooLarge,
    /// The room has another event with this id. Nothing was changed.
    #[error("the room has another event with this id")]
    IdConflict,
    /// This node is shutting down. The outcome is unknown.
    #[error("the node is shutting down")]
    ShuttingDown,
}

/// State shared by the `History` handles and the driver.
#[derive(Debug)]
struct SharedHistoryState {
    delivery_tracker: Arc<DeliveryTracker>,
    disk_health: Arc<DiskHealth>,
    metrics: SharedStats,
    admission: admission::Admission,
    read_limit: read_limit::ReadLimit,
    range_reads: range::RangeReads,
    /// Current memory limit of the history.
    memory_limit_bytes: AtomicU64,
    /// Unlimited until it is set, so that no loaded record is evicted before that.
    record_allowance_bytes: AtomicU64,
    startup_flushed_tx: watch::Sender<bool>,
    absence_settled_tx: watch::Sender<bool>,
    /// This node's id, which changes on an identity reset.
    node_id: AtomicU64,
    /// Publishes whether this node has become a voter, or has no prospect of becoming one soon.
    became_voter_tx: watch::Sender<bool>,
    /// Whether the daemon reports that its disk hangs or is nearly full.
    is_store_degraded: AtomicBool,
    /// Whether this node has left its slots to healthy peers because of its disk or network.
    is_withdrawn: AtomicBool,
    /// Whether packet loss is a reason for that.
    has_packet_loss: AtomicBool,
    has_quorum: AtomicBool,
}

impl SharedHistoryState {
    /// Returns whether the disk is failing and no peer can store events instead.
    fn rejects_writes(&self) -> bool {
        self.disk_health.oldest_failure().is_some() && !self.is_withdrawn.load(Relaxed)
    }
}

/// Handle to this node's recoverable rooms. Cheap to clone.
#[derive(Clone)]
pub struct History {
    shared_state: Arc<SharedHistoryState>,
    driver_tx: mpsc::UnboundedSender<DriverInput>,
    slot_of_room: RoomToSlotFn,
}

impl History {
    /// Spawns the driver, standalone or as part of `cluster`, and returns a handle and the event
    /// queue.
    ///
    /// The queue must be consumed, by a task that never waits for an emit. It closes when the
    /// driver stops. Must be called within a tokio runtime.
    pub fn start(
        config: HistoryConfig,
        store: Arc<dyn HistoryStore>,
        cluster: Option<Cluster>,
    ) -> (Self, mpsc::Receiver<HistoryEvent>) {
        let shared = Arc::new(SharedHistoryState {
            delivery_tracker: Arc::default(),
            disk_health: Arc::default(),
            metrics: SharedStats::default(),
            admission: admission::Admission::new(cluster.is_some()),
            read_limit: read_limit::ReadLimit::new(),
            range_reads: range::RangeReads::default(),
            memory_limit_bytes: AtomicU64::new(config.log_limits.max_memory_bytes),
            record_allowance_bytes: AtomicU64::new(u64::MAX),
            startup_flushed_tx: watch::Sender::new(false),
            absence_settled_tx: watch::Sender::new(!config.was_absent),
            node_id: AtomicU64::new(config.node_id.0),
            became_voter_tx: watch::Sender::new(false),
            is_store_degraded: AtomicBool::new(false),
            is_withdrawn: AtomicBool::new(false),
            has_packet_loss: AtomicBool::new(false),
            has_quorum: AtomicBool::new(false),
        });
        let (driver_tx, input_rx) = mpsc::unbounded_channel();
        let (notifier, events) = EventSender::new(shared.delivery_tracker.clone());
        let disk = DiskWriteQueue::new(
            store,
            shared.disk_health.clone(),
            EpochPromiseTable::from_stored_slots(&config.stored_slots),
        );
        let rooms = Subscriptions::new(driver_tx.downgrade());
        let history = Self {
            shared_state: shared.clone(),
            driver_tx,
            slot_of_room: config.room_to_slot.clone(),
        };
        let cluster = cluster.map(|cluster| (cluster, history.peer_message_handler()));
        let peers = Peers::new(&config, cluster);
        let driver = Driver::new(config, shared, peers, disk, notifier, rooms, input_rx);
        // It returns only once it is closed, or has no handle left.
        tokio::spawn(tidings_util::vital::supervise(
            "history",
            || true,
            driver.run(),
        ));
        (history, events)
    }
    /// Returns a callback that forwards peer messages to the driver without keeping it alive.
    fn peer_message_handler(&self) -> InboundHandler {
        let inputs = self.driver_tx.downgrade();
        Arc::new(move |inbound| {
            if let Some(inputs) = inputs.upgrade() {
                let _ = inputs.send(DriverInput::PeerMessages(inbound));
            }
        })
    }
}
