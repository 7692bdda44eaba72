//! Finds the clients that do not keep up, for backpressure on their emitters and for shedding.

use std::sync::atomic::Ordering::Relaxed;

use super::ShardState;
use crate::{
    event::EncodedEmit,
    memory_budget::ShedAction,
    protocol::reason::Reason,
    shard::{
        connections::MIN_LAG_BYTES,
        keys::{ConnectionKey, SocketIndex},
        sockets::Socket,
    },
};

/// Number of lagging clients that never causes backpressure.
const TOLERATED_LAGGING_CLIENTS: usize = 100;

/// Size of a queue below which closing its client is pointless, as with a ping between two polls.
const MIN_SHED_BYTES: usize = 1 << 10;

/// A client that holds memory because it is behind. The greatest is the furthest behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClientBehind {
    pub(crate) is_stalled: bool,
    /// Size of its queues and partial input, including what it shares with other clients.
    pub(crate) bytes: usize,
    shard: usize,
    key: ConnectionKey,
}

impl ShardState {
    pub(super) fn are_most_clients_lagging(&self) -> bool {
        let count = self.counters.lagging_client_count;
        count > TOLERATED_LAGGING_CLIENTS && count > self.metrics.connection_count.load(Relaxed) / 2
    }

    /// Slows down further emits to the rooms of `emit`, if most of its recipients lag.
    pub(super) fn note_lagging_recipients(&self, emit: &EncodedEmit, recipients: &[SocketIndex]) {
        if !self.are_most_clients_lagging() {
            return;
        }
        let lagging = recipients
            .iter()
            .filter_map(|index| {
                self.connections
                    .get(self.sockets.get_by_index(*index)?.connection_key)
            })
            .filter(|connection| connection.pace().is_lagging());
        if lagging.count() > recipients.len() / 2 {
            self.metrics.lagging_rooms.insert_rooms_of(emit);
        }
    }

    /// Returns the clients that may be shed. Unless memory is full, those that read must be far behind.
    pub(crate) fn clients_behind(&self) -> Vec<ClientBehind> {
        let is_full = self
            .data_plane
            .memory_budget
            .requires(ShedAction::RejectEmit);
        let clients = self.connections.iter().map(|(key, connection)| {
            let sockets = self.sockets.sockets_of_connection(connection);
            let held_bytes: usize = sockets.map(Socket::held_bytes).sum();
            let queued_bytes = if connection.pace().is_behind() {
                connection.queued_bytes()
            } else {
                0
            };
            ClientBehind {
                is_stalled: connection.pace().is_stalled(),
                bytes: queued_bytes + held_bytes + connection.partial_input_bytes(),
                shard: self.index,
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

    /// Closes those of `clients` that this shard has, and frees their queues at once.
    pub(crate) fn shed_clients(&mut self, clients: &[ClientBehind]) {
        let shard = self.index;
        for client in clients.iter().filter(|it| it.shard == shard) {
            let Some(connection) = self.connections.get_mut(client.key) else {
                continue;
            };
            connection.reset_on_close_if_blocked();
            self.data_plane
                .memory_budget
                .record(ShedAction::CloseClient);
            self.close_connection(client.key, Reason::SlowReader);
        }
    }
}
