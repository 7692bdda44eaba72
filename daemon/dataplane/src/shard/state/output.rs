//! Output to clients: queues frames in outboxes, and flushes outboxes to their transports.

use tidings_protocol::{frame::Frame, reason::Reason};

use super::ShardState;
use crate::{
    compression::compress_frame,
    recovery::replay::{MissedEvent, Replay, ReplayFormat},
    shard::{
        connections::{Connection, OutboxLimits, QueueError},
        keys::ConnectionKey,
        metrics::LocalCounters,
    },
    transport::outbox::DropPolicy,
};

impl ShardState {
    /// Queues frames for a connection, and closes it if they do not fit.
    pub(super) fn send_frames(&mut self, key: ConnectionKey, frames: &[Frame], policy: DropPolicy) {
        self.queue_output(key, |connection, limits, counters| {
            connection.queue_frames(frames, compress_frame, policy, limits, counters)
        });
    }

    /// Calls `queue` to add to a connection's outbox, and closes the connection if that fails.
    pub(super) fn queue_output(
        &mut self,
        key: ConnectionKey,
        queue: impl FnOnce(&mut Connection, OutboxLimits, &mut LocalCounters) -> Result<(), QueueError>,
    ) {
        let limits = self.connections.outbox_limits();
        if let Some(connection) = self.connections.get_mut(key) {
            let queued = queue(connection, limits, &mut self.counters);
            self.schedule_flush_or_close(key, queued);
        }
    }

    /// Marks a connection dirty after queueing, or handles the failure to queue.
    pub(super) fn schedule_flush_or_close(
        &mut self,
        key: ConnectionKey,
        queued: Result<(), QueueError>,
    ) {
        match queued {
            Ok(()) => self.schedule_flush(key),
            Err(QueueError::StreamFailed) => self.close_connection(key, Reason::TransportClose),
            Err(QueueError::BacklogExceeded) => self.handle_exceeded_backlog(key),
        }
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

    /// Writes as much of a connection's outbox as its transport accepts now.
    pub(in crate::shard) fn flush_connection(&mut self, key: ConnectionKey) {
        if !self.connections.flush(key, &mut self.counters) {
            self.close_connection(key, Reason::TransportClose);
        }
    }
}
