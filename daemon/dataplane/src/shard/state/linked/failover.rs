//! Failover: reassigns the clients of a lost linked server, or closes them so that they reconnect.
//!
//! Both happen in batches, to avoid overloading this node or the next server.

use std::sync::Arc;

use crate::{
    linked_servers::{LinkedServer, replay::replay},
    protocol::reason::Reason,
    shard::{
        keys::ConnectionKey,
        linked::{Reassignment, UnackedMessages, replay_closed_client},
        state::ShardState,
    },
};

impl ShardState {
    /// Fails over one batch of a lost server's clients on this shard, and returns their number.
    pub(crate) fn fail_over_clients(&mut self, from: &Arc<LinkedServer>) -> usize {
        let (to_close, to_move) =
            self.linked
                .split_for_failover(from, &self.connections, &self.sockets);
        for (_, key) in &to_close {
            self.close(*key, Reason::Unavailable);
        }
        let servers = &self.plane.linked_servers;
        let plan =
            self.linked
                .plan_reassignment(from, &to_move, &self.connections, servers, self.index);
        to_close.len() + plan.map_or(0, |plan| self.reassign_clients(from, plan))
    }

    /// Moves a batch of clients with their unacknowledged messages, and returns their number.
    fn reassign_clients(&mut self, from: &LinkedServer, plan: Reassignment) -> usize {
        let Reassignment {
            successors,
            mut messages,
        } = plan;
        let count = successors.len();
        for (client, (key, successor)) in successors {
            let messages = messages.remove(&client).unwrap_or_default();
            self.reassign_client(key, &successor, messages);
        }
        for (client, messages) in messages {
            replay_closed_client(from, &self.plane.linked_servers, client, messages);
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
        let Some(binding) = connection.server_binding.as_mut() else {
            return;
        };
        binding.move_to(successor, info);
        let sockets = connection.sockets.clone();
        let sockets = sockets.iter().filter_map(|(_, index)| {
            self.sockets
                .linked_info(*index, &self.connections, &self.rooms)
        });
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
}
