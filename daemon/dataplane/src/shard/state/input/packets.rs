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
    pub(super) fn engine_packet(
        &mut self,
        key: ConnectionKey,
        packet: Result<engine::Packet<'_>, DecodeError>,
        via: PacketSource,
    ) {
        let timing = self.plane.settings.timing;
        self.counters.packets_in += 1;
        let Some(connection) = self.connections.get_mut(key) else {
            return;
        };
        let mut actions = Vec::new();
        match packet {
            Ok(packet) => {
                connection.machine.engine_packet(
                    packet,
                    via,
                    &timing,
                    Instant::now(),
                    &mut actions,
                );
            }
            Err(_) => connection.machine.on_malformed(via, &mut actions),
        }
        self.apply_machine_actions(key, actions);
        self.connections.rearm(key, &mut self.timers);
    }

    pub(in crate::shard) fn tick_connection(&mut self, key: ConnectionKey, now: Instant) {
        let timing = self.plane.settings.timing;
        let Some(connection) = self.connections.get_mut(key) else {
            return;
        };
        let mut actions = Vec::new();
        connection.machine.tick(&timing, now, &mut actions);
        self.apply_machine_actions(key, actions);
        self.connections.rearm(key, &mut self.timers);
    }

    /// Performs the actions that a connection's state machine returned.
    fn apply_machine_actions(&mut self, key: ConnectionKey, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Ping => self.ping(key),
                Action::SendProbe(frame) => self.send_probe(key, frame),
                Action::ReleasePoll => self.release_poll(key),
                Action::Upgrade => self.upgrade(key),
                Action::CloseProbe => self.close_probe(key),
                Action::Close(reason) => self.close(key, reason),
                Action::Connect { namespace, auth } => self.handle_connect(key, namespace, auth),
                Action::Leave { namespace } => self.handle_leave(key, &namespace),
                Action::Event(incoming) => self.handle_event(key, incoming),
                Action::Ack(incoming) => self.handle_ack(key, incoming),
                Action::Raw(message) => self.handle_raw(key, message),
            }
        }
    }

    /// Handles a client's DISCONNECT from a namespace.
    fn handle_leave(&mut self, key: ConnectionKey, namespace: &str) {
        match self.socket_in(key, namespace) {
            Some(index) => self.end_socket(index, Reason::ClientDisconnect),
            None => {
                if let Some(connection) = self.connections.get_mut(key) {
                    connection.joining.retain(|name| **name != *namespace);
                }
            }
        }
        self.close_if_requested(key);
    }

    /// Passes a client's event to the handler or to its linked server.
    fn handle_event(&mut self, key: ConnectionKey, incoming: IncomingPacket) {
        self.counters.events += 1;
        let Some(index) = self.socket_in(key, &incoming.namespace) else {
            return self.close(key, Reason::ParseError);
        };
        if self.sockets[index].connect_buffer.is_some() {
            // The client sent an event before its CONNECT was answered.
            return self.close(key, Reason::ParseError);
        }
        let Ok(event) = socket::event(&incoming.data) else {
            return self.close(key, Reason::ParseError);
        };
        self.admin
            .report_received(&self.sockets[index], &incoming.data);
        let handler = self.plane.handler.clone();
        let is_linked = self.sockets[index].linked.is_some();
        if is_linked && !handler.handles_event(&incoming.namespace, &event.name) {
            return self.forward_event(key, index, incoming);
        }
        let attachments = &incoming.attachments;
        self.call_handler(index, |context| {
            let event = ClientEvent {
                event,
                attachments,
                ack: incoming.id,
            };
            handler.event(context, event);
        });
    }

    /// Handles a client's acknowledgement. Unexpected ones are ignored.
    fn handle_ack(&mut self, key: ConnectionKey, incoming: IncomingPacket) {
        let Some(index) = self.socket_in(key, &incoming.namespace) else {
            return self.close(key, Reason::ParseError);
        };
        let socket = &mut self.sockets[index];
        let call = incoming.id.and_then(|id| socket.acks.remove(&id));
        if let Some(call) = call {
            let response = (socket.id.clone(), incoming.data, incoming.attachments);
            let _ = call.reports.send(AckReport::Acked(response));
        } else if socket.linked.is_some() {
            self.forward_ack(key, incoming);
        }
    }

    /// Handles a message on the raw Engine.IO endpoint.
    fn handle_raw(&mut self, key: ConnectionKey, message: RawMessage) {
        let frame = match self.plane.handler.clone().raw(message) {
            Some(RawMessage::Text(text)) => engine::message(&text),
            Some(RawMessage::Binary(bytes)) => Frame::binary(&bytes),
            None => return,
        };
        self.send(key, &[frame], DropPolicy::Never);
    }

    /// Returns a connection's socket in a namespace.
    pub(in crate::shard) fn socket_in(
        &self,
        key: ConnectionKey,
        namespace: &str,
    ) -> Option<SocketIndex> {
        let namespace = self.plane.room_index.namespaces.find(namespace)?;
        self.connections.get(key)?.socket_in(namespace)
    }
}
