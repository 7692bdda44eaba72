//! One shard's part of the queries and actions in [`crate::hub::query`].

mod admin_ui;

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use tidings_protocol::reason::Reason;
use tokio::sync::oneshot;

use super::ShardState;
use crate::{
    event::BROADCAST_ROOM,
    handler::Effect,
    login::LossReason,
    shard::{
        keys::{ConnectionKey, SocketIndex, SocketKey},
        target::{
            ActionCommand, ActionSource, Recipient, SocketAction, SocketInfo, SocketSelector,
        },
    },
};

impl ShardState {
    /// Returns the connected sockets that match `target`.
    pub(crate) fn list_sockets(&mut self, target: &SocketSelector) -> Vec<SocketInfo> {
        let found = self.sockets.find_matching_connected(target, &self.rooms);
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
        let mut found = self.sockets.find_matching_connected(target, &self.rooms);
        let (total, node) = (found.len(), self.data_plane.node_name());
        self.sockets.retain_page(&mut found, after, limit);
        let page = self
            .sockets
            .describe_for_operator(&found, &self.connections, &self.rooms, node);
        (total, page)
    }

    /// Applies an action to the matching sockets. Returns their number, and one receiver for each
    /// socket whose join takes effect only with its record's commit.
    pub(crate) fn apply_socket_action(
        &mut self,
        command: &ActionCommand,
    ) -> (usize, Vec<oneshot::Receiver<()>>) {
        let mut found = self.find_action_targets(&command.target);
        if command.source != ActionSource::Backend {
            // A returning socket has its rooms already, and has been checked against the stored commands.
            let changes_rooms = !command.action.rooms().is_empty();
            found.retain(|key| {
                let socket = &self.sockets[key.index];
                socket.connect_phase.is_admitted() || changes_rooms && socket.is_returning()
            });
        }
        if command.action.is_join() {
            // A subscriber that may still be refused must not get what the room's members get.
            let SocketSelector {
                everybody,
                users,
                rooms,
                ..
            } = &command.target;
            found.retain(|key| {
                let user = self.sockets[key.index].user.as_deref();
                *everybody
                    || users.iter().any(|it| Some(&**it) == user)
                    || rooms.iter().any(|it| self.member(*key).is_granted(it))
            });
        }
        if let SocketAction::Leave(rooms) = &command.action {
            self.cancel_pending_joins(&command.target, rooms);
        }
        self.apply_action_to_sockets(&found, &command.action);
        let joined = found.iter().filter(|_| command.action.is_join());
        let commits =
            joined.filter_map(|key| self.sockets.watch_recovery_record_write(*key).flatten());
        (found.len(), commits.collect())
    }

    /// Scans all sockets only if the rooms' members do not suffice, because servers send many actions.
    fn find_action_targets(&self, target: &SocketSelector) -> Vec<SocketKey> {
        let is_by_room = target.users.is_empty() && !target.everybody;
        let Some(namespace) = target.namespace.as_ref().filter(|_| is_by_room) else {
            return self.sockets.find_matching(target, &self.rooms);
        };
        // Callers cannot target the broadcast room by name.
        let rooms = target.rooms.iter().filter(|room| **room != *BROADCAST_ROOM);
        let members: BTreeSet<_> = rooms
            .flat_map(|room| self.members_of(namespace, room))
            .collect();
        let is_selected =
            |index: &SocketIndex| !self.sockets.is_excluded_by(target, *index, &self.rooms);
        members
            .into_iter()
            .filter(is_selected)
            .map(|it| self.sockets.key_of(it))
            .collect()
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
        let mut by_user: HashMap<&str, Vec<ConnectionKey>> = HashMap::new();
        for recipient in recipients {
            if let Recipient::User(user) = recipient {
                by_user.insert(user, Vec::new());
            }
        }
        if !by_user.is_empty() {
            for (_, socket) in self.sockets.iter() {
                if let Some(found) = socket.user.as_deref().and_then(|it| by_user.get_mut(it)) {
                    found.push(socket.connection_key);
                }
            }
        }
        let find = |recipient: &Recipient| match recipient {
            Recipient::Room(namespace, room) => {
                let members = self.members_of(namespace, room).take(limit);
                members
                    .map(|index| self.sockets[index].connection_key)
                    .collect()
            }
            Recipient::User(user) => by_user[&**user].iter().copied().take(limit).collect(),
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
