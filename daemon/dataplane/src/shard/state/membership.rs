//! Joins and leaves, with their effects on the node's room registry, presence and recovery.
//!
//! `barrier` delays the reply to a join until peers know of it, and `snapshot` runs the reads that
//! follow a join.

mod barrier;
mod catch_up;
mod room_state;
mod snapshot;

use std::sync::Arc;

use super::ShardState;
use crate::{
    event::{BROADCAST_ROOM, NamespaceId, RoomClass, RoomName},
    login::Login,
    shard::{
        keys::{SocketIndex, SocketKey},
        rooms::{JoinOutcome, LeaveOutcome, MAX_ROOMS_PER_SOCKET},
    },
};

impl ShardState {
    /// Adds a socket to a room. Returns `false` if it was already a member or is in too many rooms.
    pub(super) fn join_room(&mut self, index: SocketIndex, room: &Arc<str>) -> bool {
        let socket = &self.sockets[index];
        let (namespace, name) = (socket.namespace, &socket.namespace_name);
        let plane = &self.data_plane;
        let joined = self.rooms.join(namespace, room, index);
        if joined == JoinOutcome::TooManyRooms && self.rooms.rejected_join_count().is_power_of_two()
        {
            let (socket, limit) = (&*socket.id, MAX_ROOMS_PER_SOCKET);
            tracing::warn!(
                socket,
                limit,
                "a join was refused: the socket is in too many rooms"
            );
        }
        if matches!(
            joined,
            JoinOutcome::AlreadyMember | JoinOutcome::TooManyRooms
        ) {
            return false;
        }
        let class = plane.client_handler.room_class(name, room);
        if joined == JoinOutcome::AddedAsFirstMember {
            let registry = &plane.room_index.shards_by_room;
            let needs_fetch = matches!(class, RoomClass::Conflated(_))
                && plane.peers.cluster().is_some()
                && registry.shard_mask(namespace, room) == 0;
            if needs_fetch {
                // Before the room is registered, after which other shards trust its value.
                plane.room_index.latest_values.withhold(namespace, room);
            }
            let announce = || plane.peers.announce_room_has_members(name, room);
            registry.add_shard_to_room(namespace, room, self.index, announce);
            if needs_fetch {
                plane.peers.latest_value_fetch_queue.push(name, room);
            }
        }
        if let Some((mut room_user, socket)) =
            self.sockets
                .presence_entry(index, room, &*self.data_plane.client_handler)
        {
            if let Some(claims) = self.sockets[index].login.as_deref().and_then(Login::claims) {
                room_user.claims = plane.client_handler.presence_claims(name, room, claims);
            }
            plane
                .room_index
                .presence
                .on_socket_joined(room_user, socket);
        }
        if class == RoomClass::Recoverable {
            let socket = &mut self.sockets[index];
            // Subscribe now, even during a record write, so that the socket gets the very next
            // emit.
            let is_due = socket.connect_phase.is_known_to_app();
            let joining = is_due.then(|| {
                plane
                    .recovery_service
                    .subscribe_to_room(&socket.namespace_name, room)
            });
            let recovery = socket.recovery_state.get_or_insert_default();
            recovery.join_room(room, joining);
        }
        let plane = &self.data_plane;
        if plane.peers.cluster().is_some() {
            // Wait for the room's announcement even if another socket caused it; it may still be
            // unacknowledged.
            let interest_seq = plane
                .room_index
                .shards_by_room
                .peer_announcement_seq(namespace, room);
            let socket = &mut self.sockets[index];
            socket.room_announcement_seq = socket.room_announcement_seq.max(interest_seq);
        }
        if self.sockets[index].is_connected() {
            self.admin_reporter
                .report_room_joined(&self.sockets[index], room);
            self.send_latest_conflated_value(index, namespace, room);
        }
        true
    }

    /// Removes a socket from a room. Returns `false` if it was not a member.
    pub(super) fn leave_room(&mut self, index: SocketIndex, room: &str) -> bool {
        let namespace = self.sockets[index].namespace;
        match self.rooms.leave(namespace, room, index) {
            LeaveOutcome::NotMember => return false,
            LeaveOutcome::Removed => {}
            LeaveOutcome::RemovedLastMember => self.on_room_emptied(namespace, room),
        }
        self.sockets[index].on_room_left(room);
        if let Some((room_user, _)) =
            self.sockets
                .presence_entry(index, &Arc::from(room), &*self.data_plane.client_handler)
        {
            self.data_plane
                .room_index
                .presence
                .on_socket_left(&room_user);
        }
        self.admin_reporter
            .report_room_left(&self.sockets[index], room);
        true
    }

    pub(super) fn on_room_emptied(&mut self, namespace: NamespaceId, room: &str) {
        let plane = &self.data_plane;
        let withdraw = || {
            if let Some(name) = plane.room_index.namespaces.name_of(namespace) {
                plane.peers.announce_room_is_empty(&name, room);
            }
        };
        plane
            .room_index
            .shards_by_room
            .remove_shard_from_room(namespace, room, self.index, withdraw);
        self.delivery
            .remove_conflated_room(namespace, room, &mut self.timers);
    }

    /// Joins a room, or cancels a pending leave. Returns whether the socket's rooms changed.
    pub(super) fn join_or_cancel_pending_leave(&mut self, key: SocketKey, room: &RoomName) -> bool {
        let recovery = self.sockets.recovery_state_mut(key);
        let stays = recovery.is_some_and(|recovery| recovery.cancel_room_leave(room));
        if stays
            && let Some((room_user, socket)) =
                self.sockets
                    .presence_entry(key.index, room, &*self.data_plane.client_handler)
        {
            self.data_plane
                .room_index
                .presence
                .resend_user_list(&room_user, socket);
        }
        let has_joined = self.join_room(key.index, room) || stays;
        if has_joined {
            self.sockets
                .log_join(key, room, &*self.data_plane.client_handler);
        }
        has_joined
    }

    /// Leaves a room at the client's request, and returns whether the socket's rooms changed.
    ///
    /// A recoverable room keeps delivering until a record without it is committed. Otherwise other
    /// rooms of the slot would advance the cursor, and a client that recovered in between would
    /// have a gap in a room that it is still in.
    pub(super) fn leave_room_after_record_commit(&mut self, key: SocketKey, room: &str) -> bool {
        if room == BROADCAST_ROOM {
            return false;
        }
        let plane = self.data_plane.clone();
        let Some(socket) = self.sockets.get_by_index_mut(key.index) else {
            return false;
        };
        let is_member = self.rooms.has_member(socket.namespace, room, key.index);
        let name = &socket.namespace_name;
        if is_member
            && let Some(recovery) = &mut socket.recovery_state
            && plane.client_handler.room_class(name, room) == RoomClass::Recoverable
            && recovery.leave_room(room)
        {
            return true;
        }
        self.leave_room(key.index, room)
    }
}
