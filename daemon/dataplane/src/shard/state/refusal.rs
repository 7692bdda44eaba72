//! Refuses clients so that each library retries if it should, and none floods the node.
//!
//! A refusal for good is a CONNECT_ERROR, after which the connection stays open, as in Socket.IO. A
//! transient one is a close, which some libraries need delayed or announced.

use std::{sync::Arc, time::Instant};

use tidings_protocol::{
    client_library::{RECONNECT_MARKER, Retry},
    frame::Frame,
    reason::Reason,
    socket,
};

use super::ShardState;
use crate::{
    connection_options::SOCKET_IO_CONNECT_TIMEOUT, shard::keys::ConnectionKey,
    transport::outbox::DropPolicy,
};

impl ShardState {
    /// Sends a CONNECT_ERROR, after which the client should not retry.
    pub(super) fn refuse_connect(&mut self, key: ConnectionKey, error_frame: Frame) {
        self.send_frames(key, &[error_frame], DropPolicy::Never);
        self.connections.hold_refused(key, &mut self.timers);
    }

    /// Closes a connection instead of answering its CONNECT, so that the client retries.
    pub(super) fn defer_connect(&mut self, key: ConnectionKey, namespace: &str, reason: Reason) {
        if let Some(connection) = self.connections.get_mut(key) {
            connection.begin_connect(namespace.into());
        }
        self.close_connection(key, reason);
    }

    /// Treats a client as refused that wants no namespace, and would only reconnect if it were
    /// closed.
    pub(super) fn hold_if_client_sends_no_connect(&mut self, key: ConnectionKey, now: Instant) {
        let needs_hold = self.connections.get(key).is_some_and(|it| {
            it.retry() == Retry::Immediately && it.has_timed_out_without_connect(now)
        });
        if needs_hold && !self.connections.is_refused(key) {
            self.connections.hold_refused(key, &mut self.timers);
        }
    }

    /// Closes the refused connections if other clients may need their place.
    pub(super) fn close_refused_if_crowded(&mut self, now: Instant) {
        if self.connections.refused_count() > 0 && self.data_plane.is_crowded() {
            for key in self.connections.refused_past_grace(now) {
                self.close_connection(key, Reason::ConnectTimeout);
            }
        }
    }

    /// Counts a refused connection again, because its client sends another CONNECT. Returns `false`
    /// if the node has no room for it.
    pub(super) fn try_readmit(&mut self, key: ConnectionKey) -> bool {
        if !self.connections.is_refused(key) {
            return true;
        }
        let has_room = self.data_plane.has_room_at_last_limit();
        if has_room {
            self.connections.unmark_refused(key);
            self.publish_metrics();
        }
        has_room
    }

    /// Does what the client's library needs before a close. Returns `true` if the close is delayed:
    /// the connection has then lost its sockets, and a timer closes it.
    pub(super) fn prepare_library_for_close(&mut self, key: ConnectionKey, reason: Reason) -> bool {
        let Some(connection) = self.connections.get(key) else {
            return false;
        };
        let is_deferral = reason.is_transient() && reason != Reason::SlowReader;
        let (needs_delay, error) = match connection.retry() {
            _ if connection.is_close_delayed() => (false, self.connections.take_final_error(key)),
            Retry::Never if is_deferral => {
                let error = self.announce_deferral(key, reason);
                (error.is_some(), error)
            }
            Retry::Immediately => {
                if reason == Reason::ConnectTimeout && connection.age() >= SOCKET_IO_CONNECT_TIMEOUT
                {
                    let exemptions = self
                        .data_plane
                        .recovery_service
                        .reconnect_limit_exemptions();
                    exemptions.expect_refused_client(connection.handshake().ip);
                }
                (is_deferral, None)
            }
            Retry::AfterBackoff | Retry::Never => (false, None),
        };
        // A draining node rejects the next handshake, which makes every library wait.
        if needs_delay
            && reason != Reason::ShuttingDown
            && self.try_delay_close(key, reason, error.clone())
        {
            return true;
        }
        if let Some(error) = error {
            self.send_frames(key, &[error], DropPolicy::Never);
        }
        false
    }

    /// If the client waits for its first namespace, sends the marker at which other libraries
    /// reconnect, and returns the CONNECT_ERROR for a client that stays.
    fn announce_deferral(&mut self, key: ConnectionKey, reason: Reason) -> Option<Frame> {
        let namespace = self.first_awaited_namespace(key)?;
        self.send_frames(key, &[Frame::text(RECONNECT_MARKER)], DropPolicy::Never);
        let (_, code) = reason.close_code_and_reason();
        let (message, data) = (
            format!("try again later: {code}"),
            format!(r#"{{"code":"{code}"}}"#),
        );
        Some(socket::encode_connect_error(
            &namespace,
            &message,
            Some(&data),
        ))
    }

    /// Returns the namespace that a client waits for, unless it is connected to any.
    fn first_awaited_namespace(&self, key: ConnectionKey) -> Option<Arc<str>> {
        let connection = self.connections.get(key)?;
        let mut sockets = connection
            .socket_indexes()
            .map(|index| &self.sockets[index]);
        let first = sockets.next();
        if first.into_iter().chain(sockets).any(|it| it.is_connected()) {
            return None;
        }
        let admitted = first.map(|it| it.namespace_name.clone());
        admitted.or_else(|| connection.undecided_namespace())
    }

    fn try_delay_close(
        &mut self,
        key: ConnectionKey,
        reason: Reason,
        error: Option<Frame>,
    ) -> bool {
        if !self
            .connections
            .try_delay_close(key, reason, error, &mut self.timers)
        {
            return false;
        }
        let sockets = self.connections.get_mut(key).map(|it| it.take_sockets());
        for index in sockets.into_iter().flatten() {
            self.tear_down_socket(index, reason);
        }
        if let Some(connection) = self.connections.get_mut(key) {
            self.linked_clients.unbind_from_server(connection, reason);
        }
        true
    }
}
