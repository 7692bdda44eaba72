//! A connection's output: queues frames within the outbox limits, and writes them to the transport.

use std::time::Instant;

use bytes::Bytes;

use super::connection::Connection;
use crate::{
    compression::{PerMessageDeflate, compress_frame},
    protocol::{engine, frame::Frame, poll_response::PollResponse, reason::Reason},
    shard::metrics::LocalCounters,
    transport::{
        outbox::{DropPolicy, Outbox, PushOutcome},
        websocket::WriteStatus,
    },
};

/// The hard limit as a multiple of the soft limit.
const HARD_TO_SOFT_LIMIT_RATIO: usize = 8;

/// Total bytes in a shard's outboxes above which the hard limit drops to the soft limit.
const SHARD_OUTBOX_BUDGET_BYTES: usize = 256 << 20;

/// Limits on the bytes queued for one client.
#[derive(Clone, Copy)]
pub(crate) struct OutboxLimits {
    /// Bytes that may stay queued indefinitely; 0 for no limit.
    soft_bytes: usize,
    /// Bytes that may be queued as long as the client keeps reading.
    hard_bytes: usize,
}

impl OutboxLimits {
    /// Returns the limits that apply while the shard's outboxes hold `shard_bytes` in total.
    pub(crate) fn new(soft_bytes: usize, shard_bytes: usize) -> Self {
        let factor = if shard_bytes < SHARD_OUTBOX_BUDGET_BYTES {
            HARD_TO_SOFT_LIMIT_RATIO
        } else {
            1
        };
        Self {
            soft_bytes,
            hard_bytes: soft_bytes.saturating_mul(factor),
        }
    }
}

impl Connection {
    /// Queues frames. Those that this connection gets compressed are passed through `compress`.
    /// Returns a reason to close the connection if they do not fit.
    pub(crate) fn queue_frames(
        &mut self,
        frames: &[Frame],
        compress: impl Fn(&Frame) -> Frame,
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
        let before = self.outbox.queued_bytes();
        let mut close_reason = None;
        for frame in frames {
            let compressed = self.should_compress(frame).then(|| compress(frame));
            let frame = compressed.as_ref().unwrap_or(frame);
            match self.queue_within_limits(limits, |outbox, limit| {
                outbox.push(frame.clone(), policy, limit)
            }) {
                Ok(PushOutcome::Replaced) => counters.conflated_values_replaced += 1,
                Ok(PushOutcome::Dropped) => counters.volatile_frames_dropped += 1,
                Ok(_) => {}
                Err(reason) => close_reason = Some(reason),
            }
        }
        counters.update_outbox_bytes(before, self.outbox.queued_bytes());
        close_reason
    }

    /// Queues a buffer of concatenated WebSocket frames. Returns a reason to close the connection
    /// if it does not fit.
    pub(crate) fn queue_coalesced_frames(
        &mut self,
        bytes: &Bytes,
        limits: OutboxLimits,
        counters: &mut LocalCounters,
    ) -> Option<Reason> {
        let before = self.outbox.queued_bytes();
        let queued = self.queue_within_limits(limits, |outbox, limit| {
            outbox.push_coalesced_frames(bytes.clone(), limit)
        });
        counters.update_outbox_bytes(before, self.outbox.queued_bytes());
        queued.err()
    }

    /// Queues replayed frames, which are exempt from the outbox limit.
    pub(crate) fn queue_replayed_frames(
        &mut self,
        frames: Vec<Frame>,
        limits: OutboxLimits,
        counters: &mut LocalCounters,
    ) {
        let before = self.outbox.queued_bytes();
        for mut frame in frames {
            if self.should_compress(&frame) {
                frame = compress_frame(&frame);
            }
            // Cannot fail: the history's limits bound a replay.
            let _ = self.queue_within_limits(limits, |outbox, _| {
                outbox.push_replayed_frame(frame.clone())
            });
        }
        counters.update_outbox_bytes(before, self.outbox.queued_bytes());
    }

    /// Returns the compression that the connection's WebSocket has negotiated.
    pub(crate) fn per_message_deflate(&self) -> Option<PerMessageDeflate> {
        self.websocket.as_ref()?.per_message_deflate()
    }

    fn should_compress(&self, frame: &Frame) -> bool {
        self.per_message_deflate()
            .is_some_and(|it| it.applies_to(frame))
    }

    /// Queues a frame ahead of all others.
    pub(crate) fn queue_frame_at_front(&mut self, frame: Frame, counters: &mut LocalCounters) {
        let before = self.outbox.queued_bytes();
        self.outbox.push_front(frame);
        counters.packets_out += 1;
        counters.update_outbox_bytes(before, self.outbox.queued_bytes());
    }

