//! One shard's part of the queries and actions in [`crate::hub::query`].

mod admin_ui;
mod missed_removals;

use std::sync::Arc;

use tidings_protocol::reason::Reason;
use tokio::sync::oneshot;

use super::ShardState;
use crate::{
    handler::Effect,
    login::LossReason,
    shard::{
        keys::{ConnectionKey, SocketIndex, SocketKey},
        sockets::Socket,
        target::{
            ActionCommand, ActionSource, Recipient, SocketAction, SocketInfo, SocketSelector,
            UserPage, UserPageQuery,
        },
    },
};

impl ShardState {
    /// Returns the connected sockets that match `target`.
    pub(crate) fn list_sockets(&mut self, target: &SocketSelector) -> Vec<SocketInfo> {
        let found = self.find_connected_sockets(target);
        let node = self.data_plane.node_name();
        self.sockets
            .describe_for_operator(&found, &self.connections, &self.rooms, node)
    }

    /// Returns the number of matching sockets, and the `limit` lowest ids after `after`, unsorted.
    pub(crate) fn list_sockets_page(
        &mut self,
        target: &SocketSelector,
        after: Option<&str>,
        limit: usize,
    ) -> (usize, Vec<SocketInfo>) {
        let mut found = self.find_connected_sockets(target);
        let (total, node) = (found.len(), self.data_plane.node_name());
        self.sockets.retain_page(&mut found, after, limit);
        let page = self
            .sockets
            .describe_for_operator(&found, &self.connections, &self.rooms, node);
        (total, page)
    }

    /// Returns the users of the matching sockets, and the sockets of one page of them.
    pub(crate) fn list_users_page(&self, query: &UserPageQuery) -> UserPage {
        let mut found = self.find_connected_sockets(&query.target);
        let user_of = |key: &SocketKey| self.sockets[key.index].user.as_ref();
        let users = found.iter().filter_map(user_of).cloned().collect();
        let page = query.select(&users);
        found.retain(|key| user_of(key).is_some_and(|user| page.contains(&**user)));
        let node = self.data_plane.node_name();
        let sockets =
            self.sockets
                .describe_for_operator(&found, &self.connections, &self.rooms, node);
        UserPage { users, sockets }
    }

    /// Applies an action to the matching sockets. Returns their number, and one receiver for each
    /// socket whose join takes effect only with its record's commit.
    pub(crate) fn apply_socket_action(
        &mut self,
        command: &ActionCommand,
        issued_ms: Option<u64>,
    ) -> (usize, Vec<oneshot::Receiver<()>>) {
        // A subscriber that may still be refused must not get what the room's members get.
        let mut found = self.find_sockets(&command.target, |socket, room| {
            !command.action.is_join() || !socket.join_log.is_pending(room)
        });
        if command.source != ActionSource::Backend {
            // A returning socket has its rooms already, and has been checked against the stored commands.
            let changes_rooms = !command.action.rooms().is_empty();
            found.retain(|key| {
                let socket = &self.sockets[key.index];
                socket.connect_phase.is_admitted() || changes_rooms && socket.is_returning()
            });
        }
        if let SocketAction::Leave(rooms) = &command.action {
            self.cancel_pending_joins(&command.target, rooms);
        }
        match issued_ms.filter(|_| !self.overtaking_commands.is_empty()) {
            Some(issued_ms) => self.apply_action_after_outage(&found, &command.action, issued_ms),
            None => self.apply_action_to_sockets(&found, &command.action),
        }
        let joined = found.iter().filter(|_| command.action.is_join());
        let commits =
            joined.filter_map(|key| self.sockets.watch_recovery_record_write(*key).flatten());
        (found.len(), commits.collect())
    }

    /// Returns the matching sockets whose CONNECT was answered. The others are not yet visible to
    /// operators.
    fn find_connected_sockets(&self, target: &SocketSelector) -> Vec<SocketKey> {
        let mut found = self.find_sockets(target, |_, _| true);
        found.retain(|key| self.sockets[key.index].is_connected());
        found
    }

    fn find_sockets(
        &self,
        target: &SocketSelector,
        accepts_member: impl Fn(&Socket, &str) -> bool,
    ) -> Vec<SocketKey> {
        let namespaces = &self.data_plane.room_index.namespaces;
        let namespace = target
            .namespace
            .as_ref()
            .and_then(|it| namespaces.id_of(it));
        if target.namespace.is_some() && namespace.is_none() {
            return Vec::new();
        }
        self.sockets
            .find_matching(target, namespace, &self.rooms, accepts_member)
    }

    /// Returns the members of a room, and the socket with that id.
    fn members_of(&self, namespace: &str, room: &str) -> impl Iterator<Item = SocketIndex> {
        let namespace = self.data_plane.room_index.namespaces.id_of(namespace);
        namespace.into_iter().flat_map(move |namespace| {
            let members = self.rooms.members(namespace, room).iter().copied();
            members.chain(self.sockets.find_by_id(namespace, room))
        })
    }

    /// Returns up to `limit` connections for each of `recipients`.
    pub(crate) fn find_connections(
        &self,
        recipients: &[Recipient],
        limit: usize,
    ) -> Vec<Vec<ConnectionKey>> {
        let find = |recipient: &Recipient| match recipient {
            Recipient::Room(namespace, room) => {
                let members = self.members_of(namespace, room).take(limit);
                members
                    .map(|index| self.sockets[index].connection_key)
                    .collect()
            }
            Recipient::User(user) => {
                let keys = self.sockets.keys_of_user(user).take(limit);
                keys.map(|key| self.sockets[key.index].connection_key)
                    .collect()
            }
            Recipient::Client(client) => self
                .linked_clients
                .find_connection(*client)
                .into_iter()
                .collect(),
        };
        recipients.iter().map(find).collect()
    }

    fn apply_action_to_sockets(&mut self, keys: &[SocketKey], action: &SocketAction) {
        for key in keys {
            match action {
                SocketAction::Join(rooms) => {
                    self.apply_effects(*key, shared_names(rooms).map(Effect::JoinRoom).collect())
                }
                SocketAction::Leave(rooms) => {
                    self.evict_from_rooms(*key, shared_names(rooms).collect(), LossReason::Removed)
                }
                SocketAction::Disconnect { close } => self.disconnect_socket(*key, *close),
                SocketAction::CloseTransport => {
                    if let Some(socket) = self.sockets.get(*key) {
                        let connection = socket.connection_key;
                        self.close_connection(connection, Reason::ForcedClose);
                    }
                }
            }
        }
    }
}

fn shared_names(rooms: &[String]) -> impl Iterator<Item = Arc<str>> {
    rooms.iter().map(|room| Arc::from(room.as_str()))
}
