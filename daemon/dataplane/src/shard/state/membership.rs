//! The output that follows a join.
//!
//! `barrier` delays the reply until peers know of the room. `snapshot` holds the room's events back
//! while something is read, and `load` sends a subscriber its earlier events.

mod barrier;
mod load;
mod snapshot;

pub(super) use load::start_load;
pub(super) use snapshot::start_snapshot;

use super::ShardState;
use crate::{
    event::RoomName,
    login::Grantor,
    shard::{
        keys::SocketKey,
        membership::{JoinChange, Member, Memberships},
    },
};

impl ShardState {
    pub(super) fn memberships(&mut self) -> Memberships<'_> {
        Memberships {
            data_plane: &self.data_plane,
            shard: self.index,
            sockets: &mut self.sockets,
            rooms: &mut self.rooms,
            delivery: &mut self.delivery,
            timers: &mut self.timers,
            admin_reporter: &mut self.admin_reporter,
        }
    }

    pub(super) fn member(&self, key: SocketKey) -> Member<'_> {
        Member {
            socket: self.sockets.get(key),
            index: key.index,
            rooms: &self.rooms,
        }
    }

    /// Joins an existing socket to a room, and sends a new member the room's last values.
    pub(super) fn join_room(
        &mut self,
        key: SocketKey,
        room: &RoomName,
        grantor: &Grantor,
    ) -> Option<JoinChange> {
        let change = self.memberships().join(key, room, grantor)?;
        let socket = &self.sockets[key.index];
        if change == JoinChange::Added && socket.is_connected() {
            self.send_latest_conflated_value(key.index, socket.namespace, room);
        } else if *grantor == Grantor::Backend
            && change == JoinChange::Granted
            && socket.handler_state.is_some()
        {
            let handler = self.data_plane.client_handler.clone();
            self.call_handler(key.index, |context| handler.on_room_assigned(context, room));
        }
        Some(change)
    }
}
