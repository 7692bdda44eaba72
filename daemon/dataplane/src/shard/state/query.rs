//! One shard's part of the queries and actions in [`crate::hub::query`].

mod admin_ui;

use std::{collections::BTreeSet, sync::Arc};

use tidings_history::slots::Room;
use tidings_protocol::reason::Reason;
use tokio::sync::oneshot;

use super::ShardState;
use crate::{
    cursor::room::split_room_log_key,
    event::BROADCAST_ROOM,
    handler::Effect,
    login::LossReason,
    shard::{
        keys::{SocketIndex, SocketKey},
        target::{SocketAction, SocketInfo, SocketSelector},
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
    /// this does not scan all sockets. Returns whether any socket matched.
    pub(crate) fn apply_server_action(
        &mut self,
        target: &SocketSelector,
        action: &SocketAction,
    ) -> bool {
        let namespaces = &self.data_plane.room_index.namespaces;
        let Some(namespace) = target
            .namespace
            .as_ref()
            .and_then(|it| namespaces.id_of(it))
        else {
            return false;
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
        !keys.is_empty()
    }

    /// Returns one receiver per pending leave of `rooms`, which closes when the leave is committed.
    pub(crate) fn watch_pending_leaves(
        &mut self,
        rooms: &BTreeSet<Room>,
    ) -> Vec<oneshot::Receiver<()>> {
        let mut commits = Vec::new();
        for (namespace, room) in rooms.iter().filter_map(|key| split_room_log_key(key)) {
            let Some(namespace) = self.data_plane.room_index.namespaces.id_of(namespace) else {
                continue;
            };
            for index in self.rooms.members(namespace, room) {
                let recovery = self.sockets[*index].recovery_state.as_ref();
                if recovery.is_some_and(|it| it.is_leaving_room(room)) {
                    let key = self.sockets.key_of(*index);
                    commits.extend(self.sockets.watch_recovery_record_write(key).flatten());
                }
            }
        }
        commits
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
