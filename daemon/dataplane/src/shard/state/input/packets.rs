//! Feeds packets and timeouts to a connection's state machine, and performs the resulting actions.

use std::time::{Duration, Instant};

use tidings_protocol::{
    DecodeError,
    engine::{self, RawMessage},
    frame::Frame,
    reason::Reason,
    socket,
};

use crate::{
    event::AckReport,
    handler::ClientEvent,
    shard::{
        connections::{
            Connection,
            state_machine::{Action, IncomingPacket, PacketSource},
        },
        keys::ConnectionKey,
        state::ShardState,
    },
    transport::outbox::DropPolicy,
};

/// Longest pause in reading after a slow event, whose time may include a suspension of the process.
const MAX_YIELD: Duration = Duration::from_millis(100);

impl ShardState {
    pub(in crate::shard) fn handle_engine_packet(
        &mut self,
        key: ConnectionKey,
        packet: Result<engine::Packet<'_>, DecodeError>,
        via: PacketSource,
    ) {
        self.counters.packets_in += 1;
        let Some(connection) = self.connections.get_mut(key) else {
            return;
        };
        let actions = connection.handle_packet(packet, via);
        self.apply_state_machine_actions(key, actions);
        self.connections.rearm_timer(key, &mut self.timers);
    }

    pub(in crate::shard) fn handle_connection_timers(&mut self, key: ConnectionKey, now: Instant) {
        self.hold_if_client_sends_no_connect(key, now);
        let Some(connection) = self.connections.get_mut(key) else {
            return;
        };
        connection.extend_upgrade_for_download(now);
        let actions = connection.handle_expired_timers(now);
        self.apply_state_machine_actions(key, actions);
        self.connections.rearm_timer(key, &mut self.timers);
    }

    /// Performs the actions that a connection's state machine returned.
    fn apply_state_machine_actions(&mut self, key: ConnectionKey, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::SendPing => self.queue_output(|it| it.queue(key, Connection::queue_ping)),
                Action::RecordPong => self.connections.record_pong(key),
                Action::SendOnUpgradeProbe(frame) => {
                    self.connections
                        .send_on_upgrade_probe(key, frame, &mut self.timers)
                }
                Action::AnswerPendingPoll => {
                    if !self.connections.release_pending_request(key) {
                        self.close_connection(key, Reason::TransportClose);
                    }
                }
                Action::CompleteUpgrade => self.complete_upgrade(key),
                Action::CloseUpgradeProbe => {
                    self.connections.close_upgrade_probe(key, &mut self.timers)
                }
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
        let room_index = &self.data_plane.room_index;
        match self
            .connections
            .socket_in_namespace(key, namespace, room_index)
        {
            Some(index) => self.tear_down_socket(index, Reason::ClientDisconnect),
            None => {
                if let Some(connection) = self.connections.get_mut(key) {
                    connection.cancel_connect(namespace);
                }
            }
        }
        self.close_if_server_requested(key);
    }

    /// Passes a client's event to the handler or to its linked server.
    fn handle_client_event(&mut self, key: ConnectionKey, incoming: IncomingPacket) {
        self.counters.events_received += 1;
        let room_index = &self.data_plane.room_index;
        let Some(index) =
            self.connections
                .socket_in_namespace(key, &incoming.namespace, room_index)
        else {
            return self.close_connection(key, Reason::ParseError);
        };
        if self.sockets[index].held.for_connect.is_some() {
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
            let linked = self.sockets[index].linked_server_state.as_mut();
            if let Some(at) = linked.and_then(|linked| linked.apply_event_rate_limit()) {
                self.connections
                    .pause_reading_until(key, at, &mut self.timers);
            }
            let servers = &self.data_plane.linked_servers;
            return self
                .connections
                .forward_event_to_server(key, incoming, servers);
        }
        let (attachments, started) = (&incoming.attachments, Instant::now());
        self.call_handler(index, |context| {
            let event = ClientEvent {
                event,
                attachments,
                ack_id: incoming.ack_id,
            };
            handler.on_client_event(context, event);
        });
        let elapsed = started.elapsed();
        if self
            .connections
            .get_mut(key)
            .is_some_and(|it| it.quota.use_time_slice(elapsed))
        {
            self.connections.pause_reading_until(
                key,
                started + elapsed + elapsed.min(MAX_YIELD),
                &mut self.timers,
            );
        }
    }

    /// Handles a client's acknowledgement. Unexpected ones are ignored.
    fn handle_client_ack(&mut self, key: ConnectionKey, incoming: IncomingPacket) {
        let room_index = &self.data_plane.room_index;
        let Some(index) =
            self.connections
                .socket_in_namespace(key, &incoming.namespace, room_index)
        else {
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
            self.connections
                .forward_ack_to_server(key, incoming, &self.data_plane.linked_servers);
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
}
