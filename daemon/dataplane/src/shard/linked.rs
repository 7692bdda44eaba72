//! A shard's clients of linked servers: their assignment to a server, and the plan for their
//! failover.

mod failover;

use std::collections::HashMap;

use tidings_protocol::reason::Reason;

use crate::{
    linked_servers::{LinkedServers, message::ClientNumber, selector::ServerSelector},
    shard::{connections::Connection, keys::ConnectionKey},
};

/// The connections of one shard that have or await a linked server.
///
/// **Invariant:** `connections_by_client_number` lists exactly the connections that have a
/// `ServerBinding`.
#[derive(Default)]
pub(super) struct LinkedServerClients {
    /// Connections by their number on the link.
    connections_by_client_number: HashMap<ClientNumber, ConnectionKey>,
}

impl LinkedServerClients {
    /// Assigns a server to a connection of shard `shard`, unless it has one.
    pub(super) fn bind_to_server(
        &mut self,
        key: ConnectionKey,
        connection: &mut Connection,
        servers: &LinkedServers,
        shard: usize,
    ) {
        if connection.server_binding().is_some() {
            return;
        }
        let server = servers
            .select_server_or_placeholder(ServerSelector::from_handshake(connection.handshake()));
        server.add_client();
        let client = servers.allocate_client_number(shard);
        connection.bind_to_server(server, client);
        self.connections_by_client_number.insert(client, key);
    }

    /// Releases a closed connection from its server, if it has one.
    pub(super) fn unbind_from_server(&mut self, connection: &mut Connection, reason: Reason) {
        if let Some(client) = connection.unbind_from_server(reason) {
            self.connections_by_client_number.remove(&client);
        }
    }

    /// Looks up a connection by its number on the link.
    pub(super) fn find_connection(&self, client: ClientNumber) -> Option<ConnectionKey> {
        self.connections_by_client_number.get(&client).copied()
    }
}
