//! Publishes a member's entries in the presence data: its room, its user and its state.

use std::sync::Arc;

use super::Memberships;
use crate::{
    login::{Login, MemberState},
    room_index::{EntryEdit, PresenceEntry, StateEntry, UserInRoom},
    shard::keys::SocketIndex,
};

/// The way in which a member ceases to be present.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PresenceExit {
    Leave,
    /// The socket may recover, and so its state lasts for the grace period.
    Close,
}

impl Memberships<'_> {
    /// Sends a member the list of a room's users again.
    pub(in crate::shard) fn resend_presence_list(&self, index: SocketIndex, room: &Arc<str>) {
        if self.is_granted(index, room)
            && let Some(user) = self.user_in_room(index, room)
        {
            let presence = &self.data_plane.room_index.presence;
            presence.queue_user_list(&user, &self.sockets[index].id);
        }
    }

    /// Sets or clears a member's state. Returns whether that has changed it.
    pub(in crate::shard) fn set_presence_state(
        &mut self,
        index: SocketIndex,
        room: &Arc<str>,
        json: Option<Arc<str>>,
    ) -> bool {
        let states = &mut self.sockets[index].join_log.states;
        let previous = states.get(room);
        if previous.map(|it| &it.json) == json.as_ref() {
            return false;
        }
        // The previous state may come from a node whose clock is ahead.
        let earliest_us = previous.map_or(0, |it| it.set_at_us + 1);
        let set_at_us = earliest_us.max(self.data_plane.peers.clock.now_ns() / 1000);
        let state = json.map(|json| MemberState { json, set_at_us });
        let edit = match (previous, &state) {
            (_, None) => EntryEdit::Remove,
            (None, Some(_)) => EntryEdit::Add,
            (Some(_), Some(_)) => EntryEdit::Set,
        };
        match &state {
            Some(state) => states.insert(room.clone(), state.clone()),
            None => states.remove(room),
        }
        self.edit_state((index, &self.sockets[index].id), room, state, edit);
        true
    }

    /// Publishes a recovered socket's states under the new id that a linked server has given it.
    pub(in crate::shard) fn move_presence_states(&self, index: SocketIndex, old_id: &Arc<str>) {
        let socket = &self.sockets[index];
        for room in self.rooms.rooms_of_socket(index) {
            if let Some(state) = socket.join_log.states.get(room) {
                self.edit_state((index, old_id), room, None, EntryEdit::Remove);
                self.edit_state(
                    (index, &socket.id),
                    room,
                    Some(state.clone()),
                    EntryEdit::Add,
                );
            }
        }
    }

    /// Returns whether a member's subscription no longer waits for its snapshot.
    pub(super) fn is_granted(&self, index: SocketIndex, room: &str) -> bool {
        !self.sockets[index].join_log.is_pending(room)
    }

    pub(super) fn enter_presence(&self, index: SocketIndex, room: &Arc<str>) {
        if !self.is_granted(index, room) {
            return;
        }
        self.edit_occupancy(index, room, EntryEdit::Add);
        let Some(mut user) = self.user_in_room(index, room) else {
            return;
        };
        let (socket, plane) = (&self.sockets[index], self.data_plane);
        if let Some(claims) = socket.login.as_deref().and_then(Login::claims) {
            user.claims =
                plane
                    .client_handler
                    .presence_claims(&socket.namespace_name, room, claims);
        }
        if let Some(state) = socket.join_log.states.get(room) {
            self.edit_state(
                (index, &self.sockets[index].id),
                room,
                Some(state.clone()),
                EntryEdit::Add,
            );
        }
        // A connecting linked socket can miss events and change its id. It gets its lists from
        // `activate_socket`.
        let can_receive = socket.is_connected() || socket.linked_server_state.is_none();
        let recipient = can_receive.then_some(&socket.id);
        plane.room_index.presence.on_socket_joined(user, recipient);
    }

    /// Reverses `enter_presence` for a membership that was granted.
    pub(super) fn exit_presence(&self, index: SocketIndex, room: &Arc<str>, exit: PresenceExit) {
        if let Some(user) = self.user_in_room(index, room) {
            if let Some(state) = self.sockets[index].join_log.states.get(room) {
                let kept = (exit == PresenceExit::Close).then(|| state.clone());
                self.edit_state(
                    (index, &self.sockets[index].id),
                    room,
                    kept,
                    EntryEdit::Remove,
                );
            }
            let presence = &self.data_plane.room_index.presence;
            presence.edit(PresenceEntry::User(user), EntryEdit::Remove);
        }
        self.edit_occupancy(index, room, EntryEdit::Remove);
    }

    fn user_in_room(&self, index: SocketIndex, room: &Arc<str>) -> Option<UserInRoom> {
        let handler = &*self.data_plane.client_handler;
        Some(self.sockets.presence_entry(index, room, handler)?.0)
    }

    fn edit_occupancy(&self, index: SocketIndex, room: &Arc<str>, edit: EntryEdit) {
        let (plane, namespace) = (self.data_plane, &self.sockets[index].namespace_name);
        if plane.client_handler.is_occupancy_reported(namespace, room) {
            let entry = PresenceEntry::Room((namespace.clone(), room.clone()));
            plane.room_index.presence.edit(entry, edit);
        }
    }

    fn edit_state(
        &self,
        (index, id): (SocketIndex, &Arc<str>),
        room: &Arc<str>,
        state: Option<MemberState>,
        edit: EntryEdit,
    ) {
        if let Some(member) = self.user_in_room(index, room) {
            let entry = PresenceEntry::State(Arc::new(StateEntry {
                room: (member.namespace, member.room),
                socket: id.clone(),
                user: member.user,
                state,
            }));
            self.data_plane.room_index.presence.edit(entry, edit);
        }
    }
}
