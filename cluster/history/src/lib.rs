//! Recoverable rooms: events that a client gets though it was away, from whichever nodes have them.
//!
//! What is promised and by which rules is in `docs/recovery.md`: read that first. [`slots`] has the rules, without clock,
//! randomness or I/O; the other modules carry them out, on a disk and with the nodes of a cluster.
//!
//! | module | what it is |
//! |---|---|
//! | [`slots`] | PURE: who owns a slot, what an append promises, how listeners and clients are fed |
//! | `sim` | many nodes and clients on one thread, in virtual time, from a seed |
//! | `config` | what a node must know |
//! | `store` | the trait by which the daemon stores what must be kept |
//! | `driver`, `actions` | the one task that owns the core: what happened, then what follows |
//! | `input` | messages to it |
//! | `order` | PURE: what was committed together, in the order in which it was submitted |
//! | `disk` | queue of writes to the store; what fails is tried again |
//! | `rooms` | which rooms are listened to here |
//! | `events` | queue of events for the daemon, bounded in bytes |
//! | `calls` | calls of the daemon |
//! | `recover` | recovery of a client |
//! | `peers` | who is there, and the ways to them |
//! | `links`, `gossip` | what nodes say to each other, on links and by gossip |
//! | `claims` | PURE: who says that it owns which slot |
//! | `identity` | PURE: which nodes run on a copy of another's data |
//! | `membership` | the driver's side of the roster: logging, new identities, hand-over |
//! | `figures` | what an operator can see |
//!
//! What it promises its neighbours:
//!
//! - **One node is the same code.** Without a cluster it owns all slots at once.
//! - **What is answered is stored.** A disk that fails is tried for ever; meanwhile emits of this
//!   node are turned away at once.
//! - **Nothing grows without bound.** Requests and messages have permits for their bytes, told
//!   entries are counted until they are delivered.

mod actions;
mod api;
mod claims;
mod config;
mod disk;
mod driver;
mod events;
mod gossip;
mod identity;
mod input;
mod links;
mod membership;
mod metrics;
mod order;
mod peers;
mod recover;
mod rooms;
#[cfg(test)]
mod sim;
pub mod slots;
mod store;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use tidings_cluster::Cluster;
use tokio::sync::{Semaphore, mpsc, watch};

pub use crate::slots::HandoverProgress;
use crate::slots::rows::PromiseTable;
use crate::slots::{Position, SlotNo};
pub use api::{AppendReceiver, HistoryPage, PendingSubscription, RecordCommit, TakenRecord};
pub use config::{HistoryConfig, SlotMapper, slot_by_name};
pub use disk::StorageFailure;
use disk::{DiskHealth, DiskQueue};
use driver::Driver;
pub use events::{DeliveryGuard, HistoryEvent};
use events::{DeliveryTracker, Notifier};
use input::DriverInput;
use links::InboundHandler;
use metrics::Metrics;
pub use metrics::{HistoryStats, OwnedSlotStatus, RosterMember, RosterStatus, SlotStatus};
use peers::Peers;
pub use recover::{RecoveredState, RecoveryOutcome};
pub use rooms::RoomSubscription;
use rooms::Subscriptions;
pub use store::{HistoryStore, HistoryStoreError};

/// Bytes of requests of this node that may be under way. Beyond them, whoever asks waits. Some
/// thousands of appends: more would not go faster, and the last would wait for too long.
const MAX_IN_FLIGHT_BYTES: usize = 8 << 20;

/// An event that is on the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendReceipt {
    /// The room's slot.
    pub slot: SlotNo,
    /// Where it is.
    pub position: Position,
    /// How many nodes hold it.
    pub replica_count: u8,
    /// Whether it is on the branch that goes on, or clients will be told.
    pub quorum_committed: bool,
}

/// Why something was not done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HistoryError {
    /// Nobody did it in time, or this node's disk fails. The outcome is unknown: an emit is to be
    /// repeated with its id.
    #[error("no owner did it in time")]
    Unavailable,
    /// The record has another home, or is unknown. Nothing was changed, unless both homes were
    /// found to have it: then it is gone.
    #[error("the record has another home, or is unknown")]
    RecordLost,
    /// What followed a position is not known; or a node was to forget itself. Nothing was changed.
    #[error("what followed the position is not known")]
    Invalid,
    /// It is longer than what nodes send each other. Nothing was changed.
    #[error("it is too long")]
    TooLarge,
    /// This node stops. The outcome is unknown.
    #[error("the node stops")]
    Closed,
}

/// What handles and the driver share.
#[derive(Debug)]
struct Shared {
    undelivered: Arc<DeliveryTracker>,
    health: Arc<DiskHealth>,
    metrics: Metrics,
    in_flight_bytes: Arc<Semaphore>,
    startup_flushed: watch::Sender<bool>,
    /// This node's id, which a reset changes.
    node_id: AtomicU64,
    /// Whether the node is a voter, or has no prospect of becoming one soon.
    joined: watch::Sender<bool>,
}

/// This node's recoverable rooms: a cheap handle.
#[derive(Clone)]
pub struct History {
    shared: Arc<Shared>,
    inputs: mpsc::UnboundedSender<DriverInput>,
    slot_of: SlotMapper,
}

impl History {
    /// Starts to keep recoverable rooms; alone, or with the nodes of a cluster. What is told must
    /// be taken, and by nobody who waits for an emit; it ends with the task behind this. Must be
    /// called within a tokio runtime.
    pub fn start(
        config: HistoryConfig,
        store: Arc<dyn HistoryStore>,
        cluster: Option<Cluster>,
    ) -> (Self, mpsc::Receiver<HistoryEvent>) {
        let shared = Arc::new(Shared {
            undelivered: Arc::default(),
            health: Arc::default(),
            metrics: Metrics::default(),
            in_flight_bytes: Arc::new(Semaphore::new(MAX_IN_FLIGHT_BYTES)),
            startup_flushed: watch::Sender::new(false),
            node_id: AtomicU64::new(config.node.0),
            joined: watch::Sender::new(false),
        });
        let (inputs, input_rx) = mpsc::unbounded_channel();
        let (notifier, events) = Notifier::new(shared.undelivered.clone());
        let disk = DiskQueue::new(
            store,
            shared.health.clone(),
            PromiseTable::from_stored(&config.stored_slots),
        );
        let rooms = Subscriptions::new(inputs.downgrade());
        let history = Self {
            shared: shared.clone(),
            inputs,
            slot_of: config.slot_of.clone(),
        };
        let cluster = cluster.map(|cluster| (cluster, history.inbound_handler()));
        let peers = Peers::new(&config, cluster);
        let driver = Driver::new(config, shared, peers, disk, notifier, rooms, input_rx);
        tokio::spawn(driver.run());
        (history, events)
    }
    /// What hands on what peers say. It does not keep the driver alive.
    fn inbound_handler(&self) -> InboundHandler {
        let inputs = self.inputs.downgrade();
        Arc::new(move |inbound| {
            if let Some(inputs) = inputs.upgrade() {
                let _ = inputs.send(DriverInput::PeerMessage(inbound));
            }
        })
    }
}
