//! One shard's part of the queries and actions in [`crate::hub::query`].

mod admin_ui;

use std::sync::Arc;

use tokio::sync::oneshot;

use super::ShardState;
use crate::{
    event::{BROADCAST_ROOM, NamespaceId},
    handler::Effect,
    protocol::reason::Reason,
    shard::{
        keys::SocketIndex,
        target::{SocketAction, SocketInfo, Target},
    },
};

impl ShardState {
    /// Returns the connected sockets that match `target`.
    pub(crate) fn list_sockets(&mut self, target: &Target) -> Vec<SocketInfo> {
        let found = self.sockets.matching_connected(target, &self.rooms);
        found
            .into_iter()
            .filter_map(|key| self.socket_info(key.index))
            .collect()
    }

    /// Returns the number of matching sockets, and the `limit` lowest ids after `after`, unsorted.
    pub(crate) fn list_sockets_page(
        &mut self,
        target: &Target,
        after: Option<&str>,
        limit: usize,
    ) -> (usize, Vec<SocketInfo>) {
        let found = self.sockets.matching_connected(target, &self.rooms);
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
        self.sockets
            .info(index, &self.connections, &self.rooms, self.plane.name())
    }

    /// Returns the member count of each of a namespace's rooms on this shard.
    pub(crate) fn count_rooms(&mut self, namespace: NamespaceId) -> Vec<(Arc<str>, usize)> {
        self.rooms
            .all()
            .filter(|(other, name, _)| *other == namespace && ***name != *BROADCAST_ROOM)
            .map(|(_, name, members)| (name.clone(), members))
            .collect()
    }

    /// Applies an action to the matching sockets. Returns their number, and one receiver per record
    /// write in flight, which closes when the write is done.
    pub(crate) fn apply_action(
        &mut self,
        target: &Target,
        action: &SocketAction,
    ) -> (usize, Vec<oneshot::Receiver<()>>) {
        let found = self.sockets.matching(target, &self.rooms);
        for key in &found {
            match action {
                SocketAction::Join(rooms) => self.apply_effects(*key, effects(rooms, Effect::Join)),
                SocketAction::Leave(rooms) => {
                    self.apply_effects(*key, effects(rooms, Effect::Leave))
                }
                SocketAction::Disconnect { close } => self.disconnect(*key, *close),
                SocketAction::CloseTransport => {
                    if let Some(socket) = self.sockets.get(*key) {
                        let connection = socket.connection;
                        self.close(connection, Reason::ForcedClose);
                    }
                }
            }
        }
        let mut pending_commits = Vec::new();
        for key in &found {
            pending_commits.extend(self.sockets.write_waiter(*key).flatten());
        }
        (found.len(), pending_commits)
    }
}

fn effects(rooms: &[String], effect: impl Fn(Arc<str>) -> Effect) -> Vec<Effect> {
    rooms
        .iter()
        .map(|room| effect(Arc::from(room.as_str())))
        .collect()
}
