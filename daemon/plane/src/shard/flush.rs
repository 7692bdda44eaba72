//! Towards the clients: frames into outboxes, outboxes into sockets and poll answers.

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
    /// Asks a client whether it is there. One that polls learns of it before all that waits: that may take
    /// many polls, and the client would be gone.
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

    /// Queues frames for a connection; closes it if they do not fit.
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
        // The parts of a binary event stay together, so only a single frame may be replaced.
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

    /// Frames were queued for a connection, or did not fit and end it.
    pub(super) fn after_enqueue(&mut self, key: ConnectionKey, close_reason: Option<Reason>) {
        match close_reason {
            None => self.mark_dirty(key),
            Some(reason) => {
                self.counters.slow_readers += u64::from(reason == Reason::SlowReader);
                self.close(key, reason);
            }
        }
    }

    /// Queues the frames of a replay.
    pub(super) fn send_replay(&mut self, key: ConnectionKey, frames: Vec<Frame>) {
        let limits = self.outbox_limits();
        let Some(connection) = connection_of(&mut self.connections, key) else {
            return;
        };
        let before = connection.outbox.bytes();
        for frame in frames {
            // Never an error: it is bounded elsewhere.
            let _ = connection.queue(limits, |outbox, _| outbox.push_replay(frame.clone()));
        }
        self.counters
            .update_outbox_bytes(before, connection.outbox.bytes());
        self.mark_dirty(key);
    }

    /// Notes that a connection has something to write.
    pub(super) fn mark_dirty(&mut self, key: ConnectionKey) {
        let Some(connection) = connection_of(&mut self.connections, key) else {
            return;
        };
        // During a flush a connection may still wait for its turn in it; one that asks has its
        // answer sooner.
        let again = self.flushing && self.dirty.last() != Some(&key);
        if !connection.dirty || again {
            connection.dirty = true;
            self.dirty.push(key);
            if self.dirty.len() == 1 && !self.in_step {
                self.wake.notify_one();
            }
        }
    }

    /// Whether a turn has led to so much that it must not go on before a flush: others wait.
    pub(super) fn needs_early_flush(&self) -> bool {
        /// Deliveries between two flushes: some milliseconds of work.
        const MAX_DELIVERIES_PER_FLUSH: u64 = 64 << 10;
        self.counters.deliveries - self.deliveries_at_flush >= MAX_DELIVERIES_PER_FLUSH
    }

    /// What there is to flush now. What becomes dirty until [`State::end_flush`] is not in it.
    pub(super) fn begin_flush(&mut self) -> Vec<ConnectionKey> {
        self.flushing = true;
        self.deliveries_at_flush = self.counters.deliveries;
        std::mem::take(&mut self.dirty)
    }

    /// Flushes what clients led to since the last turn, or since the last slice of a flush.
    pub(super) fn flush_replies(&mut self) {
        /// More than clients lead to by themselves: a flush of its own.
        const MAX_INLINE_FLUSH_CONNECTIONS: usize = 256;
        if self.dirty.len() <= MAX_INLINE_FLUSH_CONNECTIONS {
            for key in std::mem::take(&mut self.dirty) {
                self.flush_connection(key);
            }
        }
    }

    /// The flush of these is over.
    pub(super) fn end_flush(&mut self, mut flushed: Vec<ConnectionKey>) {
        self.flushing = false;
        if self.dirty.is_empty() {
            // For its capacity.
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

    /// Writes what the peers of some connections take now.
    ///
    /// Between two flushes the kernel's work has driven most of them out of the processor's caches.
    /// A first look at all, which needs nothing of one another, lets their memory arrive together.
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

    /// Writes what a connection's peer takes now.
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
