//! Failover: reassigns the clients of a lost linked server, or closes them so that they reconnect.
//!
//! Both happen in batches, to avoid overloading this node or the next server.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::{Duration, Instant},
};

use super::{
    command::ConnectionKey,
    state::{ShardState, connection_of},
};
use crate::{
    linked_servers::{
        LinkedServer, LinkedServers,
        message::{ClientNumber, ToServer, shard_of},
        replay::replay,
        selector::ServerSelector,
    },
    protocol::reason::Reason,
};

/// Maximum number of clients that one shard reassigns or closes per batch.
const FAILOVER_BATCH_SIZE: usize = 200;

impl ShardState {
    /// Fails over one batch of a lost server's clients on this shard, and returns their number.
    pub(crate) fn fail_over_clients(&mut self, from: &Arc<LinkedServer>) -> usize {
        let is_of = |state: &Self, key: ConnectionKey| {
            let connection = state.connections.get(key as u32 as usize);
            let binding = connection.and_then(|it| it.server_binding.as_ref());
            binding.is_some_and(|binding| Arc::ptr_eq(&binding.server, from))
        };
        let left = self
            .by_client_number
            .iter()
            .filter(|(_, key)| is_of(self, **key));
        let left: Vec<_> = left.map(|(client, key)| (*client, *key)).collect();
        let (closed, to_reassign): (Vec<_>, Vec<_>) = left.into_iter().partition(|(_, key)| {
            !from.supports_failover() && self.has_admitted_linked_socket(*key)
        });
        let closed = closed.into_iter().take(FAILOVER_BATCH_SIZE);
        let closed = closed.map(|(_, key)| self.close(key, Reason::Unavailable));
        closed.count() + self.reassign_clients(from, &to_reassign)
    }

    /// Returns whether a linked server has admitted any of the connection's sockets.
    fn has_admitted_linked_socket(&self, key: ConnectionKey) -> bool {
        let mut sockets = self.sockets_of(key);
        sockets.any(|it| it.linked.is_some() && it.phase.is_admitted())
    }

    /// Reassigns up to one batch of `clients` with their unacknowledged messages, and returns their
    /// number.
    fn reassign_clients(
        &mut self,
        from: &Arc<LinkedServer>,
        clients: &[(ClientNumber, ConnectionKey)],
    ) -> usize {
        let plane = self.plane.clone();
        let any = ServerSelector::default().for_failover_from(from);
        if plane.linked_servers.find(any).is_none() {
            return 0;
        }
        let mut successors = HashMap::new();
        for (client, key) in clients {
            let connection = self.connections.get(*key as u32 as usize);
            let successor = connection.and_then(|connection| {
                let selector =
                    ServerSelector::from_handshake(&connection.handshake).for_failover_from(from);
                plane.linked_servers.find(selector)
            });
            successors.extend(successor.map(|successor| (*client, (*key, successor))));
            if successors.len() == FAILOVER_BATCH_SIZE {
                break;
            }
        }
        let here: HashSet<ClientNumber> = self.by_client_number.keys().copied().collect();
        let index = self.index;
        let is_due = |client| {
            let has_left = shard_of(client) == index && !here.contains(&client);
            has_left || successors.contains_key(&client)
        };
        let mut left: HashMap<ClientNumber, Vec<Arc<ToServer>>> = HashMap::new();
        for message in from.take_unacked(is_due) {
            if let Some(client) = message.client() {
                left.entry(client).or_default().push(message);
            }
        }
        let count = successors.len();
        for (client, (key, successor)) in successors {
            let messages = left.remove(&client).unwrap_or_default();
            self.reassign_client(key, client, from, successor, messages);
        }
        for (client, messages) in left {
            replay_closed_client(from, &plane.linked_servers, client, messages);
        }
        count
    }

    /// Moves a client to `successor`, and replays its state and unacknowledged messages there.
    fn reassign_client(
        &mut self,
        key: ConnectionKey,
        client: ClientNumber,
        from: &LinkedServer,
        successor: Arc<LinkedServer>,
        messages: Vec<Arc<ToServer>>,
    ) {
        let Some(connection) = connection_of(&mut self.connections, key) else {
            return;
        };
        let info = connection.info();
        let Some(binding) = connection.server_binding.as_mut() else {
            return;
        };
        from.remove_client();
        successor.add_client();
        binding.server = successor.clone();
        successor.send(ToServer::Open(client, info));
        let sockets = connection.sockets.clone();
        let sockets = sockets
            .iter()
            .filter_map(|(_, index)| self.linked_socket_info(*index));
        for message in replay(sockets.collect(), messages) {
            successor.resend(message);
        }
        self.resume_after_queue_space(key);
    }

    /// Closes connections with sockets in namespaces that have just become linked.
    pub(crate) fn yield_namespaces(&mut self) {
        let handler = self.plane.handler.clone();
        let sockets = self.sockets.iter().map(|(_, socket)| socket);
        let unlinked =
            sockets.filter(|it| it.linked.is_none() && handler.is_linked(&it.namespace_name));
        let connections: Vec<_> = unlinked.map(|socket| socket.connection).collect();
        for key in connections {
            self.close(key, Reason::Unavailable);
        }
    }

    /// Closes connections that have waited for a linked server longer than `wait_timeout`.
    pub(super) fn close_expired_waiters(&mut self, now: Instant) {
        if self.by_client_number.is_empty() || self.plane.linked_servers.waiting_clients() == 0 {
            return;
        }
        let timeout = self.plane.linked_servers.settings.wait_timeout;
        let late = self.by_client_number.values().copied();
        let late: Vec<_> = late
            .filter(|key| self.has_wait_expired(*key, now, timeout))
            .collect();
        for key in late {
            self.close(key, Reason::Unavailable);
        }
    }

    fn has_wait_expired(&self, key: ConnectionKey, now: Instant, timeout: Duration) -> bool {
        let connection = self.connections.get(key as u32 as usize);
        let Some(binding) = connection.and_then(|it| it.server_binding.as_ref()) else {
            return false;
        };
        let since = binding
            .server
            .lost_since()
            .map(|lost| lost.max(binding.bound_at));
        if since.is_none_or(|since| now.saturating_duration_since(since) < timeout) {
            return false;
        }
        // Keep a connection that works in unlinked namespaces and has only requested a linked one.
        let mut sockets = self.sockets_of(key);
        let needs_none = sockets.any(|it| it.linked.is_none() && it.connect_buffer.is_none());
        self.has_admitted_linked_socket(key) || !needs_none
    }
}

/// Replays to a successor the messages of a client that closed before it could fail over.
fn replay_closed_client(
    from: &LinkedServer,
    servers: &LinkedServers,
    client: ClientNumber,
    messages: Vec<Arc<ToServer>>,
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
