//! Output to clients: queues frames in outboxes, and flushes outboxes to WebSockets and poll
//! responses.

use std::time::Instant;

use super::{
    command::ConnectionKey,
    state::{ShardState, connection_of},
};
use crate::{
    protocol::{engine, frame::Frame, poll_response::PollResponse, reason::Reason},
    transport::{
        outbox::{DropPolicy, PushOutcome},
        websocket::WriteStatus,
    },
};

impl ShardState {
    /// Queues a heartbeat ping. For a polling client it skips the queue, because a backlog may take
    /// many polls and the client would time out.
    pub(super) fn ping(&mut self, key: ConnectionKey) {
        let connection = connection_of(&mut self.connections, key);
        let Some(connection) = connection.filter(|connection| connection.websocket.is_none())
        else {
            return self.send(key, &[engine::ping()], DropPolicy::Never);
        };
        let before = connection.outbox.bytes();
        connection.outbox.push_first(engine::ping());
        self.counters.packets_out += 1;
        self.counters
            .update_outbox_bytes(before, connection.outbox.bytes());
        self.after_enqueue(key, None);
    }

    /// Queues frames for a connection, and closes it if they do not fit.
    pub(super) fn send(&mut self, key: ConnectionKey, frames: &[Frame], policy: DropPolicy) {
        let limits = self.outbox_limits();
        let Some(connection) = connection_of(&mut self.connections, key) else {
            return;
        };
        let counters = &mut self.counters;
        if policy == DropPolicy::Volatile && !connection.is_writable() {
            counters.dropped += 1;
            return;
        }
        // The frames of a binary event must stay together, so only a single frame may be replaced
        // or dropped.
        let policy = if frames.len() > 1 {
            DropPolicy::Never
        } else {
            policy
        };
        counters.packets_out += frames.len() as u64;
        let before = connection.outbox.bytes();
        let mut close_reason = None;
        for frame in frames {
            match connection.queue(limits, |outbox, limit| {
                outbox.push(frame.clone(), policy, limit)
            }) {
                Ok(PushOutcome::Replaced) => counters.conflated += 1,
                Ok(PushOutcome::Dropped) => counters.dropped += 1,
                Ok(_) => {}
                Err(reason) => close_reason = Some(reason),
            }
        }
        counters.update_outbox_bytes(before, connection.outbox.bytes());
        self.after_enqueue(key, close_reason);
    }

    /// Marks a connection dirty after queueing, or closes it if there is a `close_reason`.
    pub(super) fn after_enqueue(&mut self, key: ConnectionKey, close_reason: Option<Reason>) {
        match close_reason {
            None => self.mark_dirty(key),
            Some(reason) => {
                self.counters.slow_readers += u64::from(reason == Reason::SlowReader);
                self.close(key, reason);
            }
        }
    }

    /// Queues replayed frames, which are exempt from the outbox limit.
    pub(super) fn send_replay(&mut self, key: ConnectionKey, frames: Vec<Frame>) {
        let limits = self.outbox_limits();
        let Some(connection) = connection_of(&mut self.connections, key) else {
            return;
        };
        let before = connection.outbox.bytes();
        for frame in frames {
            // Cannot fail: the history's limits bound a replay.
            let _ = connection.queue(limits, |outbox, _| outbox.push_replay(frame.clone()));
        }
        self.counters
            .update_outbox_bytes(before, connection.outbox.bytes());
        self.mark_dirty(key);
    }

    /// Schedules a connection for the next flush.
    pub(super) fn mark_dirty(&mut self, key: ConnectionKey) {
        let Some(connection) = connection_of(&mut self.connections, key) else {
            return;
        };
        // During a flush, the connection may still be waiting for its slice. List it again, so that
        // its reply goes out sooner.
        let again = self.flushing && self.dirty.last() != Some(&key);
        if !connection.dirty || again {
            connection.dirty = true;
            self.dirty.push(key);
            if self.dirty.len() == 1 && !self.in_step {
                self.wake.notify_one();
            }
        }
    }

