//! Closes connections and sockets, and sends their final packets.
//!
//! **Invariant:** only `ShardState::close` removes a connection, and only `ShardState::end_socket`
//! removes a socket.

use std::{
    collections::VecDeque,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::atomic::Ordering::Relaxed,
    time::Instant,
};

use super::{
    command::{ConnectOutcome, ConnectionKey, SocketKey},
    connection::Connection,
    rooms::SocketIndex,
    state::{FinalResponses, ShardState},
    timers::TimerKey,
};
use crate::{
    event::AckReport,
    protocol::{
        engine,
        poll_response::{PollResponse, Rejection},
        reason::{Reason, Transport},
    },
    rejection_log::{self, Cause},
    transport::outbox::{DropPolicy, Outbox},
};

/// Time for which a closed polling connection's final responses can still be fetched.
const FINAL_POLL_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);

/// Minimum age for a lost connection to earn a reconnect beyond its address's limit, so that a
/// client in a reconnect loop earns none.
const MIN_AGE_FOR_RECONNECT_ALLOWANCE: std::time::Duration = std::time::Duration::from_secs(3);

impl ShardState {
    /// Closes a connection: ends its sockets, shuts down its transport and removes its state.
    pub(crate) fn close(&mut self, key: ConnectionKey, reason: Reason) {
        let is_node_fault = matches!(reason, Reason::Unavailable | Reason::ShuttingDown);
        if is_node_fault && !self.may_recover(key) {
            // The client must reconnect through no fault of its own.
            self.refund_handshake(key);
        }
        self.drain_unread(key, reason);
        let Some(connection) = self.connection(key) else {
            return;
        };
        let is_upgrading = connection.machine.is_upgrading();
        connection.machine.close();
        let sockets = std::mem::take(&mut connection.sockets);
        for (_, index) in sockets {
            self.end_socket(index, reason);
        }
        let slot = key as u32 as usize;
        let mut connection = self.connections.remove(slot);
        if connection.machine.transport() == Transport::Polling {
            self.counters.polling = self.counters.polling.saturating_sub(1);
        }
        self.timers
            .rearm(TimerKey::Connection(key), connection.timer_at, None);
        self.by_sid.remove(&connection.sid);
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
        if let Some(binding) = connection.server_binding.take() {
            self.unbind_server(&binding, connection.info(), reason);
        }
        self.counters
            .update_outbox_bytes(connection.outbox.bytes(), 0);
        // Every client library reconnects at once if the stream ends without a close frame.
        let sends_close_frame = connection.handshake.reads_close_frame || !reason.is_transient();
        let close_code = sends_close_frame.then(|| reason.close_code());
        if let Some(probe) = connection.probe.take() {
            let (websocket, outbox) = *probe;
            match is_upgrading {
                true => {
                    // No poll is pending during an upgrade, so send the final packets on the
                    // WebSocket. Without them the client would reconnect.
                    let last = match reason == Reason::ForcedClose {
                        true => connection.outbox.clone(),
                        false => Outbox::default(),
                    };
                    self.closing_websockets
                        .close_after_upgrade(websocket, outbox, last, close_code);
                }
                false => self.closing_websockets.close(websocket, outbox, None),
            }
        }
        match connection.websocket.take() {
            Some(websocket) => {
                let mut outbox = connection.outbox;
                // A slow reader would not read the backlog, and a replaced client gets it on its
                // new connection.
                if matches!(reason, Reason::SlowReader | Reason::Replaced) {
                    outbox.discard_unstarted();
                }
                self.closing_websockets
                    .close(*websocket, outbox, close_code);
            }
            None => self.end_polling(connection, reason),
        }
    }

    /// Returns whether the connection has a connected socket that can recover, which exempts its
    /// reconnect from the limit.
    fn may_recover(&self, key: ConnectionKey) -> bool {
        let mut sockets = self.sockets_of(key);
        sockets.any(|socket| socket.connect_buffer.is_none() && socket.has_record())
    }

