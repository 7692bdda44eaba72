//! Tracks the connections that have output to write, and the progress of a flush.

use std::{sync::Arc, time::Instant};

use super::DeliveryState;
use crate::{
    event::Emit,
    shard::{
        connections::Connection,
        keys::ConnectionKey,
        metrics::{LocalCounters, ShardMetrics},
    },
};

/// Deliveries after which a turn must flush: a few milliseconds of work.
const MAX_DELIVERIES_PER_FLUSH: u64 = 64 << 10;

/// More dirty connections than replies alone would cause; these are left to a regular flush.
const MAX_INLINE_FLUSH_CONNECTIONS: usize = 256;

impl DeliveryState {
    /// Schedules a connection for the next flush. Returns whether that started a new list.
    pub(crate) fn mark_dirty(&mut self, key: ConnectionKey, connection: &mut Connection) -> bool {
        // During a flush, the connection may still be waiting for its slice. List it again, so that
        // its reply goes out sooner.
        let again = self.flushing && self.dirty.last() != Some(&key);
        if connection.dirty && !again {
            return false;
        }
        connection.dirty = true;
        self.dirty.push(key);
        self.dirty.len() == 1
    }

    /// Returns whether any connection awaits a flush.
    pub(crate) fn is_dirty(&self) -> bool {
        !self.dirty.is_empty()
    }

    /// Returns whether a flush is neither in progress nor needed.
    pub(crate) fn is_idle(&self) -> bool {
        !self.flushing && self.dirty.is_empty()
    }

    /// Returns whether this turn has queued so much that it must flush before it continues.
    pub(crate) fn needs_early_flush(&self, counters: &LocalCounters) -> bool {
        counters.deliveries - self.deliveries_at_flush >= MAX_DELIVERIES_PER_FLUSH
    }

    /// Takes the dirty connections if they are few enough to be flushed at once.
    pub(crate) fn take_replies(&mut self) -> Vec<ConnectionKey> {
        match self.dirty.len() <= MAX_INLINE_FLUSH_CONNECTIONS {
            true => std::mem::take(&mut self.dirty),
            false => Vec::new(),
        }
    }

    /// Records the start times of `emits` for the write latency metric.
    pub(crate) fn track_unflushed(&mut self, emits: &[Arc<Emit>]) {
        let since = emits.iter().map(|emit| emit.body.started_at());
        self.unflushed_emit_times.extend(since);
    }

    /// Forgets the start times of emits that will not be written.
    pub(crate) fn discard_unflushed(&mut self) {
        self.unflushed_emit_times.clear();
    }

    /// Starts a flush and returns the dirty connections. Those that become dirty before `end_flush`
    /// are listed separately.
    pub(crate) fn begin_flush(&mut self, counters: &LocalCounters) -> Vec<ConnectionKey> {
        self.flushing = true;
        self.deliveries_at_flush = counters.deliveries;
        std::mem::take(&mut self.dirty)
    }

    /// Ends a flush and records the write latency of its emits.
    pub(crate) fn end_flush(&mut self, mut flushed: Vec<ConnectionKey>, metrics: &ShardMetrics) {
        self.flushing = false;
        if self.dirty.is_empty() {
            // Reuse the allocation.
            flushed.clear();
            self.dirty = flushed;
        }
        let now = Instant::now();
        for since in self.unflushed_emit_times.drain(..) {
            metrics
                .write_latency
                .record(now.saturating_duration_since(since));
        }
    }
}
