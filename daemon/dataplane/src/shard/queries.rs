//! Finds and describes a shard's sockets, for operators, actions and stored commands.

use std::collections::HashMap;

use super::{
    connections::ConnectionTable,
    context::DataPlane,
    keys::{ConnectionKey, SocketIndex, SocketKey},
    linked::LinkedServerClients,
    rooms::Rooms,
    sockets::{Socket, SocketTable},
    target::{
        ActionCommand, ActionSource, Recipient, SocketInfo, SocketSelector, UserPage, UserPageQuery,
    },
};
use crate::{
    admin_events::{AdminSocketView, MAX_LISTED_SOCKETS},
    event::BROADCAST_ROOM,
    recovery::commands::{SocketChange, SocketCommand, Subject},
};

/// A read-only view of the tables in which sockets are found.
pub(crate) struct SocketQueries<'a> {
    pub(super) data_plane: &'a DataPlane,
    pub(super) connections: &'a ConnectionTable,
    pub(super) sockets: &'a SocketTable,
    pub(super) rooms: &'a Rooms,
    pub(super) linked_clients: &'a LinkedServerClients,
}

impl SocketQueries<'_> {
    /// Returns the connected sockets that match `target`.
    pub(crate) fn list_sockets(&self, target: &SocketSelector) -> Vec<SocketInfo> {
        let found = self.find_connected_sockets(target);
        self.describe_sockets(found.into_iter())
    }

    /// Returns the number of matching sockets, and the `limit` lowest ids after `after`, unsorted.
    pub(super) fn find_page(
        &self,
        target: &SocketSelector,
        after: Option<&str>,
        limit: usize,
    ) -> (usize, Vec<SocketKey>) {
        let mut found = self.find_connected_sockets(target);
        let total = found.len();
        self.sockets.retain_page(&mut found, after, limit);
        (total, found)
    }

    /// Describes those of `keys` that still exist.
    pub(crate) fn describe_sockets(
        &self,
        keys: impl Iterator<Item = SocketKey>,
    ) -> Vec<SocketInfo> {
        let keys: Vec<_> = keys.filter(|it| self.sockets.contains(*it)).collect();
        let node = self.data_plane.node_name();
        self.sockets
            .describe_for_operator(&keys, self.connections, self.rooms, node)
    }

    /// Returns the users of the matching sockets, and the sockets of one page of them.
    pub(crate) fn list_users_page(&self, query: &UserPageQuery) -> UserPage {
        let found = self.find_connected_sockets(&query.target);
        let user_of = |key: &SocketKey| self.sockets[key.index].user.as_ref();
        let users = || found.iter().filter_map(user_of);
        let page = query.select(users());
        let is_on_page = |key: &SocketKey| user_of(key).is_some_and(|user| page.contains(user));
        let describe = |key: SocketKey| {
            let mut socket = self.describe_sockets([key].into_iter()).pop()?;
            let states = &self.sockets[key.index].join_log.states;
            let state = query.target.rooms.first().and_then(|it| states.get(it));
            socket.state = state.map(|it| it.json.clone());
            Some(socket)
        };
        let listed = found.iter().copied().filter(is_on_page);
        let sockets = listed.filter_map(describe).collect();
        query.build_part(users(), page, sockets)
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

    /// Returns the sockets to which an action applies.
    pub(super) fn find_action_targets(&self, command: &ActionCommand) -> Vec<SocketKey> {
        // A subscriber that may still be refused must not get what the room's members get.
        let mut found = self.find_sockets(&command.target, |socket, room| {
            !command.action.is_join() || !socket.join_log.is_pending(room)
        });
        if command.source != ActionSource::Backend {
            // A returning socket has its rooms already, and has been checked against the stored
            // commands.
            let changes_rooms = !command.action.rooms().is_empty();
            found.retain(|key| {
                let socket = &self.sockets[key.index];
                socket.connect_phase.is_admitted() || changes_rooms && socket.is_returning()
            });
        }
        found
    }

    /// Returns the sockets of each command, including those that have since left the selecting
    /// room.
    pub(super) fn select_sockets(&self, commands: &[SocketCommand]) -> Vec<Vec<SocketKey>> {
        let mut former_members = HashMap::<&str, Vec<_>>::new();
        let since_ms = commands.first().map_or(0, |it| it.period.issued_ms);
        for key in self.find_sockets(&SocketSelector::all(), |_, _| true) {
            for (room, period) in self.sockets[key.index].join_log.rooms_left_since(since_ms) {
                former_members.entry(room).or_default().push((key, period));
            }
        }
        let select = |command: &SocketCommand| {
            let former = command.subjects.iter().filter_map(|subject| match subject {
                Subject::Member(room) => former_members.get(room.as_str()),
                Subject::User(_) | Subject::Login(_) => None,
            });
            let former = former.flatten().filter(|(key, period)| {
                let namespace = &*self.sockets[key.index].namespace_name;
                period.contains(&command.period.issued_ms)
                    && command.namespace.iter().all(|it| it == namespace)
            });
            let mut found = self.find_sockets_at_time_of(command);
            found.extend(former.map(|(key, _)| *key));
            found
        };
        commands.iter().map(select).collect()
    }

    /// Returns the sockets that a stored command selected when it was issued, and still selects.
    pub(super) fn find_sockets_at_time_of(&self, command: &SocketCommand) -> Vec<SocketKey> {
        let at_ms = command.period.issued_ms;
        let mut target = SocketSelector {
            namespace: command.namespace.clone(),
            ..SocketSelector::default()
        };
        for subject in &command.subjects {
            match subject {
                Subject::User(user) => target.users.push(user.clone()),
                Subject::Member(room) if room == BROADCAST_ROOM => target.everybody = true,
                Subject::Member(room) => target.rooms.push(room.clone()),
                // Its revocation closes the connected sockets.
                Subject::Login(_) => {}
            }
        }
        let is_join = matches!(command.change, SocketChange::Join(_));
        let mut found = self.find_sockets(&target, |socket, room| {
            socket.join_log.joined_ms(room) <= at_ms
                && !(is_join && socket.join_log.is_pending(room))
        });
        found.retain(|key| self.sockets[key.index].join_log.connected_ms() <= at_ms);
        found
    }

    /// Returns up to `MAX_LISTED_SOCKETS` of the connected sockets.
    pub(super) fn list_for_admin_ui(&self) -> Vec<AdminSocketView> {
        let visible = self.sockets.iter().filter(|(_, it)| it.is_connected());
        let describe = |(index, _)| {
            self.sockets
                .socket_view_for_admin_ui(index, self.connections, self.rooms)
        };
        visible
            .take(MAX_LISTED_SOCKETS)
            .filter_map(describe)
            .collect()
    }

    /// Returns the matching sockets whose CONNECT was answered. The others are not yet visible to
    /// operators.
    pub(super) fn find_connected_sockets(&self, target: &SocketSelector) -> Vec<SocketKey> {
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
            .find_matching(target, namespace, self.rooms, accepts_member)
    }

    /// Returns the members of a room, and the socket with that id.
    fn members_of(&self, namespace: &str, room: &str) -> impl Iterator<Item = SocketIndex> {
        let namespace = self.data_plane.room_index.namespaces.id_of(namespace);
        namespace.into_iter().flat_map(move |namespace| {
            let members = self.rooms.members(namespace, room).iter().copied();
            members.chain(self.sockets.find_by_id(namespace, room))
        })
    }
}
