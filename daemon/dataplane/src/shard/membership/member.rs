//! Checks one socket's rooms, and whether it gets an emit that was stored or held back.

use std::sync::Arc;

use crate::{
    event::EncodedEmit,
    login::{RemovalLog, RequestTicket},
    shard::{keys::SocketIndex, rooms::Rooms, sockets::Socket},
};

/// One socket's memberships. A socket that is gone has none.
#[derive(Clone, Copy)]
pub(in crate::shard) struct Member<'a> {
    pub(in crate::shard) socket: Option<&'a Socket>,
    pub(in crate::shard) index: SocketIndex,
    pub(in crate::shard) rooms: &'a Rooms,
}

impl Member<'_> {
    /// Returns whether the socket is in `room`, which may be its id.
    pub(in crate::shard) fn is_in(self, room: &str) -> bool {
        self.socket.is_some_and(|it| {
            *it.id == *room || self.rooms.has_member(it.namespace, room, self.index)
        })
    }

    /// Returns whether the socket is in `room`, and not just pending.
    pub(in crate::shard) fn is_granted(self, room: &str) -> bool {
        self.is_in(room) && self.socket.is_some_and(|it| !it.join_log.is_pending(room))
    }

    /// Returns whether the socket has been granted `room`, and is not leaving it.
    pub(in crate::shard) fn is_subscribed(self, room: &str) -> bool {
        let recovery = self.socket.and_then(|it| it.recovery_state.as_ref());
        self.is_granted(room) && !recovery.is_some_and(|it| it.is_leaving_room(room))
    }

    /// Returns whether the socket has been in `room` since `at_ms` or longer.
    pub(in crate::shard) fn had_joined(self, room: &str, at_ms: u64) -> bool {
        self.is_in(room)
            && self
                .socket
                .is_some_and(|it| it.join_log.joined_ms(room) <= at_ms)
    }

    /// Returns whether a removal keeps the socket's request from joining `room`.
    pub(in crate::shard) fn is_join_cancelled(
        self,
        removals: &RemovalLog,
        ticket: &RequestTicket,
        room: &Arc<str>,
    ) -> bool {
        self.socket.is_none_or(|it| {
            removals.cancels_join(ticket, (&it.namespace_name, &it.id), room, |room| {
                self.is_in(room)
            })
        })
    }

    /// Returns whether an emit that was held back may be released to the socket.
    pub(in crate::shard) fn may_read(self, emit: &EncodedEmit) -> bool {
        let required = emit.exclusions.required();
        emit.rooms.iter().any(|room| self.is_granted(room))
            && required.is_none_or(|room| self.is_granted(room))
    }

    /// Returns whether a delivery of `emit` to its rooms would now select the socket.
    pub(in crate::shard) fn is_recipient(self, emit: &EncodedEmit) -> bool {
        let wants_one_copy = self.socket.is_some_and(|it| !it.wants_room_names);
        self.is_selected(emit, |room| wants_one_copy && self.is_in(room))
    }

    /// Like `is_recipient` for a socket that joins later, which no other room may have served.
    pub(in crate::shard) fn is_late_recipient(self, emit: &EncodedEmit) -> bool {
        self.is_selected(emit, |_| false)
    }

    /// Returns the undecided form of `emit`, if only pending rooms make it skip the socket.
    pub(in crate::shard) fn undecided_emit(self, emit: &EncodedEmit) -> Option<Arc<EncodedEmit>> {
        let wants_one_copy = !self.socket?.wants_room_names;
        let served = emit.exclusions.served().iter().filter(|_| wants_one_copy);
        let excluded = emit.exclusions.unconditional().chain(served);
        let rooms: Vec<Arc<str>> = excluded.filter(|room| self.is_in(room)).cloned().collect();
        let is_undecided = !rooms.is_empty()
            && !rooms.iter().any(|room| self.is_granted(room))
            && emit.rooms.iter().any(|room| self.is_in(room));
        is_undecided.then(|| emit.to_undecided(rooms.into()))
    }

    fn is_selected(self, emit: &EncodedEmit, is_served_by: impl Fn(&str) -> bool) -> bool {
        emit.rooms.iter().any(|room| self.is_in(room))
            && emit.exclusions.allow(|room| self.is_in(room), is_served_by)
    }
}