    /// Returns whether this turn has queued so much that it must flush before it continues.
    pub(super) fn needs_early_flush(&self) -> bool {
        /// A few milliseconds of work.
        const MAX_DELIVERIES_PER_FLUSH: u64 = 64 << 10;
        self.counters.deliveries - self.deliveries_at_flush >= MAX_DELIVERIES_PER_FLUSH
    }

    /// Starts a flush and returns the dirty connections. Those that become dirty before `end_flush`
    /// are listed separately.
    pub(super) fn begin_flush(&mut self) -> Vec<ConnectionKey> {
        self.flushing = true;
        self.deliveries_at_flush = self.counters.deliveries;
        std::mem::take(&mut self.dirty)
    }

    /// Flushes replies to clients outside the regular flush, or between two of its slices.
    pub(super) fn flush_replies(&mut self) {
        /// More dirty connections than replies alone would cause; these are left to a regular
        /// flush.
        const MAX_INLINE_FLUSH_CONNECTIONS: usize = 256;
        if self.dirty.len() <= MAX_INLINE_FLUSH_CONNECTIONS {
            for key in std::mem::take(&mut self.dirty) {
                self.flush_connection(key);
            }
        }
    }

    /// Ends a flush and records the write latency of its emits.
    pub(super) fn end_flush(&mut self, mut flushed: Vec<ConnectionKey>) {
        self.flushing = false;
        if self.dirty.is_empty() {
            // Reuse the allocation.
            flushed.clear();
            self.dirty = flushed;
        }
        let now = Instant::now();
        for since in self.unflushed_emit_times.drain(..) {
            self.metrics
                .write_latency
                .record(now.saturating_duration_since(since));
        }
    }

    /// Flushes a slice of connections.
    ///
    /// Kernel work between flushes evicts most of them from the CPU cache. A first pass of
    /// independent reads prefetches them all in parallel.
    pub(super) fn flush_slice(&mut self, keys: &[ConnectionKey]) {
        let waiting = keys
            .iter()
            .filter(|key| self.has_writable_output(**key))
            .count();
        std::hint::black_box(waiting);
        for key in keys {
            self.flush_connection(*key);
        }
    }

    fn has_writable_output(&self, key: ConnectionKey) -> bool {
        let connection = self.connections.get(key as u32 as usize);
        connection.is_some_and(|connection| {
            !connection.outbox.is_empty()
                && connection
                    .websocket
                    .as_ref()
                    .is_some_and(|it| !it.is_blocked())
        })
    }

    /// Writes as much of a connection's outbox as its transport accepts now.
    pub(super) fn flush_connection(&mut self, key: ConnectionKey) {
        let (payload, limit) = (
            self.plane.settings.max_payload_bytes,
            self.plane.settings.max_outbox_bytes,
        );
        let Some(connection) = connection_of(&mut self.connections, key) else {
            return;
        };
        connection.dirty = false;
        let before = connection.outbox.bytes();
        let pause = &connection.pause;
        let is_early = || {
            pause
                .as_ref()
                .is_some_and(|it| it.is_post_about_to_complete())
        };
        let alive = match (&mut connection.websocket, connection.poll.take()) {
            (Some(websocket), _) => {
                websocket.is_blocked()
                    || websocket.write(&mut connection.outbox) != WriteStatus::Broken
            }
            (None, Some(poll)) if !connection.outbox.is_empty() && !is_early() => {
                let body = connection.take_poll(payload);
                let post = connection.unwritten_post.take();
                poll.send(PollResponse::Packets(body, post)).is_ok()
            }
            (None, poll) => {
                connection.poll = poll;
                true
            }
        };
        let after = connection.outbox.bytes();
        connection.record_read_progress(before + connection.bytes_written_early, limit);
        let written =
            before.saturating_sub(after) + std::mem::take(&mut connection.bytes_written_early);
        self.counters.written_bytes += written as u64;
        self.counters.update_outbox_bytes(before, after);
        if !alive {
            self.close(key, Reason::TransportClose);
        }
    }
}
