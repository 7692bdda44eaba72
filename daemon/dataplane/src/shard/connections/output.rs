//! A connection's output: queues frames within the outbox limits, and writes them to the transport.

use std::time::Instant;

use bytes::Bytes;

use super::connection::Connection;
use crate::{
    protocol::{engine, frame::Frame, poll_response::PollResponse, reason::Reason},
    shard::metrics::LocalCounters,
    transport::{
        outbox::{DropPolicy, Outbox, PushOutcome},
        websocket::WriteStatus,
    },
};

/// The hard limit as a multiple of the soft limit.
const HARD_LIMIT_FACTOR: usize = 8;

/// Total bytes in a shard's outboxes above which the hard limit drops to the soft limit.
const SHARD_OUTBOX_BUDGET_BYTES: usize = 256 << 20;

/// Limits on the bytes queued for one client.
#[derive(Clone, Copy)]
pub(crate) struct OutboxLimits {
    /// The limit for any length of time; 0 for none.
    soft: usize,
    /// The limit while the client keeps reading.
    hard: usize,
}

impl OutboxLimits {
    /// Returns the limits that apply while the shard's outboxes hold `shard_bytes` in total.
    pub(crate) fn new(soft: usize, shard_bytes: usize) -> Self {
        let factor = if shard_bytes < SHARD_OUTBOX_BUDGET_BYTES {
            HARD_LIMIT_FACTOR
        } else {
            1
        };
        Self {
            soft,
            hard: soft.saturating_mul(factor),
        }
    }
}

impl Connection {
    /// Queues frames. Returns a reason to close the connection if they do not fit.
    pub(crate) fn queue_frames(
        &mut self,
        frames: &[Frame],
        policy: DropPolicy,
        limits: OutboxLimits,
        counters: &mut LocalCounters,
    ) -> Option<Reason> {
        // The frames of a binary event must stay together, so only a single frame may be replaced
        // or dropped.
        let policy = if frames.len() > 1 {
            DropPolicy::Never
        } else {
            policy
        };
        counters.packets_out += frames.len() as u64;
        let before = self.outbox.bytes();
        let mut close_reason = None;
        for frame in frames {
            match self.queue(limits, |outbox, limit| {
                outbox.push(frame.clone(), policy, limit)
            }) {
                Ok(PushOutcome::Replaced) => counters.conflated += 1,
                Ok(PushOutcome::Dropped) => counters.dropped += 1,
                Ok(_) => {}
                Err(reason) => close_reason = Some(reason),
            }
        }
        counters.update_outbox_bytes(before, self.outbox.bytes());
        close_reason
    }

    /// Like `queue_frames`, for a buffer of concatenated WebSocket frames.
    pub(crate) fn queue_coalesced(
        &mut self,
        bytes: &Bytes,
        limits: OutboxLimits,
        counters: &mut LocalCounters,
    ) -> Option<Reason> {
        let before = self.outbox.bytes();
        let queued = self.queue(limits, |outbox, limit| {
            outbox.push_coalesced(bytes.clone(), limit)
        });
        counters.update_outbox_bytes(before, self.outbox.bytes());
        queued.err()
    }

    /// Queues replayed frames, which are exempt from the outbox limit.
    pub(crate) fn queue_replay(
        &mut self,
        frames: Vec<Frame>,
        limits: OutboxLimits,
        counters: &mut LocalCounters,
    ) {
        let before = self.outbox.bytes();
        for frame in frames {
            // Cannot fail: the history's limits bound a replay.
            let _ = self.queue(limits, |outbox, _| outbox.push_replay(frame.clone()));
        }
        counters.update_outbox_bytes(before, self.outbox.bytes());
    }

    /// Queues a frame ahead of all others.
    pub(crate) fn queue_first(&mut self, frame: Frame, counters: &mut LocalCounters) {
        let before = self.outbox.bytes();
        self.outbox.push_first(frame);
        counters.packets_out += 1;
        counters.update_outbox_bytes(before, self.outbox.bytes());
    }

