//! Sends the CONNECT reply, then a recovered client's missed events, then the output buffered
//! during admission.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;

use super::{
    app_admission::ConnectPhase,
    command::{ConnectOutcome, ConnectionKey, SocketKey},
    connection::RateLimitClass,
    rooms::SocketIndex,
    state::{BufferedItem, ConnectBuffer, ShardState},
};
use crate::{
    cursor::slot::Position,
    event::{Delivery, EncodedEvent},
    limits::window::WINDOW_MS,
    protocol::{reason::Reason, socket},
    recovery::socket_state::Replay,
    transport::outbox::DropPolicy,
};

impl ShardState {
    /// Completes a CONNECT for an admitted socket, replaying `missed` events if it recovered.
    pub(super) fn complete_connect(&mut self, key: SocketKey, missed: Option<Box<Replay>>) {
        match missed {
            Some(missed) => self.complete_recovery(key, *missed),
            None => {
                self.send_connect_reply(key);
                self.activate_socket(key);
            }
        }
    }

    fn send_connect_reply(&mut self, key: SocketKey) {
        let Some(socket) = self.socket(key) else {
            return;
        };
        let own = || socket.linked.as_ref().and_then(|linked| linked.pid.clone());
        let pid = socket
            .record()
            .map(|record| record.pid.clone())
            .or_else(own);
        let reply = socket::connect(&socket.namespace_name, &socket.id, pid.as_deref());
        let connection = socket.connection;
        self.send(connection, &[reply], DropPolicy::Never);
    }

    /// Replies to a recovered client with its previous ids, then sends the missed and the buffered
    /// events.
    fn complete_recovery(&mut self, key: SocketKey, replay: Replay) {
        let Replay {
            cursor_before,
            entries,
            cursor_after,
            received_copies,
            replayed_upto,
            ..
        } = replay;
        let Some(socket) = self.socket(key) else {
            return;
        };
        let user = socket.user.clone().unwrap_or_default();
        let connection = socket.connection;
        if let Some(recovery) = &mut socket.recovery {
            recovery.reset_cursor(cursor_before);
        }
        self.send_connect_reply(key);
        for missed in entries {
            let Some(socket) = self.socket(key) else {
                return;
            };
            let Some(recovery) = &mut socket.recovery else {
                return;
            };
            recovery.set_position(missed.offset);
            let body = EncodedEvent::new(&socket.namespace_name, &missed.event, None);
            let frames = body.frames_with_cursor(recovery.cursor());
            self.send_replay(connection, frames);
        }
        let Some(recovery) = self.recovery_state(key) else {
            return;
        };
        recovery.finish_replay(cursor_after, replayed_upto);
        self.mark_copies_received(key.index, &received_copies);
        if self
            .plane
            .recovery
            .reconnect_allowance()
            .try_free_recovery(&user)
        {
            self.refund_handshake(connection);
        } else if self
            .connection(connection)
            .is_some_and(|c| c.rate_limit_class == RateLimitClass::RecoveryOnly)
        {
            return self.close(connection, Reason::RateLimited);
        }
        self.activate_socket(key);
    }

    /// Marks copied emits as received, so that the socket gets no further copy of them.
    fn mark_copies_received(
        &mut self,
        index: SocketIndex,
        received_copies: &[(Bytes, (Arc<str>, Position))],
    ) {
        let socket = self.sockets.get_mut(index as usize);
        let Some(recovery) = socket.and_then(|socket| socket.recovery.as_mut()) else {
            return;
        };
        for (id, (room, position)) in received_copies {
            let number = self.copies.emit_number(id, room, *position, Instant::now());
            recovery
                .received_copies
                .insert(number, self.copies.oldest());
        }
    }

    /// Refunds a connection's handshake after a successful recovery or a failure of this node.
    pub(super) fn refund_handshake(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connection(key) else {
            return;
        };
        // After one window the hit has expired, and a refund would remove another client's.
        let counts = connection.opened_at.elapsed() < Duration::from_millis(WINDOW_MS);
        if std::mem::replace(&mut connection.rate_limit_class, RateLimitClass::Exempt)
            == RateLimitClass::Counted
            && counts
        {
            let ip = connection.handshake.ip;
            self.plane
                .limits
                .refund_handshake(ip, crate::clock::now_ms());
        }
    }

    /// Marks a socket as connected, delivers its buffered output, and notifies the handler.
    fn activate_socket(&mut self, key: SocketKey) {
        let Some(socket) = self.socket(key) else {
            return;
        };
        let connection = socket.connection;
        socket.phase = ConnectPhase::Admitted;
        let ConnectBuffer {
            items, disconnect, ..
        } = socket.connect_buffer.take().unwrap_or_default();
        self.metrics.record_connect(ConnectOutcome::Accepted);
        for item in items {
            match item {
                // `send_latest_value` below supplies each conflated room's value.
                BufferedItem::Emit(emit) if matches!(emit.delivery, Delivery::Conflated { .. }) => {
                }
                BufferedItem::Emit(emit) => self.deliver_to(key.index, &emit),
                BufferedItem::Frames(frames) => self.send(connection, &frames, DropPolicy::Never),
            }
            if self.socket(key).is_none() {
                return;
            }
        }
        let namespace = self.sockets[key.index as usize].namespace;
        let rooms: Vec<Arc<str>> = self.rooms.of(key.index).cloned().collect();
        for room in rooms {
            self.send_latest_value(key.index, namespace, &room);
            if self.socket(key).is_none() {
                return;
            }
        }
        self.report_connected(key.index);
        let handler = self.plane.handler.clone();
        self.call_handler(key.index, |context| handler.connected(context));
        if let Some(leave) = disconnect {
            self.send(connection, &[leave], DropPolicy::Never);
            if self.socket(key).is_some() {
                self.end_socket(key.index, Reason::ServerDisconnect);
            }
        }
        self.close_if_requested(connection);
    }
}
