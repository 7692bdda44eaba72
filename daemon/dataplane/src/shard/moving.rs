//! Selects and closes the connections that a rebalance moves to other nodes.

use std::{cmp::Reverse, net::IpAddr, time::Duration};

use tidings_protocol::reason::Reason;

use crate::shard::{connections::ConnectionTable, keys::ConnectionKey, state::ShardState};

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
        let clients = settled.map(|(key, connection)| Self {
            shard_index: state.index,
            ip: connection.handshake().ip,
            key,
            age: connection.age(),
        });
        Self::keep_oldest(clients.collect(), count)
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
    pub(crate) fn close(self, state: &mut ShardState) -> bool {
        if !is_settled(&state.connections, self.key) {
            return false;
        }
        let Some(connection) = state.connections.get_mut(self.key) else {
            return false;
        };
        // A drain's 503 could make a proxy take this healthy node out of rotation.
        connection.reject_pending_poll();
        state.close_connection(self.key, Reason::ShuttingDown);
        true
    }
}

/// Returns whether a client is neither logging in nor upgrading. One that is closed mid-upgrade
/// would notice only at its heartbeat timeout.
fn is_settled(connections: &ConnectionTable, key: ConnectionKey) -> bool {
    !connections.is_upgrading(key) && connections.pending_connect_count(key) == 0
}
