//! Selects and closes the connections that must reconnect: for a rebalance, or after lost events.

use std::{cmp::Reverse, net::IpAddr, time::Duration};

use tidings_cluster::proto::LostTopics;
use tidings_protocol::reason::Reason;

use crate::{
    peers::room_hash,
    shard::{connections::ConnectionTable, keys::ConnectionKey, state::ShardState},
};

/// A connection that may be asked to reconnect.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MovableClient {
    pub(crate) shard_index: usize,
    pub(crate) ip: IpAddr,
    key: ConnectionKey,
    age: Duration,
}

impl MovableClient {
    /// Returns a shard's `count` oldest movable connections.
    pub(crate) fn find_oldest(state: &ShardState, count: usize) -> Vec<Self> {
        let connections = state.connections.iter();
        let settled = connections.filter(|(key, _)| is_settled(&state.connections, *key));
        let clients = settled.filter_map(|(key, _)| Self::new(state, key));
        Self::keep_oldest(clients.collect(), count)
    }

    /// Returns a shard's connections that have a socket in one of the rooms of `lost`.
    pub(crate) fn find_affected(state: &ShardState, lost: &LostTopics) -> Vec<Self> {
        let is_lost = |namespace: &str, room: &str| lost.contains(room_hash(namespace, room));
        let named = state.sockets.iter().map(|(_, socket)| socket);
        let named = named.filter(|it| is_lost(&it.namespace_name, &it.id));
        let mut keys: Vec<_> = named.map(|it| it.connection_key).collect();
        for (namespace, room, _) in state.rooms().iter_member_counts() {
            let members = state.rooms().members(namespace, room);
            if is_lost(&state.sockets[members[0]].namespace_name, room) {
                keys.extend(members.iter().map(|it| state.sockets[*it].connection_key));
            }
        }
        keys.sort_unstable();
        keys.dedup();
        let clients = keys.into_iter().filter_map(|key| Self::new(state, key));
        clients.collect()
    }

    fn new(state: &ShardState, key: ConnectionKey) -> Option<Self> {
        let connection = state.connections.get(key)?;
        Some(Self {
            shard_index: state.index,
            ip: connection.handshake().ip,
            key,
            age: connection.age(),
        })
    }

    /// Keeps the `count` oldest, so that a client that has just moved is the last to move again.
    pub(crate) fn keep_oldest(mut clients: Vec<Self>, count: usize) -> Vec<Self> {
        if count < clients.len() {
            clients.select_nth_unstable_by_key(count, |it| Reverse(it.age));
            clients.truncate(count);
        }
        clients
    }

    /// Closes the connection as a drain does. Returns `false` if it is no longer movable.
    pub(crate) fn close_if_settled(self, state: &mut ShardState) -> bool {
        is_settled(&state.connections, self.key) && self.close(state, Reason::ShuttingDown)
    }

    /// Closes the connection. Returns `false` if it has ended already.
    pub(crate) fn close(self, state: &mut ShardState, reason: Reason) -> bool {
        let Some(connection) = state.connections.get_mut(self.key) else {
            return false;
        };
        // A drain's 503 could make a proxy take this healthy node out of rotation.
        connection.reject_pending_poll();
        state.close_connection(self.key, reason);
        true
    }
}

/// Returns whether a client is neither logging in nor upgrading. One that is closed mid-upgrade
/// would notice only at its heartbeat timeout.
fn is_settled(connections: &ConnectionTable, key: ConnectionKey) -> bool {
    !connections.is_upgrading(key) && connections.pending_connect_count(key) == 0
}
