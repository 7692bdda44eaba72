//! A connection's output: queues frames within the outbox limits, and writes them to the transport.

use bytes::Bytes;

use super::{
    backlog::{OutboxLimits, QueueError},
    connection::Connection,
};
use crate::{
    compression::{PerMessageDeflate, compress_frame},
    protocol::{
        engine,
        frame::{Frame, OutgoingFrame, total_websocket_len},
        poll_body::PollBody,
        poll_response::PollResponse,
    },
    recovery::replay::Replay,
    shard::metrics::LocalCounters,
    transport::{
        outbox::{DropPolicy, Outbox, PushOutcome},
        websocket::WriteStatus,
    },
};

impl Connection {
    /// Queues frames. Those that this connection gets compressed are passed through `compress`.
    /// Queues none of them if they do not fit.
    pub(crate) fn queue_frames(
        &mut self,
        frames: &[Frame],
        compress: impl Fn(&Frame) -> Frame,
        policy: DropPolicy,
        limits: OutboxLimits,
        counters: &mut LocalCounters,
    ) -> Result<(), QueueError> {
        counters.packets_out += frames.len() as u64;
        let before = self.outbox.queued_bytes();
        let pushed = match frames {
            [frame] => {
                let compressed = self.should_compress(frame).then(|| compress(frame));
                let frame = compressed.as_ref().unwrap_or(frame);
                self.queue_within_limits(limits, |outbox, limit| {
                    outbox.push(frame.clone(), policy, limit)
                })
            }
            // The frames of a binary event must stay together, so they are never replaced or
            // dropped.
            _ => {
                let encode = |frame| match self.should_compress(frame) {
                    true => compress(frame),
                    false => frame.clone(),
                };
                let compressed: Option<Vec<Frame>> = self
                    .per_message_deflate()
                    .map(|_| frames.iter().map(encode).collect());
                let frames = compressed.as_deref().unwrap_or(frames);
                self.queue_within_limits(limits, |outbox, limit| outbox.push_all(frames, limit))
            }
        };
        counters.update_outbox_bytes(before, self.outbox.queued_bytes());
        match pushed? {
            PushOutcome::Replaced => counters.conflated_values_replaced += 1,
            PushOutcome::Dropped => counters.volatile_frames_dropped += 1,
            PushOutcome::Queued | PushOutcome::Overflow => {}
        }
        Ok(())
    }

    /// Queues a buffer of concatenated WebSocket frames.
    pub(crate) fn queue_coalesced_frames(
        &mut self,
        bytes: &Bytes,
        limits: OutboxLimits,
        counters: &mut LocalCounters,
    ) -> Result<(), QueueError> {
        let before = self.outbox.queued_bytes();
        let queued = self.queue_within_limits(limits, |outbox, limit| {
            outbox.push_coalesced_frames(bytes.clone(), limit)
        });
        counters.update_outbox_bytes(before, self.outbox.queued_bytes());
        queued.map(drop)
    }

    /// Queues an event's text frame and its attachments, or none of them if they do not fit.
    pub(crate) fn queue_event(
        &mut self,
        (text, attachments): (OutgoingFrame, Vec<Frame>),
        limits: OutboxLimits,
        counters: &mut LocalCounters,
    ) -> Result<(), QueueError> {
        counters.packets_out += 1 + attachments.len() as u64;
        let before = self.outbox.queued_bytes();
        let len = text.websocket_len() + total_websocket_len(&attachments);
        let mut frames =
            std::iter::once(text).chain(attachments.into_iter().map(OutgoingFrame::from));
        let queued = self.queue_within_limits(limits, |outbox, limit| {
            outbox.push_group(&mut frames, len, limit)
        });
        counters.update_outbox_bytes(before, self.outbox.queued_bytes());
        queued.map(drop)
    }

    /// Queues a replay, which is exempt from the outbox limit.
    pub(crate) fn queue_replay(&mut self, replay: Replay, counters: &mut LocalCounters) {
        if self.websocket.as_ref().is_some_and(|it| it.is_closing()) {
            return;
        }
        let before = self.outbox.queued_bytes();
        self.outbox.push_replay(replay);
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

    /// Queues the last frames of a socket, regardless of the limits.
    pub(crate) fn queue_final_frames(&mut self, frames: &[Frame], counters: &mut LocalCounters) {
        let unlimited = OutboxLimits::new(0, 0);
        let _ = self.queue_frames(
            frames,
            compress_frame,
            DropPolicy::Never,
            unlimited,
            counters,
        );
    }

    /// Queues a frame ahead of all others, regardless of the limits.
    pub(crate) fn queue_frame_at_front(&mut self, frame: Frame, counters: &mut LocalCounters) {
        if self.websocket.as_ref().is_some_and(|it| it.is_closing()) {
            return;
        }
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
        let mut poll_response_bytes = 0;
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
                let body = PollBody::new(
                    self.outbox
                        .take_poll_response_frames(max_payload_bytes, self.max_poll_packets()),
                );
                poll_response_bytes = body.remaining_bytes();
                let post = self.post_response_written_rx.take();
                poll.send(PollResponse::Packets(body, post)).is_ok()
            }
            (None, poll) => {
                self.pending_poll = poll;
                true
            }
        };
        let (after, sent) = (self.outbox.queued_bytes(), self.outbox.take_sent_bytes());
        // A waiting poll shows that the client has read the previous response.
        if sent > 0 || (after == 0 && self.pending_poll.is_some()) {
            self.record_read_progress(soft_limit, poll_response_bytes);
        }
        counters.written_bytes += sent as u64;
        self.pace
            .on_flush(sent, after, &mut counters.lagging_client_count);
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
    /// outbox is written first. If the output still does not fit, the hard limit applies as long
    /// as the client keeps reading.
    fn queue_within_limits(
        &mut self,
        limits: OutboxLimits,
        mut push: impl FnMut(&mut Outbox, usize) -> PushOutcome,
    ) -> Result<PushOutcome, QueueError> {
        if self.websocket.as_ref().is_some_and(|it| it.is_closing()) {
            return Ok(PushOutcome::Queued);
        }
        let mut pushed = push(&mut self.outbox, limits.soft_bytes);
        if pushed == PushOutcome::Overflow && self.has_writable_output() {
            self.write_outbox_now(limits.soft_bytes)?;
            pushed = push(&mut self.outbox, limits.soft_bytes);
        }
        if pushed == PushOutcome::Overflow {
            pushed = push(
                &mut self.outbox,
                limits.raised_for(&self.options).hard_bytes,
            );
        }
        self.watch_backlog(limits.soft_bytes);
        match pushed {
            PushOutcome::Overflow => Err(QueueError::BacklogExceeded),
            pushed => Ok(pushed),
        }
    }

    /// Returns the number of packets that the client accepts in one poll response.
    pub(super) fn max_poll_packets(&self) -> usize {
        match self.handshake.accepts_unlimited_poll_packets {
            true => usize::MAX,
            false => engine::MAX_PACKETS_PER_POLL_RESPONSE,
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
