//! A shard's metrics, and the flags that other threads share with it.

use std::sync::{
    Arc,
    atomic::{
        AtomicBool, AtomicU64, AtomicUsize,
        Ordering::{AcqRel, Acquire, Relaxed},
    },
};

use crate::{histogram::Histogram, protocol::reason::Reason};

/// A shard's metrics and the flags that other threads share with it. Except for `streams`, the
/// metrics are written by the thread that holds the shard's state.
#[derive(Debug, Default)]
pub struct ShardMetrics {
    /// Open client file descriptors other than Engine.IO connections: accepted TCP streams and
    /// tunnel ends.
    pub streams: AtomicUsize,
    /// Engine.IO connections.
    pub connections: AtomicUsize,
    /// Links to linked servers that this thread serves.
    pub links: AtomicUsize,
    /// Sockets, one per connection and namespace.
    pub sockets: AtomicUsize,
    /// Bytes queued in outboxes.
    pub outbox_bytes: AtomicUsize,
    /// Like `outbox_bytes`, but counting at most `MAX_LAG_PER_CONNECTION` per connection.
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
    /// Time from the start of an event's delivery until it is written to this shard's writable
    /// clients. Excludes conflated values that wait for their interval.
    pub write_latency: Histogram,
    /// Connections that use long polling.
    pub polling: AtomicUsize,
    /// Engine.IO packets received from clients.
    pub packets_in: AtomicU64,
    /// Frames queued to clients.
    pub packets_out: AtomicU64,
    /// Message bytes received from clients.
    pub bytes_in: AtomicU64,
    /// Events that were not reported to the Admin UI because of its rate limit.
    pub admin_events_dropped: AtomicU64,
    /// Unprocessed command batches from linked servers that may join sockets to rooms.
    pending_joins: AtomicUsize,
    /// Whether the shard must skip its cooldown and run commands at once.
    urgent: AtomicBool,
    /// Closed connections, indexed like [`Reason::ALL`].
    closes: [AtomicU64; Reason::ALL.len()],
    /// CONNECT outcomes, indexed like `ConnectOutcome::ALL`.
    connects: [AtomicU64; ConnectOutcome::ALL.len()],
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
pub(super) struct LocalCounters {
    pub(super) outbox_bytes: usize,
    /// Like `outbox_bytes`, but counting at most `MAX_LAG_PER_CONNECTION` per connection.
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
}

impl LocalCounters {
    /// Accounts for an outbox whose size changed from `before` to `after` bytes.
    pub(super) fn update_outbox_bytes(&mut self, before: usize, after: usize) {
        self.outbox_bytes = (self.outbox_bytes + after).saturating_sub(before);
        let lag_bytes = |bytes: usize| bytes.min(ShardMetrics::MAX_LAG_PER_CONNECTION);
        self.lag_bytes = (self.lag_bytes + lag_bytes(after)).saturating_sub(lag_bytes(before));
    }
}

impl ShardMetrics {
    pub(super) fn record_close(&self, reason: Reason) {
        self.closes[reason as usize].fetch_add(1, Relaxed);
    }

    /// Returns the number of connections closed for `reason`.
    pub fn closes(&self, reason: Reason) -> u64 {
        self.closes[reason as usize].load(Relaxed)
    }

    pub(super) fn record_connect(&self, outcome: ConnectOutcome) {
        self.connects[outcome as usize].fetch_add(1, Relaxed);
    }

    /// Returns the number of CONNECTs with this outcome.
    pub fn connects(&self, outcome: ConnectOutcome) -> u64 {
        self.connects[outcome as usize].load(Relaxed)
    }

    /// Counts a batch of joins that is about to enter the mailbox.
    pub(crate) fn begin_join(&self) {
        self.pending_joins.fetch_add(1, AcqRel);
    }

    /// Makes the shard skip its cooldown, because clients are waiting for a command in the mailbox.
    pub(crate) fn mark_urgent(&self) {
        self.urgent.store(true, Relaxed);
    }

    /// Counts a batch of joins as applied.
    pub(super) fn end_join(&self) {
        self.pending_joins.fetch_sub(1, AcqRel);
    }

    /// Returns whether the room registry may lack joins that are still in this shard's mailbox.
    pub(crate) fn has_pending_joins(&self) -> bool {
        self.pending_joins.load(Acquire) > 0
    }

    /// Returns and clears the `urgent` flag.
    pub(super) fn take_urgent(&self) -> bool {
        self.urgent.load(Relaxed) && self.urgent.swap(false, Relaxed)
    }

    /// Publishes the shard's local counters to the rest of the node.
    pub(super) fn publish(&self, counters: &LocalCounters, admin_events_dropped: u64) {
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
            .store(admin_events_dropped, Relaxed);
    }

    /// Queued bytes at which a connection counts as fully lagging.
    const MAX_LAG_PER_CONNECTION: usize = 64 << 10;

    /// Returns whether most of the shard's clients are lagging. Each connection's lag is capped, so
    /// that a few slow readers cause no backpressure for the rest.
    pub(crate) fn is_lagging(&self) -> bool {
        /// Lag that is always tolerated: the equivalent of 100 fully lagging connections.
        const MIN_LAG_THRESHOLD: usize = 100 * ShardMetrics::MAX_LAG_PER_CONNECTION;
        let bound = self.connections.load(Relaxed) * Self::MAX_LAG_PER_CONNECTION / 2;
        self.lag_bytes.load(Relaxed) > bound.max(MIN_LAG_THRESHOLD)
    }
}

/// Counts one stream in `ShardMetrics::streams` until dropped.
pub struct OpenStreamGuard(Arc<ShardMetrics>);

impl OpenStreamGuard {
    /// Increments the count.
    pub fn new(metrics: Arc<ShardMetrics>) -> Self {
        metrics.streams.fetch_add(1, Relaxed);
        Self(metrics)
    }

    /// Takes over a count that the acceptor has already incremented.
    pub fn already_counted(metrics: Arc<ShardMetrics>) -> Self {
        Self(metrics)
    }
}

impl Drop for OpenStreamGuard {
    fn drop(&mut self) {
        self.0.streams.fetch_sub(1, Relaxed);
    }
}
