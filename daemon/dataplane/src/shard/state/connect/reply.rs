//! Sends the CONNECT reply, then a recovered client's missed events, then the output buffered
//! during admission.

use std::{mem::take, sync::Arc};

use tidings_protocol::reason::Reason;

use crate::{
    event::DeliveryMode,
    recovery::{replay::ReplayFormat, socket_state::MissedEventsReplay},
    shard::{
        keys::SocketKey,
        metrics::ConnectOutcome,
        sockets::{BufferedItem, ConnectPhase},
        state::ShardState,
    },
    transport::outbox::DropPolicy,
};

impl ShardState {
    /// Completes a CONNECT for an admitted socket, replaying `missed` events if it recovered.
    pub(super) fn complete_connect(
        &mut self,
        key: SocketKey,
        missed: Option<Box<MissedEventsReplay>>,
    ) {
        let Some(socket) = self.sockets.get(key) else {
            return;
        };
        if let Some(connection) = self.connections.get_mut(socket.connection_key) {
            connection.on_connect_accepted();
        }
        let reply = socket.encode_connect_reply();
        self.send_frames(socket.connection_key, &[reply], DropPolicy::Never);
        match missed {
            Some(missed) => self.complete_recovery(key, *missed),
            None => self.activate_socket(key),
        }
    }

    /// Sends a recovered client the missed and the buffered events.
    fn complete_recovery(&mut self, key: SocketKey, mut replay: MissedEventsReplay) {
        let Some(socket) = self.sockets.get_mut(key) else {
            return;
        };
        socket.join_log.forget_oldest_rooms();
        let user = socket.user.clone().unwrap_or_default();
        let connection = socket.connection_key;
        let format = ReplayFormat {
            cursor: take(&mut replay.cursor_before_replay),
            ..socket.replay_format()
        };

        for (number, events) in take(&mut replay.catch_ups) {
            self.outboxes()
                .queue_replay(connection, events, format.for_catch_up(number));
        }
        self.outboxes()
            .queue_replay(connection, take(&mut replay.missed_events), format);
        let Some(recovery) = self.sockets.recovery_state_mut(key) else {
            return;
        };
        self.recovery_tracker
            .mark_multi_room_emits_received(recovery, &replay.received_multi_room_emits);
        recovery.finish_replay(replay);
        self.schedule_write_of_skips(key);
        let exemptions = self
            .data_plane
            .recovery_service
            .reconnect_limit_exemptions();
        let exempt_as = self
            .connections
            .get(connection)
            .and_then(|it| it.quota.recovery_key(&user));
        if exempt_as.is_some_and(|name| exemptions.try_exempt_recovery(name)) {
            if let Some(connection) = self.connections.get_mut(connection) {
                connection.refund_handshake_quota(&self.data_plane.limits);
            }
        } else if self.connections.get_mut(connection).is_some_and(|c| {
            let socket = self.sockets.get(key);
            let logged_in = socket.filter(|it| it.external_login().is_some());
            let user = logged_in.and_then(|it| it.user.as_deref());
            !c.handshake_quota(&self.data_plane.limits).settle(user)
        }) {
            return self.close_connection(connection, Reason::RateLimited);
        }
        self.activate_socket(key);
    }

    /// Marks a socket as connected, delivers its buffered output, and notifies the handler.
    fn activate_socket(&mut self, key: SocketKey) {
        let Some(socket) = self.sockets.get_mut(key) else {
            return;
        };
        let connection = socket.connection_key;
        socket.connect_phase = ConnectPhase::Admitted;
        let held = socket.held.for_connect.take().unwrap_or_default();
        let (items, disconnect) = held.into_parts();
        self.metrics
            .record_connect_outcome(ConnectOutcome::Accepted);
        for item in items {
            match item {
                // `send_latest_conflated_value` below supplies each conflated room's value.
                BufferedItem::Emit(emit)
                    if matches!(emit.delivery_mode, DeliveryMode::Conflated { .. }) => {}
                BufferedItem::Emit(emit) => {
                    self.deliver_to_socket(key.index, &emit);
                }
                BufferedItem::DirectFrames(frames) => {
                    self.queue_output(|it| it.queue_packet_in_order(key, frames, DropPolicy::Never))
                }
            }
            if !self.sockets.contains(key) {
                return;
            }
        }
        let namespace = self.sockets[key.index].namespace;
        let rooms: Vec<Arc<str>> = self.rooms.rooms_of_socket(key.index).cloned().collect();
        let is_linked = self.sockets[key.index].linked_server_state.is_some();
        for room in rooms {
            if is_linked {
                self.memberships().resend_presence_list(key.index, &room);
            }
            self.send_latest_conflated_value(key.index, namespace, &room);
            if !self.sockets.contains(key) {
                return;
            }
        }
        let describe = || {
            self.sockets
                .socket_view_for_admin_ui(key.index, &self.connections, &self.rooms)
        };
        self.admin_reporter.report_connected(describe);
        let handler = self.data_plane.client_handler.clone();
        self.call_handler(key.index, |context| handler.on_connected(context));
        self.report_recent_losses(key);
        if let Some(leave) = disconnect {
            self.send_disconnect(key, leave);
        }
        self.close_if_server_requested(connection);
    }
}
