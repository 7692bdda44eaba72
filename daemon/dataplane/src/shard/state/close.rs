//! Closes connections and sockets, and sends their final packets.
//!
//! **Invariant:** only `ShardState::close` removes a connection, and only `ShardState::end_socket`
//! removes a socket.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::atomic::Ordering::Relaxed,
};

use super::ShardState;
use crate::{
    event::AckReport,
    protocol::{
        reason::{Reason, Transport},
        socket,
    },
    rejection_log::{self, Cause},
    shard::{
        keys::{ConnectionKey, SocketIndex, SocketKey},
        metrics::ConnectOutcome,
        sockets::Socket,
        timers::TimerKey,
    },
    transport::outbox::DropPolicy,
};

/// Minimum age for a lost connection to earn a reconnect beyond its address's limit, so that a
/// client in a reconnect loop earns none.
const MIN_AGE_FOR_RECONNECT_ALLOWANCE: std::time::Duration = std::time::Duration::from_secs(3);

impl ShardState {
    /// Closes a connection: ends its sockets, shuts down its transport and removes its state.
    pub(crate) fn close(&mut self, key: ConnectionKey, reason: Reason) {
        let is_node_fault = matches!(reason, Reason::Unavailable | Reason::ShuttingDown);
        if is_node_fault
            && !self.may_recover(key)
            && let Some(connection) = self.connections.get_mut(key)
        {
            // The client must reconnect through no fault of its own.
            connection.refund_handshake(&self.plane.limits);
        }
        self.drain_unread(key, reason);
        let Some(connection) = self.connections.get_mut(key) else {
            return;
        };
        connection.machine.close();
        let sockets = std::mem::take(&mut connection.sockets);
        for (_, index) in sockets {
            self.end_socket(index, reason);
        }
        let mut connection = self.connections.remove(key);
        if connection.machine.transport() == Transport::Polling {
            self.counters.polling = self.counters.polling.saturating_sub(1);
        }
        self.timers
            .rearm(TimerKey::Connection(key), connection.timer_at, None);
        self.metrics.connections.fetch_sub(1, Relaxed);
        self.metrics.record_close(reason);
        let ip = connection.handshake.ip;
        match reason {
            Reason::RateLimited => rejection_log::log_rate_limited_ip(ip),
            Reason::SlowReader => {
                rejection_log::log_rejection(Cause::SlowReader, || ip.to_string())
            }
            _ => {}
        }
        self.linked.unbind(&mut connection, reason);
        self.counters
            .update_outbox_bytes(connection.queued_bytes(), 0);
        let max_payload_bytes = self.plane.settings.max_payload_bytes;
        self.connections
            .shut_down(connection, reason, max_payload_bytes);
    }

    /// Returns whether the connection has a connected socket that can recover, which exempts its
    /// reconnect from the limit.
    fn may_recover(&self, key: ConnectionKey) -> bool {
        let can_recover = |socket: &Socket| socket.is_connected() && socket.has_record();
        let connection = self.connections.get(key);
        connection.is_some_and(|it| self.sockets.of(it).any(can_recover))
    }

    /// Removes a socket: notifies the handler, leaves its rooms, and releases its recovery record.
    pub(super) fn end_socket(&mut self, index: SocketIndex, reason: Reason) {
        let Some(socket) = self.sockets.at(index) else {
            return;
        };
        let was_connected = socket.is_connected();
        if !was_connected && reason.is_transient() {
            self.metrics.record_connect(ConnectOutcome::Deferred);
        }
        if socket.phase.is_known_to_app() {
            let handler = self.plane.handler.clone();
            let result = self
                .sockets
                .view(index, &self.connections)
                .map(|view| catch_unwind(AssertUnwindSafe(|| handler.disconnected(&view, reason))));
            if result.is_some_and(|result| result.is_err()) {
                self.counters.panics += 1;
            }
        }
        if was_connected {
            let rooms = || self.rooms.named(index);
            self.admin.report_disconnected(socket, reason, rooms);
        }
        self.notify_disconnect(index, reason);
        for room in self.rooms.of(index) {
            if let Some((room_user, _)) = self.presence_entry(index, room) {
                self.plane.room_index.presence.leave(&room_user);
            }
        }
        for (namespace, room) in self.rooms.leave_all(index) {
            self.on_room_emptied(namespace, &room);
        }
        let socket = self.sockets.remove(index);
        self.metrics.sockets.fetch_sub(1, Relaxed);
        self.plane
            .room_index
            .namespaces
            .release(&socket.namespace_name);
        for call in socket.acks.into_values() {
            let _ = call
                .reports
                .send(AckReport::Disconnected(socket.id.clone()));
        }
        if let Some(record) = socket.recovery.and_then(|recovery| recovery.record) {
            self.recovery.remove_owner(record.owner);
            self.release_record(record.key(), reason);
            if reason.is_recoverable()
                && let Some(connection) = self.connections.get_mut(socket.connection)
                && connection.opened_at.elapsed() >= MIN_AGE_FOR_RECONNECT_ALLOWANCE
            {
                let ip = connection.handshake.ip;
                let recovery = &self.plane.recovery;
                recovery
                    .reconnect_allowance()
                    .expect_reconnect(ip, recovery.window());
            }
        }
        if let Some(connection) = self.connections.get_mut(socket.connection) {
            connection.sockets.retain(|(_, other)| *other != index);
        }
    }

    /// Disconnects a socket from its namespace, and closes the connection too if `close` is set.
    pub(crate) fn disconnect(&mut self, key: SocketKey, close: bool) {
        let Some(socket) = self.sockets.get(key) else {
            return;
        };
        let (connection, name) = (socket.connection, socket.namespace_name.clone());
        if socket.connect_buffer.is_some() {
            // A client that awaits its CONNECT reply ignores DISCONNECT and would wait forever.
            // Close instead, so that it retries.
            return self.close(connection, Reason::Unavailable);
        }
        self.send(connection, &[socket::disconnect(&name)], DropPolicy::Never);
        if self.sockets.contains(key) {
            self.end_socket(key.index, Reason::ServerDisconnect);
        }
        if close {
            self.close(connection, Reason::ForcedClose);
        }
    }
}
