//! A connection's output: queues frames within the outbox limits, and writes them to the transport.

use bytes::Bytes;
use tidings_protocol::{
    engine,
    frame::{Frame, OutgoingFrame, total_websocket_len},
};

use super::{
    Connection,
    backlog::{OutboxLimits, QueueError},
};
use crate::{
    compression::{PerMessageDeflate, compress_frame},
    event::{EncodedEvent, ExtraArgs},
    recovery::replay::Replay,
    shard::{
        connections::{ConnectionTable, transport::ResponseLimits},
        keys::ConnectionKey,
        metrics::LocalCounters,
    },
    transport::outbox::{DropPolicy, Outbox, PushOutcome},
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
        if self.transport.divert_sse_replies(frames) {
            return Ok(());
        }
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
        pushed.map(|outcome| count_discarded_frame(outcome, counters))
    }

    /// Queues a buffer of concatenated frames. Requires `accepts_coalesced_frames`.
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

    /// Queues an event with one socket's own arguments, or no part of it if it does not fit.
    pub(crate) fn queue_event(
        &mut self,
        event: &EncodedEvent,
        extra: &ExtraArgs,
        policy: DropPolicy,
        limits: OutboxLimits,
        counters: &mut LocalCounters,
    ) -> Result<(), QueueError> {
        let (text, attachments) = match self.transport.is_sse() {
            true => (event.sse_frame(extra), Vec::new()),
            false => event.frames_with_extra_args(extra, self.per_message_deflate()),
        };
        counters.packets_out += 1 + attachments.len() as u64;
        let before = self.outbox.queued_bytes();
        // The frames of a binary event must stay together, as in `queue_frames`.
        let pushed = if policy == DropPolicy::Never || !attachments.is_empty() {
            let len = text.websocket_len() + total_websocket_len(&attachments);
            let mut frames =
                std::iter::once(text).chain(attachments.into_iter().map(OutgoingFrame::from));
            self.queue_within_limits(limits, |outbox, limit| {
                outbox.push_group(&mut frames, len, limit)
            })
        } else {
            self.queue_within_limits(limits, |outbox, limit| {
                outbox.push(text.clone(), policy, limit)
            })
        };
        counters.update_outbox_bytes(before, self.outbox.queued_bytes());
        pushed.map(|outcome| count_discarded_frame(outcome, counters))
    }

    /// Makes later conflated values follow everything that is queued now.
    pub(crate) fn pin_queued_values(&mut self) {
        self.outbox.pin_values();
    }

    /// Queues a replay, which is exempt from the outbox limit.
    pub(crate) fn queue_replay(&mut self, replay: Replay, counters: &mut LocalCounters) {
        if self.transport.is_closing() {
            return;
        }
        let before = self.outbox.queued_bytes();
        self.outbox.push_replay(replay);
        counters.update_outbox_bytes(before, self.outbox.queued_bytes());
    }

    /// Returns the compression that the transport has negotiated.
    pub(crate) fn per_message_deflate(&self) -> Option<PerMessageDeflate> {
        self.transport.per_message_deflate()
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

    /// Queues a heartbeat ping. It skips output that waits for the client, which may take so long
    /// to read that the client would time out.
    pub(crate) fn queue_ping(
        &mut self,
        limits: OutboxLimits,
        counters: &mut LocalCounters,
    ) -> Result<(), QueueError> {
        let ping = engine::ping_frame();
        if let Some(spacing) = self.transport.ping_spacing_mut() {
            spacing.on_timer_ping();
        }
        let is_behind = self.pace.is_behind() || self.has_backlog();
        self.pace.reads_in_steps &= is_behind;
        if self.transport.is_stream() && !is_behind {
            return self.queue_frames(&[ping], compress_frame, DropPolicy::Never, limits, counters);
        }
        self.queue_frame_at_front(ping, counters);
        Ok(())
    }

    /// Queues a frame ahead of all others, regardless of the limits.
    fn queue_frame_at_front(&mut self, frame: Frame, counters: &mut LocalCounters) {
        if self.transport.is_closing() {
            return;
        }
        let before = self.outbox.queued_bytes();
        self.outbox.push_front(frame);
        counters.packets_out += 1;
        counters.update_outbox_bytes(before, self.outbox.queued_bytes());
    }

    /// Writes as much of the outbox as the transport accepts now. Returns `false` if the transport
    /// is broken.
    fn flush(
        &mut self,
        max_payload_bytes: usize,
        soft_limit: usize,
        counters: &mut LocalCounters,
    ) -> bool {
        self.needs_flush = false;
        let before = self.outbox.queued_bytes();
        let outcome = self.transport.flush(&mut self.outbox, || {
            let pause = self.read_pause.as_ref();
            let is_early = pause.is_some_and(|it| it.is_post_about_to_complete());
            (!is_early).then(|| ResponseLimits::for_client(&self.handshake, max_payload_bytes))
        });
        let (after, sent) = (self.outbox.queued_bytes(), self.outbox.take_sent_bytes());
        // A waiting poll shows that the client has read the previous response.
        if sent > 0 || (after == 0 && self.transport.has_pending_request()) {
            self.record_read_progress(soft_limit, outcome.response_bytes);
        }
        counters.written_bytes += sent as u64;
        self.pace
            .on_flush(sent, after, &mut counters.lagging_client_count);
        counters.update_outbox_bytes(before, after);
        outcome.is_alive
    }

    /// Returns whether the transport can send several frames from one buffer.
    #[inline]
    pub(crate) fn accepts_coalesced_frames(&self) -> bool {
        self.transport.is_websocket()
    }

    /// Records that the connection is listed for a flush. Returns whether it already was.
    #[inline]
    pub(crate) fn mark_for_flush(&mut self) -> bool {
        std::mem::replace(&mut self.needs_flush, true)
    }

    /// Returns whether the connection is listed for a flush.
    pub(crate) fn needs_flush(&self) -> bool {
        self.needs_flush
    }

    /// Returns the number of bytes in the outbox.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.outbox.queued_bytes()
    }

    /// Returns whether there is output and a stream that can take it.
    fn has_writable_output(&self) -> bool {
        !self.outbox.is_empty() && self.transport.is_stream() && self.transport.is_writable()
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
        if self.transport.is_closing() {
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
}

impl ConnectionTable {
    /// Returns whether a volatile event must be dropped, because the client cannot receive it now.
    pub(crate) fn drops_volatile_event(
        &self,
        key: ConnectionKey,
        counters: &mut LocalCounters,
    ) -> bool {
        let is_busy = self.get(key).is_some_and(|it| !it.transport.is_writable());
        counters.volatile_frames_dropped += u64::from(is_busy);
        is_busy
    }

    /// Loads connections into the CPU cache before they are flushed. Kernel work between flushes
    /// evicts most of them, and a pass of independent reads fetches them all in parallel.
    pub(crate) fn prefetch(&self, keys: &[ConnectionKey]) {
        let connections = keys.iter().filter_map(|key| self.get(*key));
        std::hint::black_box(connections.filter(|it| it.has_writable_output()).count());
    }

    /// Flushes a connection, if it exists. Returns `false` if its transport is broken.
    #[inline]
    pub(crate) fn flush(&mut self, key: ConnectionKey, counters: &mut LocalCounters) -> bool {
        let (payload, limit) = (self.max_payload_bytes, self.outbox_limits.soft_bytes);
        let Some(connection) = self.get_mut(key) else {
            return true;
        };
        let is_alive = connection.flush(payload, limit, counters);
        if connection.needs_sweep() {
            self.keys_to_sweep.insert(key);
        }
        is_alive
    }
}

fn count_discarded_frame(outcome: PushOutcome, counters: &mut LocalCounters) {
    match outcome {
        PushOutcome::Replaced => counters.conflated_values_replaced += 1,
        PushOutcome::Dropped => counters.volatile_frames_dropped += 1,
        PushOutcome::Queued | PushOutcome::Overflow => {}
    }
}
