//! Failover: reassigns the clients of a lost linked server, or closes them so that they reconnect.
//!
//! Both happen in batches, to avoid overloading this node or the next server.

use std::{sync::Arc, time::Instant};

use crate::{
    linked_servers::{LinkedServer, replay::build_failover_messages},
    protocol::reason::Reason,
    shard::{
        keys::ConnectionKey,
        linked::{FailoverBatch, UnackedMessages, replay_closed_client_messages},
        state::ShardState,
    },
};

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
        to_close.len() + plan.map_or(0, |plan| self.reassign_clients(from, plan))
    }

    /// Moves a batch of clients with their unacknowledged messages, and returns their number.
    fn reassign_clients(&mut self, from: &LinkedServer, plan: FailoverBatch) -> usize {
        let FailoverBatch {
            new_server_by_client,
            mut unacked_messages_by_client,
        } = plan;
        let count = new_server_by_client.len();
        for (client, (key, successor)) in new_server_by_client {
            let messages = unacked_messages_by_client
                .remove(&client)
                .unwrap_or_default();
            self.reassign_client(key, &successor, messages);
        }
        for (client, messages) in unacked_messages_by_client {
            replay_closed_client_messages(from, &self.data_plane.linked_servers, client, messages);
        }
        count
    }

    /// Moves a client to `successor`, and replays its state and unacknowledged messages there.
    fn reassign_client(
        &mut self,
        key: ConnectionKey,
        successor: &Arc<LinkedServer>,
        messages: UnackedMessages,
    ) {
        let Some(connection) = self.connections.get_mut(key) else {
            return;
        };
        let info = connection.info();
        let Some(binding) = connection.server_binding_mut() else {
            return;
        };
        binding.move_to_server(successor, info);
        let sockets = connection.socket_indexes().collect::<Vec<_>>();
        let sockets = sockets.iter().filter_map(|index| {
            self.sockets
                .socket_info_for_linked_server(*index, &self.connections, &self.rooms)
        });
        for message in build_failover_messages(sockets.collect(), messages) {
            successor.resend(message);
        }
        self.connections.on_server_queue_space(key);
        self.try_resume_reading(key, Instant::now());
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
