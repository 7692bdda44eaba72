//! Output to clients: queues frames in outboxes, and flushes outboxes to WebSockets and poll
//! responses.

use super::ShardState;
use crate::{
    compression::compress_frame,
    event::{EncodedEvent, ExtraArgs},
    protocol::{engine, frame::Frame, reason::Reason},
    recovery::replay::{MissedEvent, Replay, ReplayFormat},
    shard::{
        connections::{OutboxLimits, QueueError},
        keys::ConnectionKey,
    },
    transport::outbox::DropPolicy,
};

impl ShardState {
    /// Queues a heartbeat ping. It skips a backlog or a polling client's queue, which may take so
    /// long to read that the client would time out.
    pub(super) fn send_ping(&mut self, key: ConnectionKey) {
        let connection = self.connections.get_mut(key);
        let Some(connection) = connection
            .filter(|connection| connection.websocket.is_none() || connection.has_backlog())
        else {
            return self.send_frames(key, &[engine::ping_frame()], DropPolicy::Never);
        };
        connection.queue_frame_at_front(engine::ping_frame(), &mut self.counters);
        self.schedule_flush(key);
    }

    /// Queues frames for a connection, and closes it if they do not fit.
    pub(super) fn send_frames(&mut self, key: ConnectionKey, frames: &[Frame], policy: DropPolicy) {
        self.send_frames_with(key, frames, compress_frame, policy);
    }

    /// Like `send_frames`, for frames of `event`, whose recipients share the work of compressing.
    pub(super) fn send_event_frames(
        &mut self,
        key: ConnectionKey,
        event: &EncodedEvent,
        frames: &[Frame],
        policy: DropPolicy,
    ) {
        self.send_frames_with(key, frames, |frame| event.compress_frame(frame), policy);
    }

    /// Returns whether a volatile event must be dropped, because the client cannot receive it now.
    pub(super) fn drops_volatile_event(&mut self, key: ConnectionKey) -> bool {
        let is_busy = self
            .connections
            .get(key)
            .is_some_and(|it| !it.is_writable());
        self.counters.volatile_frames_dropped += u64::from(is_busy);
        is_busy
    }

    fn send_frames_with(
        &mut self,
        key: ConnectionKey,
        frames: &[Frame],
        compress: impl Fn(&Frame) -> Frame,
        policy: DropPolicy,
    ) {
        let limits = self.outbox_limits();
        let Some(connection) = self.connections.get_mut(key) else {
            return;
        };
        let counters = &mut self.counters;
        let queued = connection.queue_frames(frames, compress, policy, limits, counters);
        self.schedule_flush_or_close(key, queued);
    }

    /// Marks a connection dirty after queueing, or handles the failure to queue.
    pub(super) fn schedule_flush_or_close(
        &mut self,
        key: ConnectionKey,
        queued: Result<(), QueueError>,
    ) {
        match queued {
            Ok(()) => self.schedule_flush(key),
            Err(error) => self.handle_queue_error(key, error),
        }
    }

    /// Queues an event with arguments that are one socket's own.
    pub(super) fn send_event_with_extra_args(
        &mut self,
        key: ConnectionKey,
        event: &EncodedEvent,
        extra: ExtraArgs<'_>,
    ) {
        let limits = self.outbox_limits();
        let Some(connection) = self.connections.get_mut(key) else {
            return;
        };
        let frames = event.frames_with_extra_args(extra, connection.per_message_deflate());
        let queued = connection.queue_event(frames, limits, &mut self.counters);
        self.schedule_flush_or_close(key, queued);
    }

    /// Queues stored events, whose frames are built as the client reads.
    pub(super) fn send_replay(
        &mut self,
        key: ConnectionKey,
        events: Vec<std::sync::Arc<MissedEvent>>,
        format: ReplayFormat,
    ) {
        if let Some(connection) = self.connections.get_mut(key) {
            let replay = Replay::new(events, format, connection.per_message_deflate());
            connection.queue_replay(replay, &mut self.counters);
            self.schedule_flush(key);
        }
    }

    /// Schedules a connection for the next flush.
    pub(super) fn schedule_flush(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connections.get_mut(key) else {
            return;
        };
        if self.delivery.schedule_flush(key, connection) {
            self.loop_status.wake_unless_running_step();
        }
    }

    /// Flushes replies to clients outside the regular flush, or between two of its slices.
    pub(in crate::shard) fn flush_replies(&mut self) {
        for key in self.delivery.take_connections_for_inline_flush() {
            self.flush_connection(key);
        }
    }

    /// Flushes a slice of connections.
    ///
    /// Kernel work between flushes evicts most of them from the CPU cache. A first pass of
    /// independent reads prefetches them all in parallel.
    pub(in crate::shard) fn flush_connections(&mut self, keys: &[ConnectionKey]) {
        let connections = keys.iter().filter_map(|key| self.connections.get(*key));
        let waiting = connections.filter(|it| it.has_writable_output()).count();
        std::hint::black_box(waiting);
        for key in keys {
            self.flush_connection(*key);
        }
    }

    /// Writes as much of a connection's outbox as its transport accepts now.
    pub(super) fn flush_connection(&mut self, key: ConnectionKey) {
        let (payload, limit) = (
            self.data_plane.settings.max_payload_bytes,
            self.data_plane.settings.max_outbox_bytes,
        );
        let Some(connection) = self.connections.get_mut(key) else {
            return;
        };
        if !connection.flush(payload, limit, &mut self.counters) {
            self.close_connection(key, Reason::TransportClose);
        }
    }

    /// Returns the limits for one client's outbox.
    pub(super) fn outbox_limits(&self) -> OutboxLimits {
        OutboxLimits::new(
            self.data_plane.settings.max_outbox_bytes,
            self.data_plane.settings.max_backlog_bytes,
        )
    }
}
