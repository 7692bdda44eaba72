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
        keys::SocketKey,
        queries::SocketQueries,
        target::{ActionCommand, ActionTime, SocketAction},
    },
};

impl ShardState {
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
        time: Option<ActionTime>,
    ) -> (usize, Vec<oneshot::Receiver<()>>) {
        let found = self.queries().find_action_targets(command);
        if let SocketAction::Leave(rooms) = &command.action {
            command
                .target
                .cancel_pending_joins(rooms, &mut self.removal_log);
        }
        match time.filter(|it| it.is_unconfirmed || !self.overtaking_commands.is_empty()) {
            Some(time) => self.apply_action_after_outage(&found, &command.action, time),
            None => self.apply_action_to_sockets(&found, &command.action),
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
