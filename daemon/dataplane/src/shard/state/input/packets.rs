//! Feeds packets and timeouts to a connection's state machine, and performs the resulting actions.

use std::time::Instant;

use crate::{
    event::AckReport,
    handler::ClientEvent,
    protocol::{
        DecodeError,
        engine::{self, RawMessage},
        frame::Frame,
        reason::Reason,
        socket,
    },
    shard::{
        connections::state_machine::{Action, IncomingPacket, PacketSource},
        keys::{ConnectionKey, SocketIndex},
        state::ShardState,
    },
    transport::outbox::DropPolicy,
};

impl ShardState {
    pub(super) fn handle_engine_packet(
        &mut self,
        key: ConnectionKey,
        packet: Result<engine::Packet<'_>, DecodeError>,
        via: PacketSource,
    ) {
        self.counters.packets_in += 1;
        let Some(connection) = self.connections.get_mut(key) else {
            return;
        };
        let mut actions = Vec::new();
        match packet {
            Ok(packet) => {
                connection.state_machine.on_engine_packet(
                    packet,
                    via,
                    &connection.options.timeouts,
                    Instant::now(),
                    &mut actions,
                );
            }
            Err(_) => connection
                .state_machine
                .on_malformed_packet(via, &mut actions),
        }
        self.apply_state_machine_actions(key, actions);
        self.connections.rearm_timer(key, &mut self.timers);
    }

    pub(in crate::shard) fn handle_connection_timers(&mut self, key: ConnectionKey, now: Instant) {
        let Some(connection) = self.connections.get_mut(key) else {
            return;
        };
        let mut actions = Vec::new();
        connection.state_machine.handle_expired_timers(
            &connection.options.timeouts,
            now,
            &mut actions,
        );
        self.apply_state_machine_actions(key, actions);
        self.connections.rearm_timer(key, &mut self.timers);
    }

    /// Performs the actions that a connection's state machine returned.
    fn apply_state_machine_actions(&mut self, key: ConnectionKey, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::SendPing => self.send_ping(key),
                Action::SendOnUpgradeProbe(frame) => self.send_on_upgrade_probe(key, frame),
                Action::AnswerPendingPoll => self.answer_poll_with_noop(key),
                Action::UpgradeToWebSocket => self.upgrade_to_websocket(key),
                Action::CloseUpgradeProbe => self.close_upgrade_probe(key),
                Action::Close(reason) => self.close_connection(key, reason),
                Action::JoinNamespace { namespace, auth } => {
                    self.handle_connect_packet(key, namespace, auth)
                }
                Action::LeaveNamespace { namespace } => {
                    self.handle_namespace_disconnect(key, &namespace)
                }
                Action::HandleEvent(incoming) => self.handle_client_event(key, incoming),
                Action::HandleAck(incoming) => self.handle_client_ack(key, incoming),
                Action::HandleRawMessage(message) => self.handle_raw_message(key, message),
            }
        }
    }

    /// Handles a client's DISCONNECT from a namespace.
    fn handle_namespace_disconnect(&mut self, key: ConnectionKey, namespace: &str) {
        match self.socket_in_namespace(key, namespace) {
            Some(index) => self.tear_down_socket(index, Reason::ClientDisconnect),
            None => {
                if let Some(connection) = self.connections.get_mut(key) {
                    connection
                        .connecting_namespaces
                        .retain(|name| **name != *namespace);
                }
            }
        }
        self.close_if_server_requested(key);
    }

    /// Passes a client's event to the handler or to its linked server.
    fn handle_client_event(&mut self, key: ConnectionKey, incoming: IncomingPacket) {
        self.counters.events_received += 1;
        let Some(index) = self.socket_in_namespace(key, &incoming.namespace) else {
            return self.close_connection(key, Reason::ParseError);
        };
        if self.sockets[index].pre_connect_buffer.is_some() {
            // The client sent an event before its CONNECT was answered.
            return self.close_connection(key, Reason::ParseError);
        }
        let Ok(event) = socket::parse_event(&incoming.json_payload) else {
            return self.close_connection(key, Reason::ParseError);
        };
        self.admin_reporter
            .report_received_event(&self.sockets[index], &incoming.json_payload);
        let handler = self.data_plane.client_handler.clone();
        let is_linked = self.sockets[index].linked_server_state.is_some();
        if is_linked && !handler.intercepts_linked_event(&incoming.namespace, &event.name) {
            return self.forward_event_to_server(key, index, incoming);
        }
        let attachments = &incoming.attachments;
        self.call_handler(index, |context| {
            let event = ClientEvent {
                event,
                attachments,
                ack_id: incoming.ack_id,
            };
            handler.on_client_event(context, event);
        });
    }

    /// Handles a client's acknowledgement. Unexpected ones are ignored.
    fn handle_client_ack(&mut self, key: ConnectionKey, incoming: IncomingPacket) {
        let Some(index) = self.socket_in_namespace(key, &incoming.namespace) else {
            return self.close_connection(key, Reason::ParseError);
        };
        let socket = &mut self.sockets[index];
        let call = incoming
            .ack_id
            .and_then(|id| socket.pending_acks.remove(&id));
        if let Some(call) = call {
            let response = (
                socket.id.clone(),
                incoming.json_payload,
                incoming.attachments,
            );
            let _ = call.report_tx.send(AckReport::SocketAcked(response));
        } else if socket.linked_server_state.is_some() {
            self.forward_ack_to_server(key, incoming);
        }
    }

    /// Handles a message on the raw Engine.IO endpoint.
    fn handle_raw_message(&mut self, key: ConnectionKey, message: RawMessage) {
        let frame = match self
            .data_plane
            .client_handler
            .clone()
            .on_raw_engine_io_message(message)
        {
            Some(RawMessage::Text(text)) => engine::encode_message(&text),
            Some(RawMessage::Binary(bytes)) => Frame::binary(&bytes),
            None => return,
        };
        self.send_frames(key, &[frame], DropPolicy::Never);
    }

    /// Returns a connection's socket in a namespace.
    pub(in crate::shard) fn socket_in_namespace(
        &self,
        key: ConnectionKey,
        namespace: &str,
    ) -> Option<SocketIndex> {
        let namespace = self.data_plane.room_index.namespaces.id_of(namespace)?;
        self.connections.get(key)?.socket_in_namespace(namespace)
    }
}
