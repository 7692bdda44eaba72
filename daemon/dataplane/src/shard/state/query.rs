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
    room_index::UNKNOWN_NAMESPACE_ID,
    shard::{
        keys::SocketKey,
        queries::SocketQueries,
        target::{ActionCommand, ActionTime, SocketAction, SocketSelector},
    },
};

impl ShardState {
    /// Returns the number of matching sockets, and the `limit` lowest ids after `after`, unsorted.
    pub(crate) fn find_sockets_page(
        &mut self,
        target: &SocketSelector,
        after: Option<&str>,
        limit: usize,
    ) -> (usize, Vec<(Arc<str>, SocketKey)>) {
        let namespaces = &self.data_plane.room_index.namespaces;
        let namespace = target.namespace.as_ref();
        let namespace = namespace.map(|it| namespaces.id_of(it).unwrap_or(UNKNOWN_NAMESPACE_ID));
        // Most callers stop at the first page, for which an index is not worth building.
        let indexed = after.and_then(|after| {
            self.sockets
                .find_page_by_index((target, namespace), &self.rooms, after, limit)
        });
        let (count, keys) =
            indexed.unwrap_or_else(|| self.queries().find_page(target, after, limit));
        let with_id = |key: SocketKey| (self.sockets[key.index].id.clone(), key);
        (count, keys.into_iter().map(with_id).collect())
    }

    pub(crate) fn queries(&self) -> SocketQueries<'_> {
        SocketQueries {
            data_plane: &self.data_plane,
            connections: &self.connections,
            sockets: &self.sockets,
            rooms: &self.rooms,
            linked_clients: &self.linked_clients,
        }
    }

    /// Applies an action to the matching sockets. Returns their number, and one receiver for each
    /// socket whose join takes effect only with its record's commit.
    pub(crate) fn apply_socket_action(
        &mut self,
        command: &ActionCommand,
        time: ActionTime,
    ) -> (usize, Vec<oneshot::Receiver<()>>) {
        let found = self.queries().find_action_targets(command);
        command.cancel_pending_joins(&mut self.removal_log);
        match time.is_unconfirmed || !self.overtaking_commands.is_empty() {
            true => self.apply_action_after_outage(&found, &command.action, time),
            false => self.apply_action_to_sockets(&found, &command.action),
        }
        let joined = found.iter().filter(|_| command.action.is_join());
        let commits =
            joined.filter_map(|key| self.sockets.watch_recovery_record_write(*key).flatten());
        (found.len(), commits.collect())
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
