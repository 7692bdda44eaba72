//! Towards the clients: frames into outboxes, outboxes into sockets and poll answers.

use std::time::Instant;

use super::{
    command::ConnectionKey,
    state::{State, connection_of},
};
use crate::{
    protocol::{engine, frame::Frame, poll_response::PollAnswer, reason::Reason},
    transport::{
        outbox::{Keep, Pushed},
        websocket::Written,
    },
};

impl State {
    /// Asks a client whether it is there. One that polls learns of it before all that waits: that may take
    /// many polls, and the client would be gone.
    pub(super) fn ping(&mut self, key: ConnectionKey) {
        let connection = connection_of(&mut self.connections, key);
        let Some(connection) = connection.filter(|connection| connection.websocket.is_none())
        else {
            return self.send(key, &[engine::ping()], Keep::Always);
        };
        let before = connection.outbox.bytes();
        connection.outbox.push_first(engine::ping());
        self.tally.packets_out += 1;
        self.tally.waiting(before, connection.outbox.bytes());
        self.queued(key, None);
    }

    /// Queues frames for a connection; closes it if they do not fit.
    pub(super) fn send(&mut self, key: ConnectionKey, frames: &[Frame], keep: Keep) {
        let room = self.room();
        let Some(connection) = connection_of(&mut self.connections, key) else {
            return;
        };
        let tally = &mut self.tally;
        if keep == Keep::Volatile && !connection.is_writable() {
            tally.dropped += 1;
            return;
        }
        // The parts of a binary event stay together, so only a single frame may be replaced.
        let keep = if frames.len() > 1 { Keep::Always } else { keep };
        tally.packets_out += frames.len() as u64;
        let before = connection.outbox.bytes();
        let mut ended = None;
        for frame in frames {
            match connection.queue(room, |outbox, limit| {
                outbox.push(frame.clone(), keep, limit)
            }) {
                Ok(Pushed::Replaced) => tally.conflated += 1,
                Ok(Pushed::Dropped) => tally.dropped += 1,
                Ok(_) => {}
                Err(reason) => ended = Some(reason),
            }
        }
        tally.waiting(before, connection.outbox.bytes());
        self.queued(key, ended);
    }

    /// Frames were queued for a connection, or did not fit and end it.
    pub(super) fn queued(&mut self, key: ConnectionKey, ended: Option<Reason>) {
        match ended {
            None => self.mark_dirty(key),
            Some(reason) => {
                self.tally.slow_readers += u64::from(reason == Reason::SlowReader);
                self.close(key, reason);
            }
        }
    }

    /// Queues the frames of a replay.
    pub(super) fn send_replay(&mut self, key: ConnectionKey, frames: Vec<Frame>) {
        let room = self.room();
        let Some(connection) = connection_of(&mut self.connections, key) else {
            return;
        };
        let before = connection.outbox.bytes();
        for frame in frames {
            // Never an error: it is bounded elsewhere.
            let _ = connection.queue(room, |outbox, _| outbox.push_replay(frame.clone()));
        }
        self.tally.waiting(before, connection.outbox.bytes());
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
            if self.dirty.len() == 1 && !self.stepping {
                self.wake.notify_one();
            }
        }
    }

    /// Whether a turn has led to so much that it must not go on before a flush: others wait.
    pub(super) fn has_much_to_flush(&self) -> bool {
        /// Deliveries between two flushes: some milliseconds of work.
        const MANY: u64 = 64 << 10;
        self.tally.deliveries - self.flushed_at >= MANY
    }

    /// What there is to flush now. What becomes dirty until [`State::end_flush`] is not in it.
    pub(super) fn begin_flush(&mut self) -> Vec<ConnectionKey> {
        self.flushing = true;
        self.flushed_at = self.tally.deliveries;
        std::mem::take(&mut self.dirty)
    }

    /// Flushes what clients led to since the last turn, or since the last slice of a flush.
    pub(super) fn flush_asked(&mut self) {
        /// More than clients lead to by themselves: a flush of its own.
        const MANY: usize = 256;
        if self.dirty.len() <= MANY {
            for key in std::mem::take(&mut self.dirty) {
                self.flush(key);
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
        for since in self.unwritten.drain(..) {
            self.load.written.took(now.saturating_duration_since(since));
        }
    }

    /// Writes what the peers of some connections take now.
    ///
    /// Between two flushes the kernel's work has driven most of them out of the processor's caches.
    /// A first look at all, which needs nothing of one another, lets their memory arrive together.
    pub(super) fn flush_slice(&mut self, keys: &[ConnectionKey]) {
        let waiting = keys.iter().filter(|key| self.is_waiting(**key)).count();
        std::hint::black_box(waiting);
        for key in keys {
            self.flush(*key);
        }
    }

    fn is_waiting(&self, key: ConnectionKey) -> bool {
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
    pub(super) fn flush(&mut self, key: ConnectionKey) {
        let (payload, limit) = (self.plane.settings.payload, self.plane.settings.outbox);
        let Some(connection) = connection_of(&mut self.connections, key) else {
            return;
        };
        connection.dirty = false;
        let before = connection.outbox.bytes();
        let pause = &connection.pause;
        let is_early = || pause.as_ref().is_some_and(|it| it.is_about_to_answer());
        let alive = match (&mut connection.websocket, connection.poll.take()) {
            (Some(websocket), _) => {
                websocket.is_blocked() || websocket.write(&mut connection.outbox) != Written::Broken
            }
            (None, Some(poll)) if !connection.outbox.is_empty() && !is_early() => {
                let body = connection.take_poll(payload);
                let post = connection.post.take();
                poll.send(PollAnswer::Packets(body, post)).is_ok()
            }
            (None, poll) => {
                connection.poll = poll;
                true
            }
        };
        let after = connection.outbox.bytes();
        connection.has_taken(before + connection.written_early, limit);
        let written = before.saturating_sub(after) + std::mem::take(&mut connection.written_early);
        self.tally.written_bytes += written as u64;
        self.tally.waiting(before, after);
        if !alive {
            self.close(key, Reason::TransportClose);
        }
    }
}
