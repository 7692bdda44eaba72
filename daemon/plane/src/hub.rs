//! The node's switchboard: emits go out to the shards that have members, questions to all shards.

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
        command::{Command, ShardHandle, ShardMetrics},
        context::DataPlane,
    },
};
use ack_ids::AckIds;
pub use local_node::LocalNode;

/// What became of an emit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EmitReceipt {
    /// The caller's idempotency key, or the one made for it.
    pub id: String,
    /// What the history says of it, if it went to recoverable rooms.
    pub history: Option<CommitInfo>,
}

/// What the history says of an emit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommitInfo {
    /// Where it is, if it went to exactly one recoverable room and no other.
    pub offset: Option<Offset>,
    /// How many nodes hold it; of several rooms the fewest.
    pub copies: u8,
    /// Whether it is on the branch that goes on. If not, clients will be told.
    pub quorum_committed: bool,
}

/// Why an emit was refused. Nothing was sent, except where it says so.
#[derive(Clone, Debug, thiserror::Error)]
pub enum EmitError {
    /// No such namespace.
    #[error("there is no namespace {0:?}")]
    Namespace(String),
    /// No room has such a name.
    #[error(transparent)]
    Room(#[from] InvalidRoomName),
    /// The event's name may not be used.
    #[error("the event name {0:?} is reserved or not 1 to {MAX_EVENT_NAME_BYTES} bytes long")]
    EventName(String),
    /// It is too long to be kept.
    #[error("{0}")]
    TooLong(String),
    /// The history did not take it; other rooms of the same emit may have got it.
    #[error("the event could not be kept: {0}")]
    History(String),
    /// The node drains.
    #[error("this node is shutting down")]
    Draining,
    /// The node does not know yet where the other nodes' listeners are.
    #[error("this node is joining its cluster")]
    Joining,
}

/// The longest name of an event, in bytes.
pub const MAX_EVENT_NAME_BYTES: usize = 1024;

/// The answers to an emit that asked for them.
#[derive(Debug, Default)]
pub struct AckResponses {
    /// In the order of arrival.
    pub responses: Vec<ClientAck>,
    /// Sockets that got it and did not answer in time.
    pub missing: Vec<Arc<str>>,
}

/// The switchboard.
pub struct Hub {
    shards: Arc<[ShardHandle]>,
    room_index: Arc<RoomIndex>,
    /// What was sent of emits that may be repeated.
    dedup: dedup::EmitDedup,
    /// Appends that are not waited for any more.
    overdue_appends: order::OverdueAppends,
    watermarks: delivery_watermark::DeliveryWatermarks,
    idle_gap: idle_gap::IdleGap,
    /// From when an emit to recoverable rooms was taken in until their histories had it.
    pub commit_latency: Arc<Histogram>,
    ack_ids: AckIds,
    /// Emits that were taken in here, those of peers not included.
    pub emits: AtomicU64,
    conflation_hasher: RandomState,
}

impl Hub {
    /// A switchboard of these shards, which share a board.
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

    /// Sends an event to rooms; waits while the shards have more than they can take. A socket
    /// gets it once, however many of the rooms it is in.
    pub async fn emit(
        &self,
        plane: &DataPlane,
        request: EmitRequest,
    ) -> Result<EmitReceipt, EmitError> {
        self.publish(plane, request).await?.committed().await
    }

    /// What follows in a recoverable room cannot be proved to be all: its members come again.
    pub(crate) async fn reset_room(&self, namespace: &str, room: &str) {
        let Some(number) = self.room_index.namespaces.find(namespace) else {
            return;
        };
        let room: Arc<str> = room.into();
        self.query_shards(move |state| state.reset_room(number, &room))
            .await;
    }

    /// Another owner has the records of a slot: their homes write them again.
    pub(crate) async fn rewrite_records(&self, slot: SlotNo) {
        self.query_shards(move |state| state.rewrite_records(slot))
            .await;
    }

    /// Places in a slot will soon be too old to be proved: records that name some are written again,
    /// which names them anew.
    pub(crate) async fn renew_records(&self, slot: SlotNo) {
        self.query_shards(move |state| state.renew_records(slot))
            .await;
    }

    /// Has every shard look at what may have become possible.
    pub(crate) fn wake_shards(&self) {
        for shard in self.shards.iter() {
            shard.wake.notify_one();
        }
    }

    /// Feeds a committed entry of a recoverable room to the shards that have members.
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

    /// Takes in the last value of a conflated room that a peer had, unless a later one came.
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

    /// A conflated room's value, once it has its stamp.
    fn conflated_emit_builder(
        &self,
        target: RoomTarget,
        namespace: &str,
        event: &Event,
        interval: Duration,
    ) -> impl FnOnce(u64) -> Emit + use<> {
        let body = EncodedEvent::new(namespace, event, None);
        // Names it in an outbox.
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
        // What is for one node alone, or has come from another, is not for the history.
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

    /// The shards that have members of any of the rooms. A name that no room has may be a
    /// socket's id, which any shard may know.
    pub(crate) fn shard_mask(&self, namespace: NamespaceId, rooms: &[Arc<str>]) -> u64 {
        let every = u64::MAX >> (64 - self.shards.len());
        // A backend puts a socket into a room, then emits there.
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

    /// Puts an emit into the mailboxes of shards, waiting for room; returns to how many. One that comes alone, and is for
    /// one shard that sleeps, may be delivered here.
    async fn send_to(&self, mask: u64, emit: Arc<Emit>) -> usize {
        let try_inline =
            self.idle_gap.record_emit(emit.body.started_at()) && mask.is_power_of_two();
        let mut dedup = 0;
        for (index, shard) in self.shards.iter().enumerate() {
            if mask & (1 << index) == 0 {
                continue;
            }
            // The history is one queue for all rooms and must not wait for one room's clients.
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

/// Lets the clients of a shard catch up, for a moment: an emitter that is faster than all of them
/// shall wait rather than have them closed as slow readers. Bounded, as they may never catch up.
async fn wait_for_lagging_shard(metrics: &ShardMetrics) {
    const MAX_BACKPRESSURE_WAIT: Duration = Duration::from_millis(100);
    const POLL_INTERVAL: Duration = Duration::from_millis(2);
    let until = Instant::now() + MAX_BACKPRESSURE_WAIT;
    while metrics.is_lagging() && Instant::now() < until {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The rooms of an emit, by what they promise.
#[derive(Default)]
struct RoomsByClass {
    /// They share one delivery.
    live: Vec<Arc<str>>,
    /// Each has its value, and its interval.
    conflated: Vec<(Arc<str>, Duration)>,
    /// Each has its history.
    recoverable: Vec<Arc<str>>,
}

/// One room's part of an emit.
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
