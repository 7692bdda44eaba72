//! The hub routes emits to the shards that have members, and fans queries out to all shards.

mod ack_ids;
pub(crate) mod actions;
pub(crate) mod audience;
pub mod availability;
pub mod backpressure;
pub(crate) mod conflated;
mod dedup;
mod delivery_watermark;
pub(crate) mod disputed_rooms;
pub mod feed;
mod latest_leaves;
pub mod linked_servers;
mod local_node;
mod members;
pub(crate) mod missed_actions;
mod namespace_events;
pub mod order;
mod plan;
pub mod publish;
pub mod query;
pub mod sender_queues;
mod shed;
pub(crate) mod subscribers;
pub mod tail;

use std::{
    hash::RandomState,
    sync::{Arc, atomic::AtomicU64},
};

pub use crate::event::IDEMPOTENCY_WINDOW;
use ack_ids::AckIdGenerator;
use backpressure::EmitDelay;
use tidings_common::histogram::Histogram;

use crate::{
    cursor::slot::{LogOffset, SlotNo},
    event::{ClientAck, DeliveryMode, Emit, EncodedEmit, InvalidRoomName, NamespaceId, RoomName},
    peers::QueueFull,
    room_index::{RoomIndex, UNKNOWN_NAMESPACE_ID},
    shard::{command::ShardHandle, context::DataPlane},
};
pub use local_node::LocalNode;

/// The result of an accepted emit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EmitReceipt {
    /// The caller's idempotency key, or a generated one.
    pub id: String,
    /// Commit details, if the emit went to recoverable rooms.
    pub commit_info: Option<CommitInfo>,
}

/// Details of an emit's commit to the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommitInfo {
    /// The entry's offset, if the only target was one recoverable room.
    pub offset: Option<LogOffset>,
    /// Number of nodes that store the entry; the minimum over all rooms.
    pub replica_count: u8,
    /// Whether the entry is in an epoch that a quorum has stored. If not, it may be lost, and
    /// recovering clients are then notified.
    pub quorum_committed: bool,
}

/// The reason why an emit was rejected. Nothing was delivered unless the variant says so.
#[derive(Clone, Debug, thiserror::Error)]
pub enum EmitError {
    /// The namespace does not exist.
    #[error("there is no namespace {0:?}")]
    UnknownNamespace(String),
    /// A room name is invalid.
    #[error(transparent)]
    InvalidRoomName(#[from] InvalidRoomName),
    /// The event name is reserved, empty or too long.
    #[error("the event name {0:?} is reserved or not 1 to {MAX_EVENT_NAME_BYTES} bytes long")]
    InvalidEventName(String),
    /// The event is too large for the log.
    #[error("{0}")]
    EventTooLarge(String),
    /// The emit's id belongs to another event. Rooms that did not know the id may have received this one.
    #[error("another emit has used this `id` in the last 120 s; give each event its own")]
    IdConflict,
    /// The commit to the log failed. Other rooms of the same emit may have received the event.
    #[error("failed to commit the event to the history: {0}")]
    CommitFailed(String),
    /// The queue to a reachable peer, or that of large actions, had no room in time.
    #[error("the cluster is overloaded")]
    Overloaded,
    /// The node is shutting down.
    #[error("this node is shutting down")]
    NodeDraining,
    /// The node has not yet learned its peers' interest in rooms.
    #[error("this node is joining its cluster")]
    NodeJoiningCluster,
}

impl From<QueueFull> for EmitError {
    fn from(QueueFull: QueueFull) -> Self {
        Self::Overloaded
    }
}

/// Maximum length of an event name.
pub const MAX_EVENT_NAME_BYTES: usize = 1024;

/// The acknowledgements collected for an emit.
#[derive(Debug, Default)]
pub struct AckResponses {
    /// Acknowledgements in order of arrival.
    pub responses: Vec<ClientAck>,
    /// Sockets that received the emit but did not acknowledge it in time.
    pub unacked_socket_ids: Vec<Arc<str>>,
}

/// Routes emits and queries to the shards of a node.
pub struct Hub {
    shards: Arc<[ShardHandle]>,
    room_index: Arc<RoomIndex>,
    /// Deduplicates retries of partly delivered emits.
    emit_deduplicator: dedup::EmitDeduplicator,
    /// Counts the commands that stopped waiting for earlier ones.
    pub order_timeouts: order::OrderTimeouts,
    /// The state of the senders' queues.
    pub sender_queues: sender_queues::SenderQueues,
    delivery_watermarks: delivery_watermark::DeliveryWatermarks,
    /// Time from accepting an emit to its commit in all recoverable rooms.
    pub commit_latency: Arc<Histogram>,
    ack_id_generator: AckIdGenerator,
    /// Number of emits accepted by this node, excluding those forwarded by peers.
    pub accepted_emit_count: AtomicU64,
    /// The time of the newest removal that this node has learned of without forwarding it.
    pub(crate) newest_foreign_removal_ms: AtomicU64,
    pub(crate) latest_leaves: parking_lot::Mutex<latest_leaves::LatestLeaves>,
    conflation_key_hasher: RandomState,
}

impl Hub {
    /// Creates a hub for shards that share `room_index`.
    pub fn new(shards: Arc<[ShardHandle]>, room_index: Arc<RoomIndex>) -> Self {
        Self {
            shards,
            room_index,
            emit_deduplicator: dedup::EmitDeduplicator::default(),
            newest_foreign_removal_ms: AtomicU64::new(0),
            latest_leaves: parking_lot::Mutex::default(),
            order_timeouts: order::OrderTimeouts::default(),
            sender_queues: sender_queues::SenderQueues::default(),
            delivery_watermarks: delivery_watermark::DeliveryWatermarks::default(),
            commit_latency: Arc::default(),
            ack_id_generator: AckIdGenerator::new(),
            accepted_emit_count: AtomicU64::new(0),
            conflation_key_hasher: RandomState::new(),
        }
    }

