//! Moves the clients of a lost linked server to its successors, and decides which are closed.

use std::{
    collections::{HashMap, hash_map},
    sync::Arc,
    time::{Duration, Instant},
};

use super::LinkedServerClients;
use crate::{
    linked_servers::{
        LinkedServer, LinkedServers,
        message::{ClientNumber, MessageToServer, shard_of_client},
        replay::build_failover_messages,
        selector::ServerSelector,
    },
    shard::{
        connections::{Connection, ConnectionTable, ServerBinding},
        keys::ConnectionKey,
        rooms::Rooms,
        sockets::SocketTable,
    },
};

/// Maximum number of clients that one shard reassigns or closes per batch.
const FAILOVER_BATCH_SIZE: usize = 200;

/// A client's number on the link, and its connection.
type ClientNumberAndKey = (ClientNumber, ConnectionKey);

/// Messages that a lost server did not acknowledge, in order.
type UnackedMessages = Vec<Arc<MessageToServer>>;

/// One batch of clients that move from a lost server to its successors.
pub(crate) struct FailoverBatch {
    /// The connection and successor of each client that has yet to move.
    pending_moves: hash_map::IntoIter<ClientNumber, (ConnectionKey, Arc<LinkedServer>)>,
    /// Unacknowledged messages of the clients that move, and of this shard's clients that have
    /// closed.
    unacked_messages_by_client: HashMap<ClientNumber, UnackedMessages>,
}

impl FailoverBatch {
    /// Returns the number of clients that have yet to move.
    pub(crate) fn client_count(&self) -> usize {
        self.pending_moves.len()
    }

    /// Moves one client to its successor, and replays its state and unacknowledged messages there.
    /// Returns its connection, or `None` once all have moved.
    pub(crate) fn move_next_client(
        &mut self,
        connections: &mut ConnectionTable,
        sockets: &SocketTable,
        rooms: &Rooms,
    ) -> Option<ConnectionKey> {
        self.pending_moves.find_map(|(client, (key, successor))| {
            let messages = self.unacked_messages_by_client.remove(&client);
            let connection = connections.get_mut(key)?;
            let info = connection.info();
            connection
                .server_binding_mut()?
                .move_to_server(&successor, info);
            let indexes = connections.get(key)?.socket_indexes();
            let infos = indexes.filter_map(|index| {
                sockets.socket_info_for_linked_server(index, connections, rooms)
            });
            for message in build_failover_messages(infos.collect(), messages.unwrap_or_default()) {
                successor.resend(message);
            }
            Some(key)
        })
    }

    /// Replays the messages that remain after all moves, whose clients have closed.
    pub(crate) fn replay_closed_clients(self, from: &LinkedServer, servers: &LinkedServers) {
        for (client, messages) in self.unacked_messages_by_client {
            replay_closed_client_messages(from, servers, client, messages);
        }
    }
}

impl LinkedServerClients {
    /// Splits the clients of the lost server `from` into one batch that must be closed, and all
    /// that can move to another server.
    pub(crate) fn partition_clients_for_failover(
        &self,
        from: &Arc<LinkedServer>,
        connections: &ConnectionTable,
        sockets: &SocketTable,
    ) -> (Vec<ClientNumberAndKey>, Vec<ClientNumberAndKey>) {
        let is_of_server = |(_, key): &ClientNumberAndKey| {
            let binding = connections.linked_server_binding(*key);
            binding.is_some_and(|binding| Arc::ptr_eq(binding.server(), from))
        };
        let must_close = |(_, key): &ClientNumberAndKey| {
            let is_admitted = |connection| has_admitted_linked_socket(connection, sockets);
            !from.supports_failover() && connections.get(*key).is_some_and(is_admitted)
        };
        let clients = self
            .connections_by_client_number
            .iter()
            .map(|(client, key)| (*client, *key));
        let (mut to_close, to_move): (Vec<_>, Vec<_>) =
            clients.filter(is_of_server).partition(must_close);
        to_close.truncate(FAILOVER_BATCH_SIZE);
        (to_close, to_move)
    }

