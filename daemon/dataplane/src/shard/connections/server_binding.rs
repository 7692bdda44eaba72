//! A connection's assignment to a linked server, and the messages that it sends there.

use std::{sync::Arc, time::Instant};

use crate::{
    linked_servers::{
        LinkedServer,
        message::{ClientNumber, ConnectionInfo, ToServer},
    },
    protocol::reason::Reason,
};

/// A connection's assignment to a linked server, which may be lost or the placeholder.
pub(crate) struct ServerBinding {
    server: Arc<LinkedServer>,
    client: ClientNumber,
    bound_at: Instant,
    /// Whether the server has asked to close the connection.
    close_requested: bool,
}

impl ServerBinding {
    /// Binds `client` to `server`, and announces the connection there. The caller has already
    /// counted it with `LinkedServer::add_client`.
    pub(crate) fn open(
        server: Arc<LinkedServer>,
        client: ClientNumber,
        info: ConnectionInfo,
    ) -> Self {
        server.send(ToServer::Open(client, info));
        Self {
            server,
            client,
            bound_at: Instant::now(),
            close_requested: false,
        }
    }

    /// Releases the closed connection from its server, and notifies the server.
    pub(crate) fn close(&self, info: ConnectionInfo, reason: Reason) {
        self.server.remove_client();
        self.server.send(ToServer::Closed {
            client: self.client,
            reason,
            snapshot: Some(info),
        });
    }

    /// Moves the connection from its lost server to `successor`, and announces it there.
    pub(crate) fn move_to(&mut self, successor: &Arc<LinkedServer>, info: ConnectionInfo) {
        self.server.remove_client();
        successor.add_client();
        self.server = successor.clone();
        successor.send(ToServer::Open(self.client, info));
    }

    pub(crate) fn server(&self) -> &Arc<LinkedServer> {
        &self.server
    }

    /// Returns the connection's number on the link.
    pub(crate) fn client(&self) -> ClientNumber {
        self.client
    }

    /// Returns since when the connection has waited for a server, if its own is lost.
    pub(crate) fn waiting_since(&self) -> Option<Instant> {
        self.server.lost_since().map(|lost| lost.max(self.bound_at))
    }

    /// Records that the server has asked to close the connection.
    pub(crate) fn request_close(&mut self) {
        self.close_requested = true;
    }

    pub(crate) fn is_close_requested(&self) -> bool {
        self.close_requested
    }

    /// Notifies the server that the connection upgraded to WebSocket.
    pub(crate) fn notify_upgrade(&self) {
        self.server.send(ToServer::Upgraded(self.client));
    }

    /// Notifies the server that the client's socket in `namespace` joined or left a room.
    pub(crate) fn notify_room_change(&self, namespace: Arc<str>, room: &Arc<str>, joined: bool) {
        let rooms = vec![room.clone()];
        self.server.send(match joined {
            true => ToServer::Joined(self.client, namespace, rooms),
            false => ToServer::Left(self.client, namespace, rooms),
        });
    }

    /// Reports a disconnect to a server that approved a CONNECT after the client had left
    /// `namespace`.
    pub(crate) fn reject_stale_connect(&self, namespace: &str) {
        self.server.send(ToServer::Disconnected {
            client: self.client,
            namespace: namespace.into(),
            reason: Reason::ClientDisconnect,
            snapshot: None,
        });
    }
}
