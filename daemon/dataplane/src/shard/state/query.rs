//! One shard's part of the queries and actions in [`crate::hub::query`].

mod admin_ui;

use std::{collections::BTreeSet, sync::Arc};

use tokio::sync::oneshot;

use super::ShardState;
use crate::{
    event::{BROADCAST_ROOM, NamespaceId},
    handler::Effect,
    login::LossReason,
    protocol::reason::Reason,
    shard::{
        keys::{SocketIndex, SocketKey},
        target::{SocketAction, SocketInfo, SocketSelector},
    },
};

impl ShardState {
    /// Returns the connected sockets that match `target`.
    pub(crate) fn list_sockets(&mut self, target: &SocketSelector) -> Vec<SocketInfo> {
        let found = self.sockets.find_matching_connected(target, &self.rooms);
        found
            .into_iter()
            .filter_map(|key| self.socket_info(key.index))
            .collect()
    }

    /// Returns the number of matching sockets, and the `limit` lowest ids after `after`, unsorted.
    pub(crate) fn list_sockets_page(
        &mut self,
        target: &SocketSelector,
        after: Option<&str>,
        limit: usize,
    ) -> (usize, Vec<SocketInfo>) {
        let found = self.sockets.find_matching_connected(target, &self.rooms);
        let ids = found.iter().map(|key| {
            let socket = &self.sockets[key.index];
            (&socket.id, key.index)
        });
        let mut ids: Vec<_> = ids
            .filter(|(id, _)| after.is_none_or(|after| &***id > after))
            .collect();
        if ids.len() > limit {
            ids.select_nth_unstable(limit);
            ids.truncate(limit);
        }
        let indexes: Vec<SocketIndex> = ids.into_iter().map(|(_, index)| index).collect();
        let page = indexes
            .into_iter()
            .filter_map(|index| self.socket_info(index));
        (found.len(), page.collect())
    }

    fn socket_info(&self, index: SocketIndex) -> Option<SocketInfo> {
        self.sockets.socket_info_for_operator(
            index,
            &self.connections,
            &self.rooms,
            self.data_plane.node_name(),
        )
    }

    /// Returns the member count of each of a namespace's rooms on this shard.
    pub(crate) fn count_members_per_room(
        &mut self,
        namespace: NamespaceId,
    ) -> Vec<(Arc<str>, usize)> {
        self.rooms
            .iter_member_counts()
            .filter(|(other, name, _)| *other == namespace && ***name != *BROADCAST_ROOM)
            .map(|(_, name, members)| (name.clone(), members))
            .collect()
    }

    /// Applies an action to the matching sockets. Returns their number, and one receiver per record
    /// write in flight, which closes when the write is done.
    pub(crate) fn apply_socket_action(
        &mut self,
        target: &SocketSelector,
        action: &SocketAction,
    ) -> (usize, Vec<oneshot::Receiver<()>>) {
        let found = self.sockets.find_matching(target, &self.rooms);
        self.apply_action_to_sockets(&found, action);
        let mut pending_commits = Vec::new();
        for key in &found {
            pending_commits.extend(self.sockets.watch_recovery_record_write(*key).flatten());
        }
        (found.len(), pending_commits)
    }

    /// Applies a linked server's action to the admitted members of its rooms. Servers send many, so
    /// this does not scan all sockets.
    pub(crate) fn apply_server_action(&mut self, target: &SocketSelector, action: &SocketAction) {
        let namespaces = &self.data_plane.room_index.namespaces;
        let Some(namespace) = target
            .namespace
            .as_ref()
            .and_then(|it| namespaces.id_of(it))
        else {
            return;
        };
        let members = |room: &str| {
            let members = self.rooms.members(namespace, room).iter().copied();
            members.chain(self.sockets.find_by_id(namespace, room))
        };
        let rooms = target.rooms.iter().map(String::as_str);
        let rooms = rooms.chain(target.everybody.then_some(BROADCAST_ROOM));
        let mut selected: BTreeSet<SocketIndex> = rooms.flat_map(members).collect();
        selected.retain(|index| {
            let socket = &self.sockets[*index];
            let is_in = |room: &String| {
                **room == *socket.id || self.rooms.has_member(namespace, room, *index)
            };
            socket.connect_phase.is_admitted() && !target.except.iter().any(is_in)
        });
        let keys: Vec<_> = selected
            .into_iter()
            .map(|it| self.sockets.key_of(it))
            .collect();
        self.apply_action_to_sockets(&keys, action);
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