    /// Finds successors for one batch of `clients` on shard `shard`, and takes their messages from
    /// the lost server. Returns `None` if no server can take over.
    pub(crate) fn plan_failover_batch(
        &self,
        from: &LinkedServer,
        clients: &[ClientNumberAndKey],
        connections: &ConnectionTable,
        servers: &LinkedServers,
        shard: usize,
    ) -> Option<FailoverBatch> {
        servers.select_server(ServerSelector::default().for_failover_from(from))?;
        let mut new_server_by_client = HashMap::new();
        for (client, key) in clients {
            let successor = connections.get(*key).and_then(|connection| {
                let selector = ServerSelector::from_handshake(connection.handshake());
                servers.select_server(selector.for_failover_from(from))
            });
            new_server_by_client.extend(successor.map(|successor| (*client, (*key, successor))));
            if new_server_by_client.len() == FAILOVER_BATCH_SIZE {
                break;
            }
        }
        let is_due = |client| {
            let has_left = shard_of_client(client) == shard
                && !self.connections_by_client_number.contains_key(&client);
            has_left || new_server_by_client.contains_key(&client)
        };
        let mut unacked_messages_by_client: HashMap<ClientNumber, UnackedMessages> = HashMap::new();
        for message in from.take_unacked_messages(is_due) {
            if let Some(client) = message.client_number() {
                unacked_messages_by_client
                    .entry(client)
                    .or_default()
                    .push(message);
            }
        }
        Some(FailoverBatch {
            pending_moves: new_server_by_client.into_iter(),
            unacked_messages_by_client,
        })
    }

    /// Returns the connections that have waited for a server longer than `wait_for_server_timeout`.
    pub(crate) fn connections_past_wait_timeout(
        &self,
        now: Instant,
        connections: &ConnectionTable,
        sockets: &SocketTable,
        servers: &LinkedServers,
    ) -> Vec<ConnectionKey> {
        if self.connections_by_client_number.is_empty() || servers.waiting_client_count() == 0 {
            return Vec::new();
        }
        let timeout = servers.settings.wait_for_server_timeout;
        let has_expired = |connection| has_server_wait_expired(connection, sockets, now, timeout);
        let keys = self.connections_by_client_number.values().copied();
        keys.filter(|key| connections.get(*key).is_some_and(has_expired))
            .collect()
    }
}

/// Returns whether a linked server has admitted any of the connection's sockets.
fn has_admitted_linked_socket(connection: &Connection, sockets: &SocketTable) -> bool {
    let mut own = sockets.sockets_of_connection(connection);
    own.any(|it| it.linked_server_state.is_some() && it.connect_phase.is_admitted())
}

fn has_server_wait_expired(
    connection: &Connection,
    sockets: &SocketTable,
    now: Instant,
    timeout: Duration,
) -> bool {
    let binding = connection.server_binding();
    let since = binding.and_then(ServerBinding::waiting_for_server_since);
    if since.is_none_or(|since| now.saturating_duration_since(since) < timeout) {
        return false;
    }
    // Keep a connection that works in unlinked namespaces and has only requested a linked one.
    let mut own = sockets.sockets_of_connection(connection);
    let needs_none = own.any(|it| it.linked_server_state.is_none() && it.is_connected());
    has_admitted_linked_socket(connection, sockets) || !needs_none
}

/// Replays to a successor the messages of a client that closed before it could fail over.
fn replay_closed_client_messages(
    from: &LinkedServer,
    servers: &LinkedServers,
    client: ClientNumber,
    messages: UnackedMessages,
) {
    let info = messages.iter().find_map(|message| match &**message {
        MessageToServer::ConnectionClosed {
            connection_info, ..
        } => connection_info.clone(),
        _ => None,
    });
    let Some(info) = info else {
        return;
    };
    let selector = ServerSelector::from_handshake(&info.handshake).for_failover_from(from);
    let Some(successor) = servers.select_server(selector) else {
        return;
    };
    successor.send(MessageToServer::ConnectionOpened(client, info.clone()));
    for message in build_failover_messages(Vec::new(), messages) {
        successor.resend(message);
    }
}
