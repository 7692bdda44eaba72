//! Sends the CONNECT reply, then a recovered client's missed events, then the output buffered
//! during admission.

use std::sync::Arc;

use bytes::Bytes;

use crate::{
    cursor::slot::Position,
    event::{Delivery, EncodedEvent},
    protocol::{reason::Reason, socket},
    recovery::socket_state::Replay,
    shard::{
        connections::RateLimitClass,
        keys::{SocketIndex, SocketKey},
        metrics::ConnectOutcome,
        sockets::{BufferedItem, ConnectPhase},
        state::ShardState,
    },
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
        let Some(socket) = self.sockets.get(key) else {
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
        let Some(socket) = self.sockets.get_mut(key) else {
            return;
        };
        let user = socket.user.clone().unwrap_or_default();
        let connection = socket.connection;
        if let Some(recovery) = &mut socket.recovery {
            recovery.reset_cursor(cursor_before);
        }
        self.send_connect_reply(key);
        for missed in entries {
            let Some(socket) = self.sockets.get_mut(key) else {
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
        let Some(recovery) = self.sockets.recovery_mut(key) else {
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
            if let Some(connection) = self.connections.get_mut(connection) {
                connection.refund_handshake(&self.plane.limits);
            }
        } else if self
            .connections
            .get_mut(connection)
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
        let socket = self.sockets.at_mut(index);
        let Some(recovery) = socket.and_then(|socket| socket.recovery.as_mut()) else {
            return;
        };
        for (id, (room, position)) in received_copies {
            self.recovery.receive_copy(recovery, id, room, *position);
        }
    }

    /// Marks a socket as connected, delivers its buffered output, and notifies the handler.
    fn activate_socket(&mut self, key: SocketKey) {
        let Some(socket) = self.sockets.get_mut(key) else {
            return;
        };
        let connection = socket.connection;
        socket.phase = ConnectPhase::Admitted;
        let (items, disconnect) = socket
            .connect_buffer
            .take()
            .unwrap_or_default()
            .into_parts();
        self.metrics.record_connect(ConnectOutcome::Accepted);
        for item in items {
            match item {
                // `send_latest_value` below supplies each conflated room's value.
                BufferedItem::Emit(emit) if matches!(emit.delivery, Delivery::Conflated { .. }) => {
                }
                BufferedItem::Emit(emit) => self.deliver_to(key.index, &emit),
                BufferedItem::Frames(frames) => self.send(connection, &frames, DropPolicy::Never),
            }
            if !self.sockets.contains(key) {
                return;
            }
        }
        let namespace = self.sockets[key.index].namespace;
        let rooms: Vec<Arc<str>> = self.rooms.of(key.index).cloned().collect();
        for room in rooms {
            self.send_latest_value(key.index, namespace, &room);
            if !self.sockets.contains(key) {
                return;
            }
        }
        let describe = || {
            self.sockets
                .admin_view(key.index, &self.connections, &self.rooms)
        };
        self.admin.report_connected(describe);
        let handler = self.plane.handler.clone();
        self.call_handler(key.index, |context| handler.connected(context));
        if let Some(leave) = disconnect {
            self.send(connection, &[leave], DropPolicy::Never);
            if self.sockets.contains(key) {
                self.end_socket(key.index, Reason::ServerDisconnect);
            }
        }
        self.close_if_requested(connection);
    }
}