    /// Writes as much of the outbox as the transport accepts now. Returns `false` if the transport
    /// is broken.
    pub(crate) fn flush(
        &mut self,
        max_payload_bytes: usize,
        soft_limit: usize,
        counters: &mut LocalCounters,
    ) -> bool {
        self.dirty = false;
        let before = self.outbox.bytes();
        let pause = &self.pause;
        let is_early = || {
            pause
                .as_ref()
                .is_some_and(|it| it.is_post_about_to_complete())
        };
        let alive = match (&mut self.websocket, self.poll.take()) {
            (Some(websocket), _) => {
                websocket.is_blocked() || websocket.write(&mut self.outbox) != WriteStatus::Broken
            }
            (None, Some(poll)) if !self.outbox.is_empty() && !is_early() => {
                let body = self.take_poll(max_payload_bytes);
                let post = self.unwritten_post.take();
                poll.send(PollResponse::Packets(body, post)).is_ok()
            }
            (None, poll) => {
                self.poll = poll;
                true
            }
        };
        let after = self.outbox.bytes();
        self.record_read_progress(before + self.bytes_written_early, soft_limit);
        let written = before.saturating_sub(after) + std::mem::take(&mut self.bytes_written_early);
        counters.written_bytes += written as u64;
        counters.update_outbox_bytes(before, after);
        alive
    }

    /// Returns the number of bytes in the outbox.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.outbox.bytes()
    }

    /// Returns whether there is output and a WebSocket that can take it.
    pub(crate) fn has_writable_output(&self) -> bool {
        !self.outbox.is_empty() && self.websocket.as_ref().is_some_and(|it| !it.is_blocked())
    }

    /// Queues output by calling `push` with a byte limit. Does nothing after a close frame.
    ///
    /// One turn may produce more than the soft limit for a healthy client, so on overflow the
    /// outbox is written first. If the output still does not fit, the hard limit applies for a
    /// while. An error is the reason to close the connection.
    fn queue(
        &mut self,
        limits: OutboxLimits,
        mut push: impl FnMut(&mut Outbox, usize) -> PushOutcome,
    ) -> Result<PushOutcome, Reason> {
        if self.websocket.as_ref().is_some_and(|it| it.is_closing()) {
            return Ok(PushOutcome::Queued);
        }
        let pushed = push(&mut self.outbox, limits.soft);
        if pushed != PushOutcome::Overflow {
            return Ok(pushed);
        }
        if let Some(websocket) = self.websocket.as_mut().filter(|it| !it.is_blocked()) {
            let before = self.outbox.bytes();
            let written = websocket.write(&mut self.outbox);
            self.bytes_written_early += before.saturating_sub(self.outbox.bytes());
            if written == WriteStatus::Broken {
                return Err(Reason::TransportClose);
            }
            let pushed = push(&mut self.outbox, limits.soft);
            if pushed != PushOutcome::Overflow {
                return Ok(pushed);
            }
        }
        let now = Instant::now();
        self.over_limit_since.get_or_insert(now);
        if self.is_slow(now) {
            return Err(Reason::SlowReader);
        }
        match push(&mut self.outbox, limits.hard) {
            PushOutcome::Overflow => Err(Reason::SlowReader),
            pushed => Ok(pushed),
        }
    }

    /// Takes the body of a poll response, with at most `payload` bytes unless it is a single
    /// packet.
    pub(super) fn take_poll(&mut self, payload: usize) -> Bytes {
        let max_packets = match self.handshake.accepts_unlimited_packets {
            true => usize::MAX,
            false => engine::MAX_POLL_PACKETS,
        };
        engine::encode_payload(&self.outbox.take_poll(payload, max_packets))
    }

    /// Returns whether the outbox has been over the soft limit for too long without progress.
    pub(super) fn is_slow(&self, now: Instant) -> bool {
        /// Longer than the gap between a healthy client's polls.
        const SLOW_READER_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);
        self.over_limit_since
            .is_some_and(|since| now.saturating_duration_since(since) >= SLOW_READER_TIMEOUT)
    }

    /// Restarts or clears the slow-reader timer if the outbox has shrunk below `before` bytes.
    fn record_read_progress(&mut self, before: usize, limit: usize) {
        let left = self.outbox.bytes();
        if self.over_limit_since.is_some() && left < before {
            self.over_limit_since = (left > limit).then(Instant::now);
        }
    }

    /// Returns whether output queued now would be written by the next flush.
    pub(crate) fn is_writable(&self) -> bool {
        match &self.websocket {
            Some(websocket) => !websocket.is_blocked(),
            None => self.poll.is_some(),
        }
    }
}
