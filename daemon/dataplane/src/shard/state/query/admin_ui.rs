//! One shard's part of the Admin UI's queries and actions.

use std::sync::Arc;

use crate::{
    admin_events::{AdminEventQueue, AdminSocketView, MAX_LISTED_SOCKETS},
    event::BROADCAST_ROOM,
    handler::Effect,
    shard::state::ShardState,
};

impl ShardState {
    /// Starts reporting, and returns up to `MAX_LISTED_SOCKETS` of the connected sockets.
    pub fn start_admin_watch(&mut self, queue: &Arc<AdminEventQueue>) -> Vec<AdminSocketView> {
        self.admin.start(queue, &self.plane.room_index);
        let visible = self.sockets.iter().filter(|(_, it)| it.is_connected());
        let describe = |(index, _)| {
            self.sockets
                .admin_view(index, &self.connections, &self.rooms)
        };
        visible
            .take(MAX_LISTED_SOCKETS)
            .filter_map(describe)
            .collect()
    }

    /// Stops reporting to the Admin UI.
    pub fn stop_admin_watch(&mut self) {
        self.admin.stop();
    }

    /// Applies an effect to each member of a room.
    pub fn apply_to_members(&mut self, namespace: &str, room: &str, effect: impl Fn() -> Effect) {
        let Some(namespace) = self.plane.room_index.namespaces.find(namespace) else {
            return;
        };
        for index in self.rooms.members(namespace, room).to_vec() {
            if self.sockets.at(index).is_some() {
                let key = self.sockets.key_of(index);
                self.apply_effects(key, vec![effect()]);
            }
        }
    }

    /// Returns the number of this shard's sockets in each non-empty namespace.
    pub fn namespace_sizes(&self) -> Vec<(Arc<str>, usize)> {
        let namespaces = &self.plane.room_index.namespaces;
        let named = namespaces.all().into_iter();
        let sized =
            named.map(|(number, name)| (name, self.rooms.members(number, BROADCAST_ROOM).len()));
        sized.filter(|(_, sockets)| *sockets > 0).collect()
    }
}
