//! A shard's metrics, and the flags that other threads share with it.

use std::sync::{
    Arc,
    atomic::{
        AtomicBool, AtomicU64, AtomicUsize,
        Ordering::{AcqRel, Acquire, Relaxed},
    },
};

use tidings_common::histogram::Histogram;
use tidings_protocol::reason::{Reason, Transport};

use crate::shard::lagging_rooms::LaggingRooms;

/// Number of lagging clients that never causes backpressure.
const TOLERATED_LAGGING_CLIENTS: usize = 100;

/// A shard's metrics and the flags that other threads share with it. Except for
/// `open_stream_count`, the metrics are written by the thread that holds the shard's state.
#[derive(Debug, Default)]
pub struct ShardMetrics {
    /// Open client file descriptors other than Engine.IO connections: accepted TCP streams and
    /// tunnel ends.
    pub open_stream_count: AtomicUsize,
    /// Engine.IO connections.
    pub connection_count: AtomicUsize,
    /// The part of `connection_count` that is kept open after a refusal.
    pub(crate) refused_connection_count: AtomicUsize,
    /// Links to linked servers that this thread serves.
    pub server_link_count: AtomicUsize,
    /// Sockets, one per connection and namespace.
    pub socket_count: AtomicUsize,
    /// Bytes queued in outboxes.
    pub outbox_bytes: AtomicUsize,
    /// Pairs of a socket and a room that it is in.
    pub membership_count: AtomicUsize,
    pub(crate) lagging_rooms: LaggingRooms,
    /// Event frames queued to clients.
    pub delivery_count: AtomicU64,
    /// Bytes written to clients, before TLS and HTTP.
    pub written_bytes: AtomicU64,
    /// Events received from clients.
    pub events_received: AtomicU64,
    /// Volatile frames dropped.
    pub volatile_frames_dropped: AtomicU64,
    /// Conflated values replaced by newer ones before they were sent.
    pub conflated_values_replaced: AtomicU64,
    /// Connections closed as slow readers.
    pub slow_readers_closed: AtomicU64,
    /// Handlers that panicked.
    pub handler_panic_count: AtomicU64,
    /// Time from the start of an event's delivery until it is written to this shard's writable
    /// clients. Excludes conflated values that wait for their interval.
    pub write_latency: Histogram,
    /// Engine.IO connections, indexed like [`Transport::ALL`].
    connections_by_transport: [AtomicUsize; Transport::ALL.len()],
    /// Engine.IO packets received from clients.
    pub packets_in: AtomicU64,
    /// Frames queued to clients.
    pub packets_out: AtomicU64,
    /// Message bytes received from clients.
    pub bytes_in: AtomicU64,
    /// Events that were not reported to the Admin UI because of its rate limit.
    pub admin_events_dropped: AtomicU64,
    /// Unprocessed command batches from linked servers that may join sockets to rooms.
    pending_room_join_batches: AtomicUsize,
    /// Whether the shard must skip its cooldown and run commands at once.
    should_skip_flush_cooldown: AtomicBool,
    /// Closed connections, indexed like [`Reason::ALL`].
    closes_by_reason: [AtomicU64; Reason::ALL.len()],
    /// CONNECT outcomes, indexed like `ConnectOutcome::ALL`.
    connects_by_outcome: [AtomicU64; ConnectOutcome::ALL.len()],
}

tidings_common::named! {
    /// The outcome of a CONNECT.
    pub enum ConnectOutcome {
        /// The client was admitted.
        Accepted = "accepted",
        /// The client was rejected permanently.
        Refused = "refused",
        /// The client must retry, because of a limit or an unavailable dependency.
        Deferred = "put_off",
    }

    /// Returns the metric label.
    name
}

/// Non-atomic copies of a shard's metrics, so that a delivery needs no atomic operation.
#[derive(Debug, Default)]
pub(crate) struct LocalCounters {
    pub(super) outbox_bytes: usize,
    /// Number of connections whose `ReadPace` is lagging.
    pub(super) lagging_client_count: usize,
    pub(super) delivery_count: u64,
    pub(super) written_bytes: u64,
    pub(super) events_received: u64,
    pub(super) volatile_frames_dropped: u64,
    pub(super) conflated_values_replaced: u64,
    pub(super) slow_readers_closed: u64,
    pub(super) handler_panic_count: u64,
    pub(super) packets_in: u64,
    pub(super) packets_out: u64,
    pub(super) bytes_in: u64,
}

impl LocalCounters {
    /// Accounts for an outbox whose size changed from `before` to `after` bytes.
    pub(super) fn update_outbox_bytes(&mut self, before: usize, after: usize) {
        self.outbox_bytes = (self.outbox_bytes + after).saturating_sub(before);
    }
}

