//! The hub routes emits to the shards that have members, and fans queries out to all shards.

mod ack_ids;
mod dedup;
mod delivery_watermark;
pub mod feed;
mod idle_gap;
pub mod linked_servers;
mod local_node;
pub mod order;
pub mod publish;
pub mod query;

use std::{
    hash::{BuildHasher, RandomState},
    sync::{Arc, atomic::AtomicU64},
    time::{Duration, Instant},
};

pub use crate::event::IDEMPOTENCY_WINDOW;
use crate::{
    cursor::slot::{Offset, SlotNo},
    event::{
        ClientAck, Delivery, Emit, EmitRequest, EncodedEvent, Event, InvalidRoomName, NamespaceId,
        RoomClass, RoomName, room_names,
    },
    histogram::Histogram,
    room_index::{NO_NAMESPACE, RoomIndex},
    shard::{
        command::{Command, ShardHandle},
        context::DataPlane,
        metrics::ShardMetrics,
    },
};
use ack_ids::AckIds;
pub use local_node::LocalNode;

/// The result of an accepted emit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EmitReceipt {
    /// The caller's idempotency key, or a generated one.
    pub id: String,
    /// Commit details, if the emit went to recoverable rooms.
    pub history: Option<CommitInfo>,
}

/// Details of an emit's commit to the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommitInfo {
    /// The entry's offset, if the only target was one recoverable room.
    pub offset: Option<Offset>,
    /// Number of nodes that store the entry; the minimum over all rooms.
    pub copies: u8,
    /// Whether the entry is in an epoch that a quorum has stored. If not, it may be lost, and
    /// recovering clients are then notified.
    pub quorum_committed: bool,
}

/// The reason why an emit was rejected. Nothing was delivered unless the variant says so.
#[derive(Clone, Debug, thiserror::Error)]
pub enum EmitError {
    /// The namespace does not exist.
    #[error("there is no namespace {0:?}")]
    Namespace(String),
    /// A room name is invalid.
    #[error(transparent)]
    Room(#[from] InvalidRoomName),
    /// The event name is reserved, empty or too long.
    #[error("the event name {0:?} is reserved or not 1 to {MAX_EVENT_NAME_BYTES} bytes long")]
    EventName(String),
    /// The event is too large for the log.
    #[error("{0}")]
    TooLong(String),
    /// The commit to the log failed. Other rooms of the same emit may have received the event.
    #[error("failed to commit the event to the history: {0}")]
    History(String),
    /// The node is shutting down.
    #[error("this node is shutting down")]
    Draining,
    /// The node has not yet learned its peers' interest in rooms.
    #[error("this node is joining its cluster")]
    Joining,
}

/// Maximum length of an event name.
pub const MAX_EVENT_NAME_BYTES: usize = 1024;

/// The acknowledgements collected for an emit.
#[derive(Debug, Default)]
pub struct AckResponses {
    /// Acknowledgements in order of arrival.
    pub responses: Vec<ClientAck>,
    /// Sockets that received the emit but did not acknowledge it in time.
    pub missing: Vec<Arc<str>>,
}

/// Routes emits and queries to the shards of a node.
pub struct Hub {
    shards: Arc<[ShardHandle]>,
    room_index: Arc<RoomIndex>,
    /// Deduplicates retries of partly delivered emits.
    dedup: dedup::EmitDedup,
    /// Appends that are still in flight after a wait for them timed out.
    overdue_appends: order::OverdueAppends,
    watermarks: delivery_watermark::DeliveryWatermarks,
    idle_gap: idle_gap::IdleGap,
    /// Time from accepting an emit to its commit in all recoverable rooms.
    pub commit_latency: Arc<Histogram>,
    ack_ids: AckIds,
    /// Number of emits accepted by this node, excluding those forwarded by peers.
    pub emits: AtomicU64,
    conflation_hasher: RandomState,
}

impl Hub {
    /// Creates a hub for shards that share `room_index`.
    pub fn new(shards: Arc<[ShardHandle]>, room_index: Arc<RoomIndex>) -> Self {
        Self {
            shards,
            room_index,
            dedup: dedup::EmitDedup::default(),
            overdue_appends: order::OverdueAppends::default(),
            watermarks: delivery_watermark::DeliveryWatermarks::default(),
            idle_gap: idle_gap::IdleGap::new(Instant::now()),
            commit_latency: Arc::default(),
            ack_ids: AckIds::new(),
            emits: AtomicU64::new(0),
            conflation_hasher: RandomState::new(),
        }
    }