    fn end_polling(&mut self, mut connection: Connection, reason: Reason) {
        /// The full window of the handshake limit.
        const RATE_LIMIT_WINDOW: std::time::Duration = std::time::Duration::from_secs(60);
        let payload = self.plane.settings.max_payload_bytes;
        let mut responses = VecDeque::new();
        // Send packets and the close in separate responses. Clients process a close before the
        // packets next to it, and would miss the reason.
        while keeps_final_responses(reason) && !connection.outbox.is_empty() {
            let last = connection.take_poll(payload);
            responses.push_back(PollResponse::Packets(last, None));
        }
        // A poll may have been in transit when the client sent its close packet.
        let poll_crossed_close =
            connection.machine.is_closed_by_client() && connection.poll.is_none();
        // python-socketio does not reconnect after a close packet, but every client does after an
        // HTTP error.
        let rejection = match reason {
            Reason::ShuttingDown => Some(Rejection::ShuttingDown),
            Reason::Unavailable => Some(Rejection::Unavailable),
            _ => None,
        };
        let end = |packet| PollResponse::Packets(engine::encode_payload(&[packet]), None);
        match reason {
            _ if rejection.is_some() => {}
            Reason::TransportClose => responses.push_back(end(engine::noop())),
            Reason::RateLimited => {
                responses.push_back(PollResponse::Rejected(Rejection::RateLimited(
                    RATE_LIMIT_WINDOW,
                )));
            }
            _ => responses.push_back(end(engine::close())),
        }
        if let Some(poll) = connection.poll.take() {
            let fallback = || PollResponse::Rejected(rejection.unwrap_or(Rejection::UnknownSid));
            let _ = poll.send(responses.pop_front().unwrap_or_else(fallback));
        }
        if (poll_crossed_close || keeps_final_responses(reason)) && !responses.is_empty() {
            let expires_at = Instant::now() + FINAL_POLL_TIMEOUT;
            self.final_responses.insert(
                connection.sid,
                FinalResponses {
                    responses,
                    expires_at,
                },
            );
        }
    }

    /// Takes the next final response of a closed polling connection.
    pub(crate) fn take_final_response(&mut self, sid: &str) -> Option<PollResponse> {
        let pending = self.final_responses.get_mut(sid)?;
        let response = pending.responses.pop_front();
        if pending.responses.is_empty() {
            self.final_responses.remove(sid);
        }
        response
    }

    /// Removes a socket: notifies the handler, leaves its rooms, and releases its recovery record.
    pub(super) fn end_socket(&mut self, index: SocketIndex, reason: Reason) {
        let Some(socket) = self.sockets.get(index as usize) else {
            return;
        };
        let was_connected = socket.connect_buffer.is_none();
        if !was_connected && reason.is_transient() {
            self.metrics.record_connect(ConnectOutcome::Deferred);
        }
        if socket.phase.is_known_to_app() {
            let handler = self.plane.handler.clone();
            let result = self.with_view(index, |view| {
                catch_unwind(AssertUnwindSafe(|| handler.disconnected(&view, reason)))
            });
            if result.is_some_and(|result| result.is_err()) {
                self.counters.panics += 1;
            }
        }
        if was_connected {
            self.report_disconnected(index, reason);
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
        let socket = self.sockets.remove(index as usize);
        self.metrics.sockets.fetch_sub(1, Relaxed);
        self.plane
            .room_index
            .namespaces
            .release(&socket.namespace_name);
        if self.by_id.get(&socket.id) == Some(&index) {
            self.by_id.remove(&socket.id);
        }
        for call in socket.acks.into_values() {
            let _ = call
                .reports
                .send(AckReport::Disconnected(socket.id.clone()));
        }
        if let Some(record) = socket.recovery.and_then(|following| following.record) {
            self.by_record_owner.remove(&record.owner.connection);
            self.release_record(record.key(), reason);
            if reason.is_recoverable()
                && let Some(connection) = self.connection(socket.connection)
                && connection.opened_at.elapsed() >= MIN_AGE_FOR_RECONNECT_ALLOWANCE
            {
                let ip = connection.handshake.ip;
                let recovery = &self.plane.recovery;
                recovery
                    .reconnect_allowance()
                    .expect_reconnect(ip, recovery.window());
            }
        }
        if let Some(connection) = self.connection(socket.connection) {
            connection.sockets.retain(|(_, other)| *other != index);
        }
    }

    /// Disconnects a socket from its namespace, and closes the connection too if `close` is set.
    pub(crate) fn disconnect(&mut self, key: SocketKey, close: bool) {
        let Some(socket) = self.socket(key) else {
            return;
        };
        let (connection, name) = (socket.connection, socket.namespace_name.clone());
        if socket.connect_buffer.is_some() {
            // A client that awaits its CONNECT reply ignores DISCONNECT and would wait forever.
            // Close instead, so that it retries.
            return self.close(connection, Reason::Unavailable);
        }
        self.send(
            connection,
            &[crate::protocol::socket::disconnect(&name)],
            DropPolicy::Never,
        );
        if self.socket(key).is_some() {
            self.end_socket(key.index, Reason::ServerDisconnect);
        }
        if close {
            self.close(connection, Reason::ForcedClose);
        }
    }
}

/// Returns whether a client that is between polls should still receive its final packets.
fn keeps_final_responses(reason: Reason) -> bool {
    matches!(
        reason,
        Reason::ForcedClose
            | Reason::RateLimited
            | Reason::Replaced
            | Reason::ShuttingDown
            | Reason::Unavailable
    )
}