impl ShardMetrics {
    pub(super) fn add_connection_on(&self, transport: Transport) {
        self.connections_by_transport[transport as usize].fetch_add(1, Relaxed);
    }

    pub(super) fn remove_connection_on(&self, transport: Transport) {
        self.connections_by_transport[transport as usize].fetch_sub(1, Relaxed);
    }

    /// Returns the number of connections that currently use `transport`.
    pub fn connections_on(&self, transport: Transport) -> usize {
        self.connections_by_transport[transport as usize].load(Relaxed)
    }

    pub(super) fn record_connection_close(&self, reason: Reason) {
        self.closes_by_reason[reason as usize].fetch_add(1, Relaxed);
    }

    /// Returns the number of connections closed for `reason`.
    pub fn closes_by_reason(&self, reason: Reason) -> u64 {
        self.closes_by_reason[reason as usize].load(Relaxed)
    }

    pub(super) fn record_connect_outcome(&self, outcome: ConnectOutcome) {
        self.connects_by_outcome[outcome as usize].fetch_add(1, Relaxed);
    }

    /// Returns the number of CONNECTs with this outcome.
    pub fn connects_by_outcome(&self, outcome: ConnectOutcome) -> u64 {
        self.connects_by_outcome[outcome as usize].load(Relaxed)
    }

    /// Counts a linked server's command batch that may join rooms, just before it enters the
    /// mailbox.
    pub(crate) fn increment_pending_join_batches(&self) {
        self.pending_room_join_batches.fetch_add(1, AcqRel);
    }

    /// Makes the shard skip its cooldown, because clients are waiting for a command in the mailbox.
    pub(crate) fn request_flush_cooldown_skip(&self) {
        self.should_skip_flush_cooldown.store(true, Relaxed);
    }

    /// Removes a command batch from the pending count, once its joins are applied.
    pub(crate) fn decrement_pending_join_batches(&self) {
        self.pending_room_join_batches.fetch_sub(1, AcqRel);
    }

    /// Returns whether the room registry may lack joins that are still in this shard's mailbox.
    pub(crate) fn has_pending_room_joins(&self) -> bool {
        self.pending_room_join_batches.load(Acquire) > 0
    }

    /// Returns whether the shard was asked to skip its flush cooldown, and clears the request.
    pub(super) fn take_cooldown_skip_request(&self) -> bool {
        self.should_skip_flush_cooldown.load(Relaxed)
            && self.should_skip_flush_cooldown.swap(false, Relaxed)
    }

    /// Publishes the shard's local counters to the rest of the node.
    pub(super) fn publish_counters(&self, counters: &LocalCounters, admin_events_dropped: u64) {
        self.outbox_bytes.store(counters.outbox_bytes, Relaxed);
        self.delivery_count.store(counters.delivery_count, Relaxed);
        self.written_bytes.store(counters.written_bytes, Relaxed);
        self.events_received
            .store(counters.events_received, Relaxed);
        self.volatile_frames_dropped
            .store(counters.volatile_frames_dropped, Relaxed);
        self.conflated_values_replaced
            .store(counters.conflated_values_replaced, Relaxed);
        self.slow_readers_closed
            .store(counters.slow_readers_closed, Relaxed);
        self.handler_panic_count
            .store(counters.handler_panic_count, Relaxed);
        self.packets_in.store(counters.packets_in, Relaxed);
        self.packets_out.store(counters.packets_out, Relaxed);
        self.bytes_in.store(counters.bytes_in, Relaxed);
        self.admin_events_dropped
            .store(admin_events_dropped, Relaxed);
    }

    pub(super) fn are_most_clients_lagging(&self, counters: &LocalCounters) -> bool {
        let count = counters.lagging_client_count;
        count > TOLERATED_LAGGING_CLIENTS && count > self.connection_count.load(Relaxed) / 2
    }
}

/// Counts one stream in `ShardMetrics::open_stream_count` until dropped.
pub struct OpenStreamGuard(Arc<ShardMetrics>);

impl OpenStreamGuard {
    /// Creates a guard and increments the shard's open stream count.
    pub fn new(metrics: Arc<ShardMetrics>) -> Self {
        metrics.open_stream_count.fetch_add(1, Relaxed);
        Self(metrics)
    }

    /// Takes over a count that the acceptor has already incremented.
    pub fn from_already_counted(metrics: Arc<ShardMetrics>) -> Self {
        Self(metrics)
    }
}

impl Drop for OpenStreamGuard {
    fn drop(&mut self) {
        self.0.open_stream_count.fetch_sub(1, Relaxed);
    }
}