    /// Emits an event and waits for its commit. Applies backpressure while shards are overloaded. A
    /// socket in several of the rooms gets the event once.
    pub async fn emit(
        &self,
        plane: &DataPlane,
        request: EmitRequest,
    ) -> Result<EmitReceipt, EmitError> {
        self.publish(plane, request).await?.committed().await
    }

    /// Disconnects the members of a recoverable room whose feed may have a gap, so that they
    /// reconnect and recover.
    pub(crate) async fn reset_room(&self, namespace: &str, room: &str) {
        let Some(number) = self.room_index.namespaces.find(namespace) else {
            return;
        };
        let room: Arc<str> = room.into();
        self.query_shards(move |state| state.reset_room(number, &room))
            .await;
    }

    /// Rewrites the recovery records in a slot after its owner has changed.
    pub(crate) async fn rewrite_records(&self, slot: SlotNo) {
        self.query_shards(move |state| state.rewrite_records(slot))
            .await;
    }

    /// Rewrites the recovery records with positions in `slot`, before those positions become too
    /// old to verify.
    pub(crate) async fn renew_records(&self, slot: SlotNo) {
        self.query_shards(move |state| state.renew_records(slot))
            .await;
    }

    /// Wakes every shard to recheck what it is waiting for.
    pub(crate) fn wake_shards(&self) {
        for shard in self.shards.iter() {
            shard.wake.notify_one();
        }
    }

    /// Delivers a committed entry of a recoverable room to the `shards` in the bitmask.
    pub(crate) async fn deliver_entry(
        &self,
        shards: u64,
        target: RoomTarget,
        body: EncodedEvent,
        delivery: Delivery,
    ) {
        self.send_to(shards, Arc::new(target.into_emit(body, delivery)))
            .await;
    }

    async fn emit_conflated(&self, request: &EmitRequest, target: RoomTarget, interval: Duration) {
        let (namespace, room) = (target.namespace, target.room.clone());
        let make =
            self.conflated_emit_builder(target, &request.namespace, &request.event, interval);
        let emit = self.room_index.latest_values.put(namespace, &room, make);
        let mask = self.shard_mask(namespace, &emit.rooms);
        self.send_to(mask, emit).await;
    }

    /// Delivers a peer's latest value of a conflated room, unless this node has a newer one.
    pub(crate) async fn apply_peer_value(
        &self,
        plane: &DataPlane,
        namespace: &str,
        room: Arc<str>,
        event: &Event,
        at: Instant,
    ) {
        let RoomClass::Conflated(interval) = plane.handler.class(namespace, &room) else {
            return;
        };
        let Some(number) = self.room_index.namespaces.find(namespace) else {
            return;
        };
        let target = RoomTarget {
            namespace: number,
            room: room.clone(),
            except: Vec::new(),
        };
        let make = self.conflated_emit_builder(target, namespace, event, interval);
        if let Some(emit) = self
            .room_index
            .latest_values
            .put_if_newer(number, &room, event, at, make)
        {
            let mask = self.shard_mask(number, &emit.rooms);
            self.send_to(mask, emit).await;
        }
    }

    /// Returns a closure that builds a conflated emit from its stamp.
    fn conflated_emit_builder(
        &self,
        target: RoomTarget,
        namespace: &str,
        event: &Event,
        interval: Duration,
    ) -> impl FnOnce(u64) -> Emit + use<> {
        let body = EncodedEvent::new(namespace, event, None);
        // Conflation key for outboxes.
        let key = self
            .conflation_hasher
            .hash_one((target.namespace, &*target.room, &event.name));
        move |stamp| {
            let delivery = Delivery::Conflated {
                stamp,
                interval,
                key,
            };
            target.into_emit(body, delivery)
        }
    }

    fn classify_rooms(&self, plane: &DataPlane, request: &EmitRequest) -> RoomsByClass {
        // Volatile, node-local and forwarded emits bypass the log.
        let skips_history = request.volatile || request.local;
        let mut rooms = RoomsByClass::default();
        for room in room_names(&request.rooms) {
            match plane.handler.class(&request.namespace, &room) {
                RoomClass::Recoverable if !skips_history => rooms.recoverable.push(room),
                RoomClass::Live | RoomClass::Recoverable => rooms.live.push(room),
                RoomClass::Conflated(interval) => rooms.conflated.push((room, interval)),
            }
        }
        rooms
    }

