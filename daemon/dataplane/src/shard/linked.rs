//! A shard's clients of linked servers: their assignment to a server, and the plan for their
//! failover.

mod failover;

use std::collections::HashMap;

use crate::{
    linked_servers::{LinkedServers, message::ClientNumber, selector::ServerSelector},
    protocol::reason::Reason,
    shard::{
        connections::{Connection, ServerBinding},
        keys::ConnectionKey,
    },
};

pub(super) use self::failover::{Reassignment, UnackedMessages, replay_closed_client};

/// The connections of one shard that have or await a linked server.
///
/// **Invariant:** `by_number` lists exactly the connections that have a `ServerBinding`.
#[derive(Default)]
pub(super) struct LinkedClients {
    /// Connections by their number on the link.
    by_number: HashMap<ClientNumber, ConnectionKey>,
}

impl LinkedClients {
    /// Assigns a server to a connection of shard `shard`, unless it has one.
    pub(super) fn bind(
        &mut self,
        key: ConnectionKey,
        connection: &mut Connection,
        servers: &LinkedServers,
        shard: usize,
    ) {
        if connection.server_binding.is_some() {
            return;
        }
        let info = connection.info();
        let server = servers.find_or_placeholder(ServerSelector::from_handshake(&info.handshake));
        server.add_client();
        let client = servers.allocate_client_number(shard);
        connection.server_binding = Some(Box::new(ServerBinding::open(server, client, info)));
        self.by_number.insert(client, key);
    }

    /// Releases a closed connection from its server, if it has one.
    pub(super) fn unbind(&mut self, connection: &mut Connection, reason: Reason) {
        if let Some(binding) = connection.server_binding.take() {
            self.by_number.remove(&binding.client());
            binding.close(connection.info(), reason);
        }
    }

    /// Looks up a connection by its number on the link.
    pub(super) fn find(&self, client: ClientNumber) -> Option<ConnectionKey> {
        self.by_number.get(&client).copied()
    }
}
