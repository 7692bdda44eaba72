//! A connection's assignment to a linked server, and the messages that it sends there.

use std::{sync::Arc, time::Instant};

use tidings_protocol::reason::{Reason, Transport};

use crate::linked_servers::{
    LinkedServer,
    message::{ClientNumber, ConnectionInfo, MessageToServer},
};

/// A connection's assignment to a linked server. That server may have lost its link, or be the
/// placeholder that stands in while none is available.
pub(crate) struct ServerBinding {
    server: Arc<LinkedServer>,
    client_number: ClientNumber,
    bound_at: Instant,
    /// Whether the server has asked to close the connection.
    close_requested: bool,
}

impl ServerBinding {
    /// Binds `client_number` to `server`, and announces the connection there. The caller has
    /// already counted it with `LinkedServer::add_client`.
    pub(crate) fn bind_and_announce(
        server: Arc<LinkedServer>,
        client_number: ClientNumber,
        info: ConnectionInfo,
    ) -> Self {
        server.send(MessageToServer::ConnectionOpened(client_number, info));
        Self {
            server,
            client_number,
            bound_at: Instant::now(),
            close_requested: false,
        }
    }

    /// Releases the closed connection from its server, and notifies the server.
    pub(crate) fn unbind_and_notify(&self, info: ConnectionInfo, reason: Reason) {
        self.server.remove_client();
        self.server.send(MessageToServer::ConnectionClosed {
            client_number: self.client_number,
            reason,
            connection_info: Some(info),
        });
    }

    /// Moves the connection from its lost server to `successor`, and announces it there.
    pub(crate) fn move_to_server(&mut self, successor: &Arc<LinkedServer>, info: ConnectionInfo) {
        self.server.remove_client();
        successor.add_client();
        self.server = successor.clone();
        successor.send(MessageToServer::ConnectionOpened(self.client_number, info));
    }

    pub(crate) fn server(&self) -> &Arc<LinkedServer> {
        &self.server
    }

    /// Returns the connection's number on the link.
    pub(crate) fn client_number(&self) -> ClientNumber {
        self.client_number
    }

    /// Returns since when the connection has waited for a server, if its own is lost.
    pub(crate) fn waiting_for_server_since(&self) -> Option<Instant> {
        self.server
            .link_lost_at()
            .map(|lost| lost.max(self.bound_at))
    }

    /// Records that the server has asked to close the connection.
    pub(crate) fn mark_close_requested(&mut self) {
        self.close_requested = true;
    }

    pub(crate) fn is_close_requested(&self) -> bool {
        self.close_requested
    }

    /// Notifies the server that the connection upgraded to `transport`.
    pub(crate) fn notify_upgrade(&self, transport: Transport) {
        self.server.send(MessageToServer::TransportUpgraded(
            self.client_number,
            transport,
        ));
    }

    /// Notifies the server that the client's socket in `namespace` joined or left a room.
    pub(crate) fn notify_room_change(&self, namespace: Arc<str>, room: &Arc<str>, joined: bool) {
        let rooms = vec![room.clone()];
        self.server.send(match joined {
            true => MessageToServer::RoomsJoined(self.client_number, namespace, rooms),
            false => MessageToServer::RoomsLeft(self.client_number, namespace, rooms),
        });
    }

    /// Reports a disconnect to a server that approved a CONNECT after the client had left
    /// `namespace`.
    pub(crate) fn reject_stale_connect(&self, namespace: &str) {
        self.server.send(MessageToServer::SocketDisconnected {
            client_number: self.client_number,
            namespace: namespace.into(),
            reason: Reason::ClientDisconnect,
            last_socket_info: None,
        });
    }
}
