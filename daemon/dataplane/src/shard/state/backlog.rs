//! Enforces the limits on a client's queued output.

use std::time::{Duration, Instant};

use tidings_common::rejection_log::{Cause, log_rejection};
use tidings_protocol::reason::Reason;

use super::ShardState;
use crate::{
    memory_budget::ShedAction,
    shard::{keys::ConnectionKey, metrics::ConnectOutcome, sockets::ClientBehind},
};

/// Age below which a connection that exceeds `limits.backlog` is told not to reconnect. Connecting
/// probably caused the burst, and would cause it again.
const RECONNECT_LOOP_WINDOW: Duration = Duration::from_secs(30);

impl ShardState {
    /// Closes the connections that have had a backlog for too long without reading any of it.
    pub(super) fn close_slow_readers(&mut self, now: Instant) {
        let soft_limit = self.data_plane.settings.max_outbox_bytes;
        for key in self
            .connections
            .sweep_queues(&mut self.counters.lagging_client_count)
        {
            let Some(connection) = self.connections.get_mut(key) else {
                continue;
            };
            let before = connection.queued_bytes();
            let written = connection.write_outbox_now(soft_limit);
            self.counters
                .update_outbox_bytes(before, connection.queued_bytes());
            match connection.is_slow_reader(now) {
                true => {
                    connection.record_slow_reader(&mut self.counters);
                    self.close_connection(key, Reason::SlowReader);
                }
                false => self.queue_output(|it| it.finish(key, written)),
            }
        }
    }

    /// Ends the sockets of a new connection with an error that follows its backlog, so that the
    /// client does not reconnect. Closes an older connection or an event stream as a slow reader.
    pub(super) fn handle_exceeded_backlog(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connections.get(key) else {
            return;
        };
        log_rejection(Cause::Backlog, || connection.handshake().ip.to_string());
        let sockets: Vec<_> = connection.socket_indexes().collect();
        if connection.age() > RECONNECT_LOOP_WINDOW
            || sockets.is_empty()
            || connection.handshake().is_sse
        {
            connection.record_slow_reader(&mut self.counters);
            return self.close_connection(key, Reason::SlowReader);
        }
        for index in sockets {
            let socket = &self.sockets[index];
            if !socket.is_connected() {
                self.metrics.record_connect_outcome(ConnectOutcome::Refused);
            }
            if let Some(connection) = self.connections.get_mut(key) {
                connection.queue_final_frames(&socket.encode_backlog_error(), &mut self.counters);
            }
            self.tear_down_socket(index, Reason::ServerDisconnect);
        }
        self.outboxes().schedule_flush(key);
    }

    /// Closes those of `clients` that this shard has, and frees their queues at once.
    pub(crate) fn shed_clients(&mut self, clients: &[ClientBehind]) {
        let shard = self.index;
        for client in clients.iter().filter(|it| it.shard == shard) {
            let Some(connection) = self.connections.get_mut(client.key) else {
                continue;
            };
            connection.reset_on_close_if_blocked();
            self.data_plane
                .memory_budget
                .record(ShedAction::CloseClient);
            self.close_connection(client.key, Reason::SlowReader);
        }
    }
}
