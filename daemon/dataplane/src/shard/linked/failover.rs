//! Decides which clients of a lost linked server move to which successor, and which are closed.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use super::LinkedClients;
use crate::{
    linked_servers::{
        LinkedServer, LinkedServers,
        message::{ClientNumber, ToServer, shard_of},
        replay::replay,
        selector::ServerSelector,
    },
    shard::{
        connections::{Connection, ConnectionTable, ServerBinding},
        keys::ConnectionKey,
        sockets::SocketTable,
    },
};

/// Maximum number of clients that one shard reassigns or closes per batch.
const FAILOVER_BATCH_SIZE: usize = 200;

/// A client's number on the link, and its connection.
type Client = (ClientNumber, ConnectionKey);

/// Messages that a lost server did not acknowledge, in order.
pub(crate) type UnackedMessages = Vec<Arc<ToServer>>;

/// One batch of clients that move from a lost server to its successors.
pub(crate) struct Reassignment {
    /// The connection and successor of each client that moves.
    pub(crate) successors: HashMap<ClientNumber, (ConnectionKey, Arc<LinkedServer>)>,
    /// The messages of those clients, and of this shard's clients that have closed.
    pub(crate) messages: HashMap<ClientNumber, UnackedMessages>,
}

impl LinkedClients {
    /// Splits the clients of the lost server `from` into one batch that must be closed, and all
    /// that can move to another server.
    pub(crate) fn split_for_failover(
        &self,
        from: &Arc<LinkedServer>,
        connections: &ConnectionTable,
        sockets: &SocketTable,
    ) -> (Vec<Client>, Vec<Client>) {
        let is_of_server = |(_, key): &Client| {
            let binding = connections.binding(*key);
            binding.is_some_and(|binding| Arc::ptr_eq(binding.server(), from))
        };
        let must_close = |(_, key): &Client| {
            let is_admitted = |connection| has_admitted_linked_socket(connection, sockets);
            !from.supports_failover() && connections.get(*key).is_some_and(is_admitted)
        };
        let clients = self.by_number.iter().map(|(client, key)| (*client, *key));
        let (mut to_close, to_move): (Vec<_>, Vec<_>) =
            clients.filter(is_of_server).partition(must_close);
        to_close.truncate(FAILOVER_BATCH_SIZE);
        (to_close, to_move)
    }

    /// Finds successors for one batch of `clients` on shard `shard`, and takes their messages from
    /// the lost server. Returns `None` if no server can take over.
    pub(crate) fn plan_reassignment(
        &self,
        from: &LinkedServer,
        clients: &[Client],
        connections: &ConnectionTable,
        servers: &LinkedServers,
        shard: usize,
    ) -> Option<Reassignment> {
        servers.find(ServerSelector::default().for_failover_from(from))?;
        let mut successors = HashMap::new();
        for (client, key) in clients {
            let successor = connections.get(*key).and_then(|connection| {
                let selector = ServerSelector::from_handshake(&connection.handshake);
                servers.find(selector.for_failover_from(from))
            });
            successors.extend(successor.map(|successor| (*client, (*key, successor))));
            if successors.len() == FAILOVER_BATCH_SIZE {
                break;
            }
        }
        let is_due = |client| {
            let has_left = shard_of(client) == shard && !self.by_number.contains_key(&client);
            has_left || successors.contains_key(&client)
        };
        let mut messages: HashMap<ClientNumber, UnackedMessages> = HashMap::new();
        for message in from.take_unacked(is_due) {
            if let Some(client) = message.client() {
                messages.entry(client).or_default().push(message);
            }
        }
        Some(Reassignment {
            successors,
            messages,
        })
    }

    /// Returns the connections that have waited for a server longer than `wait_timeout`.
    pub(crate) fn expired_waiters(
        &self,
        now: Instant,
        connections: &ConnectionTable,
        sockets: &SocketTable,
        servers: &LinkedServers,
    ) -> Vec<ConnectionKey> {
        if self.by_number.is_empty() || servers.waiting_clients() == 0 {
            return Vec::new();
        }
        let timeout = servers.settings.wait_timeout;
        let has_expired = |connection| has_wait_expired(connection, sockets, now, timeout);
        let keys = self.by_number.values().copied();
        keys.filter(|key| connections.get(*key).is_some_and(has_expired))
            .collect()
    }
}

/// Returns whether a linked server has admitted any of the connection's sockets.
fn has_admitted_linked_socket(connection: &Connection, sockets: &SocketTable) -> bool {
    let mut own = sockets.of(connection);
    own.any(|it| it.linked.is_some() && it.phase.is_admitted())
}

fn has_wait_expired(
    connection: &Connection,
    sockets: &SocketTable,
    now: Instant,
    timeout: Duration,
) -> bool {
    let binding = connection.server_binding.as_deref();
    let since = binding.and_then(ServerBinding::waiting_since);
    if since.is_none_or(|since| now.saturating_duration_since(since) < timeout) {
        return false;
    }
    // Keep a connection that works in unlinked namespaces and has only requested a linked one.
    let mut own = sockets.of(connection);
    let needs_none = own.any(|it| it.linked.is_none() && it.is_connected());
    has_admitted_linked_socket(connection, sockets) || !needs_none
}

/// Replays to a successor the messages of a client that closed before it could fail over.
pub(crate) fn replay_closed_client(
    from: &LinkedServer,
    servers: &LinkedServers,
    client: ClientNumber,
    messages: UnackedMessages,
) {
    let info = messages.iter().find_map(|message| match &**message {
        ToServer::Closed { snapshot, .. } => snapshot.clone(),
        _ => None,
    });
    let Some(info) = info else {
        return;
    };
    let selector = ServerSelector::from_handshake(&info.handshake).for_failover_from(from);
    let Some(successor) = servers.find(selector) else {
        return;
    };
    successor.send(ToServer::Open(client, info.clone()));
    for message in replay(Vec::new(), messages) {
        successor.resend(message);
    }
}