    fn validate(&self, plane: &DataPlane, request: &EmitRequest) -> Result<NamespaceId, EmitError> {
        if plane.is_closed() {
            return Err(EmitError::Draining);
        }
        if !request.local && plane.peers.is_joining() {
            return Err(EmitError::Joining);
        }
        let unknown = || EmitError::Namespace(request.namespace.clone());
        let name = &request.namespace;
        let rules = plane.handler.namespace(name).ok_or_else(unknown)?;
        let known = &self.room_index.namespaces;
        let namespace = match rules.is_static {
            true => known.intern(name).ok_or_else(unknown)?,
            false => known.find(name).unwrap_or(NO_NAMESPACE),
        };
        for room in request.rooms.iter().chain(&request.except) {
            RoomName::check(room)?;
        }
        let name = &request.event.name;
        let reserved = crate::protocol::socket::RESERVED_NAMES.contains(&name.as_str());
        if reserved || name.is_empty() || name.len() > MAX_EVENT_NAME_BYTES {
            return Err(EmitError::EventName(name.chars().take(64).collect()));
        }
        Ok(namespace)
    }

    /// Returns the bitmask of shards with members in any of `rooms`. An unknown name that looks
    /// like a socket id selects all shards.
    pub(crate) fn shard_mask(&self, namespace: NamespaceId, rooms: &[Arc<str>]) -> u64 {
        let every = u64::MAX >> (64 - self.shards.len());
        // Include shards with pending joins: a linked server may join a socket to a room and emit
        // to it right away.
        let joining = self.shards.iter().enumerate();
        let joining = joining.fold(0, |mask, (index, shard)| {
            mask | u64::from(shard.metrics.has_pending_joins()) << index
        });
        rooms.iter().fold(joining, |mask, room| {
            mask | match self.room_index.registry.shards(namespace, room) {
                0 if crate::ids::socket_node_tag(room).is_some() => every,
                found => found,
            }
        })
    }

    /// Sends an emit to the shards in `mask`, waiting for mailbox space, and returns how many got
    /// it.
    ///
    /// Fast path: after an idle gap, an emit for one parked shard may be delivered inline on this
    /// thread.
    async fn send_to(&self, mask: u64, emit: Arc<Emit>) -> usize {
        let try_inline =
            self.idle_gap.record_emit(emit.body.started_at()) && mask.is_power_of_two();
        let mut dedup = 0;
        for (index, shard) in self.shards.iter().enumerate() {
            if mask & (1 << index) == 0 {
                continue;
            }
            // All recoverable rooms share one feed, which must not stall on one room's clients.
            if !matches!(emit.delivery, Delivery::Recoverable { .. }) {
                wait_for_lagging_shard(&shard.metrics).await;
            }
            if try_inline && shard.parked_state.try_deliver(&emit) {
                return 1;
            }
            let emit = Command::Emit(emit.clone());
            dedup += usize::from(shard.mailbox.send(emit).await.is_ok());
        }
        dedup
    }
}

/// Backpressure: briefly delays an emitter that outpaces most of a shard's clients, rather than
/// have them closed as slow readers. The wait is bounded, because they may never catch up.
async fn wait_for_lagging_shard(metrics: &ShardMetrics) {
    const MAX_BACKPRESSURE_WAIT: Duration = Duration::from_millis(100);
    const POLL_INTERVAL: Duration = Duration::from_millis(2);
    let until = Instant::now() + MAX_BACKPRESSURE_WAIT;
    while metrics.is_lagging() && Instant::now() < until {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// An emit's target rooms, grouped by `RoomClass`.
#[derive(Default)]
struct RoomsByClass {
    /// Rooms that share a single delivery.
    live: Vec<Arc<str>>,
    /// Rooms that each get their own value, with their intervals.
    conflated: Vec<(Arc<str>, Duration)>,
    /// Rooms that each get their own log entry.
    recoverable: Vec<Arc<str>>,
}

/// One target room of an emit, with its exclusions.
#[derive(Clone, Debug)]
pub(crate) struct RoomTarget {
    pub(crate) namespace: NamespaceId,
    pub(crate) room: Arc<str>,
    pub(crate) except: Vec<Arc<str>>,
}

impl RoomTarget {
    fn into_emit(self, body: EncodedEvent, delivery: Delivery) -> Emit {
        Emit {
            namespace: self.namespace,
            rooms: vec![self.room],
            except: self.except,
            body,
            delivery,
        }
    }
}

fn room_names_or_none(rooms: &[String]) -> Vec<Arc<str>> {
    match rooms {
        [] => Vec::new(),
        rooms => room_names(rooms),
    }
}
