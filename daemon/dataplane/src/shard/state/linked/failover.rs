//! Failover: reassigns the clients of a lost linked server, or closes them so that they reconnect.
//!
//! Both happen in batches, to avoid overloading this node or the next server.

use std::{sync::Arc, time::Instant};

use tidings_protocol::reason::Reason;

use crate::{linked_servers::LinkedServer, shard::state::ShardState};

impl ShardState {
    /// Fails over one batch of a lost server's clients on this shard, and returns their number.
    pub(crate) fn fail_over_clients(&mut self, from: &Arc<LinkedServer>) -> usize {
        let (to_close, to_move) = self.linked_clients.partition_clients_for_failover(
            from,
            &self.connections,
            &self.sockets,
        );
        for (_, key) in &to_close {
            self.close_connection(*key, Reason::Unavailable);
        }
        let servers = &self.data_plane.linked_servers;
        let plan = self.linked_clients.plan_failover_batch(
            from,
            &to_move,
            &self.connections,
            servers,
            self.index,
        );
        let Some(mut batch) = plan else {
            return to_close.len();
        };
        let count = to_close.len() + batch.client_count();
        while let Some(key) =
            batch.move_next_client(&mut self.connections, &self.sockets, &self.rooms)
        {
            self.connections.on_server_queue_space(key);
            self.try_resume_reading(key, Instant::now());
        }
        batch.replay_closed_clients(from, &self.data_plane.linked_servers);
        count
    }

    /// Closes connections with sockets in namespaces that have just become linked.
    pub(crate) fn close_clients_of_newly_linked_namespaces(&mut self) {
        let handler = self.data_plane.client_handler.clone();
        let sockets = self.sockets.iter().map(|(_, socket)| socket);
        let unlinked = sockets.filter(|it| {
            it.linked_server_state.is_none() && handler.is_namespace_linked(&it.namespace_name)
        });
        let connections: Vec<_> = unlinked.map(|socket| socket.connection_key).collect();
        for key in connections {
            self.close_connection(key, Reason::Unavailable);
        }
    }
}