    /// Emits an event and waits for its commit. Applies backpressure while shards are overloaded. A
    /// socket in several of the rooms gets the event once.
    pub async fn emit(
        &self,
        plane: &DataPlane,
        request: impl Into<Emit>,
    ) -> Result<EmitReceipt, EmitError> {
        self.publish(plane, request).await?.wait_for_commit().await
    }

    /// Disconnects the members of a recoverable room whose feed may have a gap, so that they
    /// reconnect and recover.
    pub(crate) async fn disconnect_room_members(&self, namespace: &str, room: &str) {
        let Some(number) = self.room_index.namespaces.id_of(namespace) else {
            return;
        };
        let room: Arc<str> = room.into();
        self.query_shards(move |state| state.disconnect_room_members(number, &room))
            .await;
    }

    /// Rewrites the recovery records in a slot after its owner has changed.
    pub(crate) async fn rewrite_recovery_records(&self, slot: SlotNo) {
        self.query_shards(move |state| state.rewrite_records_stored_in_slot(slot))
            .await;
    }

    /// Rewrites the recovery records with positions in `slot`, before those positions become too
    /// old to verify.
    pub(crate) async fn renew_recovery_records(&self, slot: SlotNo) {
        self.query_shards(move |state| state.rewrite_records_with_rooms_in_slot(slot))
            .await;
    }

    /// Wakes every shard to recheck what it is waiting for.
    pub(crate) fn wake_shards(&self) {
        for shard in self.shards.iter() {
            shard.loop_waker.notify_one();
        }
    }

    /// Checks an emit, and returns the current id of its namespace.
    pub(crate) fn validate_emit(
        &self,
        plane: &DataPlane,
        emit: &Emit,
    ) -> Result<NamespaceId, EmitError> {
        self.check_emit(plane, emit)
            .inspect_err(|error| tail::report_refused(&emit.request, error))
    }

    fn check_emit(&self, plane: &DataPlane, emit: &Emit) -> Result<NamespaceId, EmitError> {
        let Emit {
            request, options, ..
        } = emit;
        match availability::check(plane) {
            // Such an emit needs no peer.
            Err(EmitError::NodeJoiningCluster) if request.local_only => {}
            result => result?,
        }
        let unknown = || EmitError::UnknownNamespace(request.namespace.clone());
        let name = &request.namespace;
        let rules = plane.client_handler.namespace_rules(name);
        // A server that holds its own clients may use namespaces that the node does not serve.
        if rules.is_none()
            && options.server_id.is_none()
            && !linked_servers::may_use_namespace(plane, name)
        {
            return Err(unknown());
        }
        let known = &self.room_index.namespaces;
        let namespace = match rules.is_some_and(|rules| rules.is_configured_by_name) {
            _ if linked_servers::skips_own_clients(plane, options.is_from_adapter) => {
                UNKNOWN_NAMESPACE_ID
            }
            true => known.get_or_create_id(name).ok_or_else(unknown)?,
            false => known.id_of(name).unwrap_or(UNKNOWN_NAMESPACE_ID),
        };
        for room in request.rooms.iter().chain(&request.excluded_rooms) {
            RoomName::validate(room)?;
        }
        let name = &request.event.name;
        let reserved = tidings_protocol::socket::RESERVED_EVENT_NAMES.contains(&name.as_str());
        if reserved || name.is_empty() || name.len() > MAX_EVENT_NAME_BYTES {
            return Err(EmitError::InvalidEventName(name.chars().take(64).collect()));
        }
        Ok(namespace)
    }

    /// Returns the bitmask of shards with members in any of `rooms`.
    pub(crate) fn shard_mask_for_rooms(&self, namespace: NamespaceId, rooms: &[Arc<str>]) -> u64 {
        // Include shards with pending joins: a linked server may join a socket to a room and emit
        // to it right away.
        let joining = self.shards.iter().enumerate();
        let joining = joining.fold(0, |mask, (index, shard)| {
            mask | u64::from(shard.metrics.has_pending_room_joins()) << index
        });
        rooms.iter().fold(joining, |mask, room| {
            mask | self.room_index.shards_by_room.shard_mask(namespace, room)
                | self.room_index.shards_by_socket_id.shard_mask(room)
        })
    }

    /// Sends an emit to the shards in `mask`, waiting for mailbox space, and returns how many got
    /// it.
    async fn send_to_shards(
        &self,
        mask: u64,
        emit: Arc<EncodedEmit>,
        delay: &mut EmitDelay,
    ) -> usize {
        let mut shard_count = 0;
        for (index, shard) in self.shards.iter().enumerate() {
            if mask & (1 << index) == 0 {
                continue;
            }
            // All recoverable rooms share one feed, which must not stall on one room's clients.
            if !matches!(emit.delivery_mode, DeliveryMode::Recoverable { .. }) {
                delay.wait_for_lagging_rooms(&shard.metrics, &emit).await;
            }
            shard_count += usize::from(shard.send_emit(emit.clone()).await);
        }
        shard_count
    }
}
