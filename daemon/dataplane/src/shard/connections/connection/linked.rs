//! A connection's linked server, and the packets that are forwarded to it.

use std::sync::Arc;

use tidings_protocol::{reason::Reason, socket};

use super::Connection;
use crate::{
    linked_servers::{
        LinkedServer, LinkedServers,
        message::{ClientNumber, ConnectionInfo, Packet},
    },
    shard::{
        connections::{ConnectionTable, ServerBinding, state_machine::IncomingPacket},
        keys::ConnectionKey,
    },
};

impl Connection {
    /// Returns the assignment to a linked server, if there is one.
    pub(crate) fn server_binding(&self) -> Option<&ServerBinding> {
        self.linked_server_binding.as_deref()
    }

    pub(crate) fn server_binding_mut(&mut self) -> Option<&mut ServerBinding> {
        self.linked_server_binding.as_deref_mut()
    }

    /// Assigns the connection to `server`, and announces it there.
    pub(crate) fn bind_to_server(&mut self, server: Arc<LinkedServer>, client: ClientNumber) {
        let binding = ServerBinding::bind_and_announce(server, client, self.info());
        self.linked_server_binding = Some(Box::new(binding));
    }

    /// Releases a closed connection from its server, if any, and returns its number on the link.
    pub(crate) fn unbind_from_server(&mut self, reason: Reason) -> Option<ClientNumber> {
        let binding = self.linked_server_binding.take()?;
        binding.unbind_and_notify(self.info(), reason);
        Some(binding.client_number())
    }

    /// Returns the connection's details for a linked server.
    pub(crate) fn info(&self) -> ConnectionInfo {
        ConnectionInfo {
            sid: Some(self.sid.clone()),
            handshake: self.handshake.clone(),
            transport: self.state_machine.transport(),
        }
    }
}

impl ConnectionTable {
    /// Forwards a client's event to its server.
    pub(crate) fn forward_event_to_server(
        &mut self,
        key: ConnectionKey,
        incoming: IncomingPacket,
        servers: &LinkedServers,
    ) {
        let (data, attachments) = (&incoming.json_payload, incoming.attachments);
        let text = socket::encode_event_text(
            &incoming.namespace,
            incoming.ack_id,
            attachments.len(),
            data,
        );
        self.forward_packet(key, Packet { text, attachments }, servers);
    }

    /// Forwards a client's acknowledgement to its server.
    pub(crate) fn forward_ack_to_server(
        &mut self,
        key: ConnectionKey,
        incoming: IncomingPacket,
        servers: &LinkedServers,
    ) {
        let (data, attachments) = (&incoming.json_payload, incoming.attachments);
        let id = incoming.ack_id.unwrap_or_default();
        let text = socket::encode_ack_text(&incoming.namespace, id, attachments.len(), data);
        self.forward_packet(key, Packet { text, attachments }, servers);
    }

    fn forward_packet(&mut self, key: ConnectionKey, packet: Packet, servers: &LinkedServers) {
        let limit = servers.settings.max_queue_bytes;
        if let Some(binding) = self.linked_server_binding(key)
            && !binding
                .server()
                .forward_packet(binding.client_number(), packet, limit)
        {
            self.pause_reading_for_server_queue(key);
        }
    }
}
