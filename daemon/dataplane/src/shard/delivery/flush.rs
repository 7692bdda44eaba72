//! Tracks the connections that have output to write, and the progress of a flush.

use std::{sync::Arc, time::Instant};

use super::DeliveryState;
use crate::{
    event::EncodedEmit,
    shard::{
        connections::Connection,
        keys::ConnectionKey,
        metrics::{LocalCounters, ShardMetrics},
    },
};

/// Deliveries after which a turn must flush: a few milliseconds of work.
const MAX_DELIVERIES_PER_FLUSH: u64 = 64 << 10;

/// Maximum number of connections flushed outside a regular flush. Replies to clients alone would
/// not cause more.
const MAX_INLINE_FLUSH_CONNECTIONS: usize = 256;

impl DeliveryState {
    /// Schedules a connection for the next flush. Returns whether it is now the only one scheduled.
    pub(crate) fn schedule_flush(
        &mut self,
        key: ConnectionKey,
        connection: &mut Connection,
    ) -> bool {
        // During a flush, the connection may still be waiting for its slice. List it again, so that
        // its reply goes out sooner.
        let again = self.is_flushing && self.connections_to_flush.last() != Some(&key);
        if connection.mark_for_flush() && !again {
            return false;
        }
        self.connections_to_flush.push(key);
        self.connections_to_flush.len() == 1
    }

    /// Returns whether any connection awaits a flush.
    pub(crate) fn has_unflushed_output(&self) -> bool {
        !self.connections_to_flush.is_empty()
    }

    /// Returns whether this turn has queued so much that it must flush before it continues.
    pub(crate) fn needs_early_flush(&self, counters: &LocalCounters) -> bool {
        counters.delivery_count - self.delivery_count_at_last_flush >= MAX_DELIVERIES_PER_FLUSH
    }

    /// Takes the dirty connections if they are few enough to be flushed at once.
    pub(crate) fn take_connections_for_inline_flush(&mut self) -> Vec<ConnectionKey> {
        match self.connections_to_flush.len() <= MAX_INLINE_FLUSH_CONNECTIONS {
            true => std::mem::take(&mut self.connections_to_flush),
            false => Vec::new(),
        }
    }

    /// Records the start times of `emits` for the write latency metric.
    pub(crate) fn record_emit_start_times(&mut self, emits: &[Arc<EncodedEmit>]) {
        let since = emits
            .iter()
            .map(|emit| emit.encoded_event.delivery_started_at());
        self.unflushed_emit_start_times.extend(since);
    }

    /// Forgets the start times of emits that will not be written.
    pub(crate) fn discard_emit_start_times(&mut self) {
        self.unflushed_emit_start_times.clear();
    }

    /// Starts a flush and returns the dirty connections. Those that become dirty before `end_flush`
    /// are listed separately.
    pub(crate) fn begin_flush(&mut self, counters: &LocalCounters) -> Vec<ConnectionKey> {
        self.is_flushing = true;
        self.delivery_count_at_last_flush = counters.delivery_count;
        std::mem::take(&mut self.connections_to_flush)
    }

    /// Ends a flush and records the write latency of its emits.
    pub(crate) fn end_flush(&mut self, mut flushed: Vec<ConnectionKey>, metrics: &ShardMetrics) {
        self.is_flushing = false;
        if self.connections_to_flush.is_empty() {
            // Reuse the allocation.
            flushed.clear();
            self.connections_to_flush = flushed;
        }
        let now = Instant::now();
        for since in self.unflushed_emit_start_times.drain(..) {
            metrics
                .write_latency
                .record(now.saturating_duration_since(since));
        }
    }
}
