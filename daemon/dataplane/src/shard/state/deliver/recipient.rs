//! Checks whether one socket gets an emit that was stored or held back.

use crate::{
    event::EncodedEmit,
    recovery::exclusions::Exclusions,
    shard::{keys::SocketKey, state::ShardState},
};

impl ShardState {
    /// Returns whether a socket exists and is in `room`, which may be its id.
    pub(in crate::shard) fn is_in_room(&self, key: SocketKey, room: &str) -> bool {
        self.sockets.get(key).is_some_and(|it| {
            *it.id == *room || self.rooms.has_member(it.namespace, room, key.index)
        })
    }

    pub(in crate::shard) fn is_in_any_room_of(&self, key: SocketKey, emit: &EncodedEmit) -> bool {
        emit.rooms.iter().any(|room| self.is_in_room(key, room))
    }

    /// Returns whether a delivery of `emit` to its rooms would now select the socket.
    pub(super) fn is_recipient(&self, key: SocketKey, emit: &EncodedEmit) -> bool {
        let is_member = |room: &str| self.is_in_room(key, room);
        let is_served_by =
            |room: &str| is_member(room) && !self.sockets[key.index].wants_room_names;
        self.is_in_any_room_of(key, emit)
            && Exclusions::new(&emit.excluded_rooms).allow(is_member, is_served_by)
    }

    /// Like `is_recipient` for a socket that joins later, which no other room may have served.
    pub(super) fn is_late_recipient(&self, key: SocketKey, emit: &EncodedEmit) -> bool {
        let is_member = |room: &str| self.is_in_room(key, room);
        self.is_in_any_room_of(key, emit)
            && Exclusions::new(&emit.excluded_rooms).allow(is_member, |_| false)
    }
}
