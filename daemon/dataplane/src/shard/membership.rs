//! Joins and leaves, with their effects on the node's room registry, presence and recovery. None of
//! them sends output, so none can close a connection.

mod member;
mod presence;

use std::sync::Arc;

pub(super) use member::Member;
use presence::PresenceExit;

use super::{
    admin::AdminReporter,
    context::DataPlane,
    delivery::DeliveryState,
    keys::{SocketIndex, SocketKey},
    rooms::{JoinOutcome, LeaveOutcome, Rooms},
    sockets::SocketTable,
    timers::Timers,
};
use crate::{
    event::{BROADCAST_ROOM, NamespaceId, RoomClass},
    login::Grantor,
};

/// The parts of a shard that change with the memberships of its existing sockets.
pub(super) struct Memberships<'a> {
    pub(super) data_plane: &'a DataPlane,
    pub(super) shard: usize,
    pub(super) sockets: &'a mut SocketTable,
    pub(super) rooms: &'a mut Rooms,
    pub(super) delivery: &'a mut DeliveryState,
    pub(super) timers: &'a mut Timers,
    pub(super) admin_reporter: &'a mut AdminReporter,
}

/// The change that a join has made.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum JoinChange {
    Added,
    LeaveCancelled,
    /// The socket was a member, and has another grantor now.
    Granted,
}

impl Memberships<'_> {
    /// Adds a socket to a room that its login or its recovery record gives it.
    pub(super) fn join_at_connect(&mut self, index: SocketIndex, room: &Arc<str>) {
        if self.add(index, room) {
            self.enter_presence(index, room);
        }
    }

    /// Joins a room, cancels a pending leave, or adds a grantor to a membership.
    pub(super) fn join(
        &mut self,
        key: SocketKey,
        room: &Arc<str>,
        grantor: &Grantor,
    ) -> Option<JoinChange> {
        let index = key.index;
        let is_member = self
            .rooms
            .has_member(self.sockets[index].namespace, room, index);
        let was_present = is_member && self.is_granted(index, room);
        let recovery = self.sockets.recovery_state_mut(key);
        let change = match recovery.is_some_and(|it| it.cancel_room_leave(room)) {
            _ if !is_member => self.add(index, room).then_some(JoinChange::Added)?,
            true => JoinChange::LeaveCancelled,
            false => JoinChange::Granted,
        };
        if change == JoinChange::LeaveCancelled {
            self.set_presence_state(index, room, None);
        }
        let (socket, plane) = (&mut self.sockets[index], self.data_plane);
        if !socket.log_join(
            &self.rooms.shared_name(socket.namespace, room),
            grantor,
            change != JoinChange::Granted,
            &*plane.client_handler,
            plane.has_recently_lost_peer(),
        ) {
            return None;
        }
        if *grantor != Grantor::Pending
            && let Some(buffer) = &mut socket.held.for_snapshots
        {
            buffer.on_room_granted(room);
        }
        match was_present {
            false => self.enter_presence(index, room),
            true if change == JoinChange::Granted => {}
            true if *grantor == Grantor::Pending => {
                self.exit_presence(index, room, PresenceExit::Leave)
            }
            true => self.resend_presence_list(index, room),
        }
        Some(change)
    }

    /// Removes a closing socket from all its rooms.
    pub(super) fn leave_all(&mut self, index: SocketIndex) {
        for room in self.rooms.rooms_of_socket(index) {
            if self.is_granted(index, room) {
                self.exit_presence(index, room, PresenceExit::Close);
            }
        }
        for (namespace, room) in self.rooms.leave_all(index) {
            self.on_room_emptied(namespace, &room);
        }
    }

    /// Leaves a room at the client's request, and returns whether the socket's rooms changed.
    ///
    /// A recoverable room keeps delivering until a record without it is committed. Otherwise other
    /// rooms of the slot would advance the cursor, and a client that recovered in between would
    /// have a gap in a room that it is still in.
    pub(super) fn leave_after_record_commit(&mut self, key: SocketKey, room: &str) -> bool {
        if room == BROADCAST_ROOM {
            return false;
        }
        let plane = self.data_plane;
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
        self.leave(key.index, room)
    }

    /// Stops a room's events. Returns whether the socket was a member that meant to stay.
    pub(super) fn end(&mut self, key: SocketKey, room: &str) -> bool {
        let socket = &mut self.sockets[key.index];
        let class = self
            .data_plane
            .client_handler
            .room_class(&socket.namespace_name, room);
        let mut was_leaving = false;
        if class == RoomClass::Recoverable
            && let Some(recovery) = &mut socket.recovery_state
        {
            was_leaving = recovery.is_leaving_room(room);
            recovery.remove_room(room);
            if let Some(buffer) = &mut socket.held.for_removals {
                buffer.hold_cursor_for(room);
            }
        }
        self.leave(key.index, room) && !was_leaving
    }

    /// Removes a socket from a room. Returns `false` if it was not a member.
    pub(super) fn leave(&mut self, index: SocketIndex, room: &str) -> bool {
        let namespace = self.sockets[index].namespace;
        match self.rooms.leave(namespace, room, index) {
            LeaveOutcome::NotMember => return false,
            LeaveOutcome::Removed => {}
            LeaveOutcome::RemovedLastMember => self.on_room_emptied(namespace, room),
        }
        if self.is_granted(index, room) {
            self.exit_presence(index, &Arc::from(room), PresenceExit::Leave);
        }
        self.sockets[index].on_room_left(room);
        self.admin_reporter
            .report_room_left(&self.sockets[index], room);
        true
    }

    /// Adds a socket to a room. Returns `false` if it was already a member or is in too many rooms.
    fn add(&mut self, index: SocketIndex, room: &Arc<str>) -> bool {
        let socket = &self.sockets[index];
        let (namespace, name) = (socket.namespace, &socket.namespace_name);
        let plane = &self.data_plane;
        let joined = self.rooms.join(namespace, room, index);
        if joined == JoinOutcome::TooManyRooms {
            tidings_common::warn_throttled!(
                socket = socket.id,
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
            registry.add_shard_to_room(namespace, room, self.shard, announce);
            if needs_fetch {
                plane.peers.latest_value_fetch_queue.push(name, room);
            }
        }
        let socket = &mut self.sockets[index];
        if class == RoomClass::Recoverable && !(**room == *BROADCAST_ROOM && socket.is_guest()) {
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
        }
        true
    }

    fn on_room_emptied(&mut self, namespace: NamespaceId, room: &str) {
        let plane = &self.data_plane;
        let withdraw = || {
            if let Some(name) = plane.room_index.namespaces.name_of(namespace) {
                plane.peers.announce_room_is_empty(&name, room);
            }
        };
        plane
            .room_index
            .shards_by_room
            .remove_shard_from_room(namespace, room, self.shard, withdraw);
        self.delivery
            .remove_conflated_room(namespace, room, self.timers);
    }
}
