//! Finds the clients that do not keep up, for backpressure on their emitters and for shedding.

use super::SocketTable;
use crate::{
    memory_budget::{MemoryBudget, ShedAction},
    shard::{
        connections::{ConnectionTable, MIN_LAG_BYTES},
        keys::{ConnectionKey, SocketIndex},
    },
};

/// Size of a queue below which closing its client is pointless, as with a ping between two polls.
const MIN_SHED_BYTES: usize = 1 << 10;

/// A client that holds memory because it is behind. The greatest is the furthest behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClientBehind {
    pub(crate) is_stalled: bool,
    /// Size of its queues and partial input, including what it shares with other clients.
    pub(crate) bytes: usize,
    pub(crate) shard: usize,
    pub(crate) key: ConnectionKey,
}

impl SocketTable {
    /// Returns whether the clients of most of `recipients` lag.
    pub(crate) fn are_most_lagging(
        &self,
        recipients: &[SocketIndex],
        connections: &ConnectionTable,
    ) -> bool {
        let lagging = recipients
            .iter()
            .filter_map(|index| connections.get(self.get_by_index(*index)?.connection_key))
            .filter(|connection| connection.pace().is_lagging());
        lagging.count() > recipients.len() / 2
    }

    /// Returns the clients that may be shed. Unless memory is full, those that read must be far behind.
    pub(crate) fn clients_behind(
        &self,
        connections: &ConnectionTable,
        budget: &MemoryBudget,
        shard: usize,
    ) -> Vec<ClientBehind> {
        let is_full = budget.requires(ShedAction::RejectEmit);
        let clients = connections.iter().map(|(key, connection)| {
            let sockets = self.sockets_of_connection(connection);
            let held_bytes: usize = sockets.map(|it| it.held.total_bytes()).sum();
            let queued_bytes = if connection.pace().is_behind() {
                connection.queued_bytes()
            } else {
                0
            };
            ClientBehind {
                is_stalled: connection.pace().is_stalled(),
                bytes: queued_bytes + held_bytes + connection.partial_input_bytes(),
                shard,
                key,
            }
        });
        clients
            .filter(|it| {
                it.bytes
                    >= if it.is_stalled || is_full {
                        MIN_SHED_BYTES
                    } else {
                        MIN_LAG_BYTES
                    }
            })
            .collect()
    }
}
