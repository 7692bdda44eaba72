//! Closes connections and sockets, and sends their final packets.
//!
//! **Invariant:** only `ShardState::close_connection` removes a connection, and only
//! `ShardState::tear_down_socket` removes a socket.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::atomic::Ordering::Relaxed,
};

use tidings_common::rejection_log;
use tidings_protocol::reason::Reason;

use super::ShardState;
use crate::{
    event::AckReport,
    shard::{
        keys::{ConnectionKey, SocketIndex},
        metrics::ConnectOutcome,
    },
};

/// Minimum age for a lost connection to earn a reconnect beyond its address's limit, so that a
/// client in a reconnect loop earns none.
const MIN_AGE_FOR_RATE_LIMIT_EXEMPTION: std::time::Duration = std::time::Duration::from_secs(3);

impl ShardState {
    /// Closes a connection: ends its sockets, shuts down its transport and removes its state.
    /// For some client libraries, the last two steps follow up to 2 s later.
    pub(crate) fn close_connection(&mut self, key: ConnectionKey, reason: Reason) {
        let is_forced_reconnect = matches!(
            reason,
            Reason::Unavailable | Reason::ShuttingDown | Reason::LoginExpired
        );
        if is_forced_reconnect
            && let Some(connection) = self.connections.get_mut(key)
            && !self.sockets.has_recoverable_socket(connection)
        {
            // The client must reconnect through no fault of its own.
            connection.refund_handshake_quota(&self.data_plane.limits);
        }
        if self.prepare_library_for_close(key, reason) {
            return;
        }
        self.drain_unread_input(key, reason);
        let Some(connection) = self.connections.get_mut(key) else {
            return;
        };
        for index in connection.begin_close() {
            self.tear_down_socket(index, reason);
        }
        let mut connection = self.connections.remove(key);
        self.metrics.remove_connection_on(connection.transport());
        connection.rearm_timer(key, &mut self.timers);
        self.metrics.connection_count.fetch_sub(1, Relaxed);
        self.metrics.record_connection_close(reason);
        let ip = connection.handshake().ip;
        if reason == Reason::RateLimited && !connection.is_exempt_from_handshake_limit() {
            rejection_log::log_rate_limited_ip(ip);
        }
        self.linked_clients
            .unbind_from_server(&mut connection, reason);
        self.connections
            .shut_down(connection, reason, &mut self.counters);
    }

    /// Removes a socket: notifies the handler, leaves its rooms, and releases its recovery record.
    pub(super) fn tear_down_socket(&mut self, index: SocketIndex, reason: Reason) {
        let Some(socket) = self.sockets.get_by_index(index) else {
            return;
        };
        let was_connected = socket.is_connected();
        if !was_connected && reason.is_transient() {
            self.metrics
                .record_connect_outcome(ConnectOutcome::Deferred);
        }
        if socket.connect_phase.is_known_to_app() {
            let handler = self.data_plane.client_handler.clone();
            let result = self
                .sockets
                .socket_view_for_handler(index, &self.connections)
                .map(|view| {
                    catch_unwind(AssertUnwindSafe(|| handler.on_disconnected(&view, reason)))
                });
            if result.is_some_and(|result| result.is_err()) {
                self.counters.handler_panic_count += 1;
            }
        }
        if was_connected {
            let rooms = || self.rooms.non_broadcast_rooms_of(index);
            self.admin_reporter
                .report_disconnected(socket, reason, rooms);
        }
        let servers = &self.data_plane.linked_servers;
        self.sockets.notify_server_of_disconnect(
            index,
            reason,
            &self.connections,
            &self.rooms,
            servers,
        );
        if self.sockets[index].must_save_skips(reason) {
            self.try_write_recovery_record(self.sockets.key_of(index));
        }
        self.memberships().leave_all(index);
        let socket = self.sockets.remove(index);
        if let Some(job) = self
            .recovery_tracker
            .uncommitted_removals_job(&socket, reason)
        {
            self.job_backlog.submit(job, None, &self.connections);
        }
        self.metrics.socket_count.fetch_sub(1, Relaxed);
        self.data_plane
            .room_index
            .namespaces
            .remove_socket(&socket.namespace_name);
        for call in socket.pending_acks.into_values() {
            let _ = call
                .report_tx
                .send(AckReport::SocketDisconnected(socket.id.clone()));
        }
        if let Some(record) = socket
            .recovery_state
            .and_then(|recovery| recovery.recovery_record)
        {
            self.recovery_tracker
                .remove_record_owner(record.owning_connection);
            self.recovery_tracker
                .release_record(record.key(), reason, &self.loop_status);
            if reason.is_recoverable()
                && let Some(connection) = self.connections.get_mut(socket.connection_key)
                && connection.age() >= MIN_AGE_FOR_RATE_LIMIT_EXEMPTION
            {
                let ip = connection.handshake().ip;
                let recovery = &self.data_plane.recovery_service;
                recovery
                    .reconnect_limit_exemptions()
                    .grant_exemption(ip, recovery.recovery_window());
            }
        }
        if let Some(connection) = self.connections.get_mut(socket.connection_key) {
            connection.remove_socket(index);
        }
    }
}