    /// Writes as much of the outbox as the transport accepts now. Returns `false` if the transport
    /// is broken.
    pub(crate) fn flush(
        &mut self,
        max_payload_bytes: usize,
        soft_limit: usize,
        counters: &mut LocalCounters,
    ) -> bool {
        self.needs_flush = false;
        let before = self.outbox.queued_bytes();
        let pause = &self.read_pause;
        let is_early = || {
            pause
                .as_ref()
                .is_some_and(|it| it.is_post_about_to_complete())
        };
        let alive = match (&mut self.websocket, self.pending_poll.take()) {
            (Some(websocket), _) => {
                websocket.is_write_blocked()
                    || websocket.write_outbox(&mut self.outbox) != WriteStatus::StreamFailed
            }
            (None, Some(poll)) if !self.outbox.is_empty() && !is_early() => {
                let body = self.take_poll_response_body(max_payload_bytes);
                let post = self.post_response_written_rx.take();
                poll.send(PollResponse::Packets(body, post)).is_ok()
            }
            (None, poll) => {
                self.pending_poll = poll;
                true
            }
        };
        let after = self.outbox.queued_bytes();
        self.update_slow_reader_timer(before + self.bytes_written_outside_flush, soft_limit);
        let written =
            before.saturating_sub(after) + std::mem::take(&mut self.bytes_written_outside_flush);
        counters.written_bytes += written as u64;
        counters.update_outbox_bytes(before, after);
        alive
    }

    /// Returns the number of bytes in the outbox.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.outbox.queued_bytes()
    }

    /// Returns whether there is output and a WebSocket that can take it.
    pub(crate) fn has_writable_output(&self) -> bool {
        !self.outbox.is_empty()
            && self
                .websocket
                .as_ref()
                .is_some_and(|it| !it.is_write_blocked())
    }

    /// Queues output by calling `push` with a byte limit. Does nothing after a close frame.
    ///
    /// One turn may produce more than the soft limit for a healthy client, so on overflow the
    /// outbox is written first. If the output still does not fit, the hard limit applies for a
    /// while. An error is the reason to close the connection.
    fn queue_within_limits(
        &mut self,
        limits: OutboxLimits,
        mut push: impl FnMut(&mut Outbox, usize) -> PushOutcome,
    ) -> Result<PushOutcome, Reason> {
        if self.websocket.as_ref().is_some_and(|it| it.is_closing()) {
            return Ok(PushOutcome::Queued);
        }
        let pushed = push(&mut self.outbox, limits.soft_bytes);
        if pushed != PushOutcome::Overflow {
            return Ok(pushed);
        }
        if let Some(websocket) = self.websocket.as_mut().filter(|it| !it.is_write_blocked()) {
            let before = self.outbox.queued_bytes();
            let written = websocket.write_outbox(&mut self.outbox);
            self.bytes_written_outside_flush += before.saturating_sub(self.outbox.queued_bytes());
            if written == WriteStatus::StreamFailed {
                return Err(Reason::TransportClose);
            }
            let pushed = push(&mut self.outbox, limits.soft_bytes);
            if pushed != PushOutcome::Overflow {
                return Ok(pushed);
            }
        }
        let now = Instant::now();
        self.over_outbox_limit_since.get_or_insert(now);
        if self.is_slow_reader(now) {
            return Err(Reason::SlowReader);
        }
        match push(&mut self.outbox, limits.hard_bytes) {
            PushOutcome::Overflow => Err(Reason::SlowReader),
            pushed => Ok(pushed),
        }
    }

    /// Takes the body of a poll response, with at most `payload` bytes unless it is a single
    /// packet.
    pub(super) fn take_poll_response_body(&mut self, payload: usize) -> Bytes {
        let max_packets = match self.handshake.accepts_unlimited_poll_packets {
            true => usize::MAX,
            false => engine::MAX_PACKETS_PER_POLL_RESPONSE,
        };
        engine::encode_polling_payload(&self.outbox.take_poll_response_frames(payload, max_packets))
    }

    /// Returns whether the outbox has been over the soft limit for too long without progress.
    pub(super) fn is_slow_reader(&self, now: Instant) -> bool {
        /// Time over the soft limit without progress after which a client is a slow reader. Longer
        /// than the gap between a healthy client's polls.
        const SLOW_READER_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);
        self.over_outbox_limit_since
            .is_some_and(|since| now.saturating_duration_since(since) >= SLOW_READER_TIMEOUT)
    }

    /// Restarts or clears the slow-reader timer if the outbox has shrunk below `before` bytes.
    fn update_slow_reader_timer(&mut self, before: usize, limit: usize) {
        let left = self.outbox.queued_bytes();
        if self.over_outbox_limit_since.is_some() && left < before {
            self.over_outbox_limit_since = (left > limit).then(Instant::now);
        }
    }

    /// Returns whether output queued now would be written by the next flush.
    pub(crate) fn is_writable(&self) -> bool {
        match &self.websocket {
            Some(websocket) => !websocket.is_write_blocked(),
            None => self.pending_poll.is_some(),
        }
    }
}
