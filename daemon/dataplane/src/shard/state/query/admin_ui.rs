//! One shard's part of the Admin UI's queries and actions.

use std::sync::Arc;

use crate::{
    admin_events::{AdminEventQueue, AdminSocketView},
    handler::Effect,
    shard::state::ShardState,
};

impl ShardState {
    /// Starts reporting, and returns up to `MAX_LISTED_SOCKETS` of the connected sockets.
    pub fn start_admin_reporting(&mut self, queue: &Arc<AdminEventQueue>) -> Vec<AdminSocketView> {
        self.admin_reporter
            .start(queue, &self.data_plane.room_index);
        self.queries().list_for_admin_ui()
    }

    /// Stops reporting to the Admin UI.
    pub fn stop_admin_reporting(&mut self) {
        self.admin_reporter.stop();
    }

    /// Applies an effect to each member of a room.
    pub fn apply_effect_to_room_members(
        &mut self,
        namespace: &str,
        room: &str,
        effect: impl Fn() -> Effect,
    ) {
        let Some(namespace) = self.data_plane.room_index.namespaces.id_of(namespace) else {
            return;
        };
        for index in self.rooms.members(namespace, room).to_vec() {
            if self.sockets.get_by_index(index).is_some() {
                let key = self.sockets.key_of(index);
                self.apply_effects(key, vec![effect()]);
            }
        }
    }
}
