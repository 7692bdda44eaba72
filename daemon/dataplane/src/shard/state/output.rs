//! Flushes outboxes to their transports, and closes the connections whose output fails.

use tidings_protocol::{frame::Frame, reason::Reason};

use super::ShardState;
use crate::{
    shard::{
        connections::QueueError,
        keys::ConnectionKey,
        outboxes::{Outboxes, QueueFailure, QueueResult},
    },
    transport::outbox::DropPolicy,
};

impl ShardState {
    #[inline]
    pub(super) fn outboxes(&mut self) -> Outboxes<'_> {
        Outboxes {
            data_plane: &self.data_plane,
            loop_status: &self.loop_status,
            rooms: &self.rooms,
            sockets: &mut self.sockets,
            connections: &mut self.connections,
            delivery: &mut self.delivery,
            counters: &mut self.counters,
        }
    }

    /// Queues frames for a connection, and closes it if they do not fit.
    pub(super) fn send_frames(&mut self, key: ConnectionKey, frames: &[Frame], policy: DropPolicy) {
        self.queue_output(|it| it.queue_frames(key, frames, policy));
    }

    /// Calls `queue` to add to a connection's outbox, and closes the connection if that fails.
    #[inline]
    pub(super) fn queue_output(&mut self, queue: impl FnOnce(&mut Outboxes<'_>) -> QueueResult) {
        if let Err(failure) = queue(&mut self.outboxes()) {
            self.handle_queue_failure(failure);
        }
    }

    /// Ends all sockets of a connection that could not take its output.
    #[cold]
    pub(super) fn handle_queue_failure(&mut self, QueueFailure { key, error }: QueueFailure) {
        match error {
            QueueError::StreamFailed => self.close_connection(key, Reason::TransportClose),
            QueueError::BacklogExceeded => self.handle_exceeded_backlog(key),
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
