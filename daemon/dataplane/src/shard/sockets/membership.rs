//! A socket's side of joining rooms: presence, snapshots, and replies that wait for its record.

use std::{sync::Arc, time::Instant};

use tidings_common::{claims::Claims, clock::now_ms};
use tidings_protocol::{frame::Frame, reason::Reason};

use super::{HeldOutput, Socket, SocketTable};
use crate::{
    cursor::slot::{LogOffset, Position},
    event::RoomClass,
    handler::ApplicationHandler,
    login::Grantor,
    recovery::classes::is_undefined_room,
    room_index::UserInRoom,
    shard::{
        keys::{SocketIndex, SocketKey},
        rooms::LossNotice,
    },
};

impl Socket {
    /// Subscribes the socket to the room named by its id, if that room is recoverable.
    pub(crate) fn subscribe_to_id_room(&mut self, handler: &dyn ApplicationHandler) {
        if handler.room_class(&self.namespace_name, &self.id) == RoomClass::Recoverable {
            self.recovery_state
                .get_or_insert_default()
                .join_room(&self.id, None);
        }
    }

    /// Notes a join, or another grant of a room that is not new. Returns whether anything has changed.
    pub(crate) fn log_join(
        &mut self,
        room: &Arc<str>,
        grantor: &Grantor,
        is_new: bool,
        handler: &dyn ApplicationHandler,
        follows_outage: bool,
    ) -> bool {
        let (is_backend, can_recover) = (*grantor == Grantor::Backend, self.has_recovery_record());
        let is_rechecked = can_recover || self.login.is_some() || self.session.is_some();
        let (user, login) = (self.logged_in_user(), self.login.as_deref());
        let is_assigned = is_backend
            && is_rechecked
            && !handler.is_room_permitted(&self.namespace_name, user, login, room, None);
        self.join_log.had_undefined_room |= is_backend
            && can_recover
            && *room != self.id
            && is_undefined_room(handler, &self.namespace_name, room);
        let is_subscription = !is_backend && *grantor != Grantor::Pending;
        if is_subscription && self.is_sse && self.is_recovered {
            self.join_log.record_gain();
        }
        if !is_new {
            if is_subscription {
                self.join_log.record_repeated_subscription(room, now_ms());
            }
            return self.join_log.record_grant(room, grantor, is_assigned);
        }
        // After an outage, a missed removal must spare the later joins.
        if can_recover || is_assigned || !is_backend || follows_outage {
            self.join_log
                .record_join(room, now_ms(), grantor, is_assigned);
        }
        true
    }

    pub(crate) fn on_room_left(&mut self, room: &str) {
        let is_removal = self.held.for_removals.is_some();
        match self
            .recovery_state
            .as_deref()
            .filter(|it| it.has_recovery_record())
        {
            Some(recovery) => self.join_log.record_leave(
                room,
                now_ms(),
                recovery
                    .received_range(room)
                    .filter(|_| is_removal || !recovery.received_multi_room_emits.is_empty()),
            ),
            None => self.join_log.record_unlisted_leave(room, now_ms()),
        }
        if let Some(recovery) = &mut self.recovery_state {
            recovery.forget_room(room);
        }
    }

    /// Moves the cursor to an event that will carry it to the client.
    #[inline]
    pub(crate) fn advance_cursor(&mut self, room: &str, offset: LogOffset) {
        self.prune_cursor();
        if let Some(recovery) = &mut self.recovery_state {
            recovery.advance_cursor(room, offset);
        }
    }

    /// Shortens the cursor by the rooms whose leave or removal is committed.
    #[inline]
    pub(crate) fn prune_cursor(&mut self) {
        if let Some(recovery) = &mut self.recovery_state
            && recovery.may_have_unused_slots()
            && self.held.for_removals.is_none()
        {
            recovery.drop_unused_slots(&self.join_log, Instant::now());
        }
    }

    /// Notes removals that the next write of the record will commit, if there is a record.
    pub(crate) fn note_removals(&mut self, rooms: &[Arc<str>], removed_ms: Option<u64>) {
        if let Some(version) = self.recovery_record().map(|it| it.version + 1) {
            let buffer = self.held.for_removals.get_or_insert_default();
            for room in rooms {
                buffer.add_removal(room, version, removed_ms);
            }
        }
    }

    /// Defers an acknowledgement until the record write in flight is done. Returns the frames if
    /// there is no such write.
    pub(crate) fn defer_ack_until_commit(&mut self, frames: Vec<Frame>) -> Option<Vec<Frame>> {
        match &mut self.recovery_state {
            Some(recovery) if recovery.is_record_io_in_flight() => {
                recovery.frames_awaiting_commit.extend(frames);
                if let Some(buffer) = &mut self.held.for_removals {
                    let replies = std::mem::take(&mut recovery.frames_awaiting_commit);
                    buffer.push(
                        recovery.last_scheduled_version(),
                        HeldOutput::Reply(replies),
                    );
                }
                None
            }
            _ => Some(frames),
        }
    }

    /// Like `defer_ack_until_commit`, and holds the later events of the notice's rooms too.
    pub(crate) fn defer_notice_until_commit(&mut self, notice: LossNotice) -> Option<Vec<Frame>> {
        if self.has_recovery_io_in_flight() {
            self.held
                .for_removals
                .get_or_insert_default()
                .hold_rooms(notice.rooms);
        }
        self.defer_ack_until_commit(notice.frames)
    }

    /// Makes the record cover a copy that was sent, so that a recovery drops the others. Returns
    /// whether the record must be written.
    pub(crate) fn cover_copy(&mut self, room: &Arc<str>, position: Position) -> bool {
        // A removal that is being applied makes the next write itself.
        let has_no_removal = self.held.for_removals.is_none();
        !self.wants_room_names
            && self.recovery_state.as_mut().is_some_and(|it| {
                it.cover_copy(room, position) && (has_no_removal || it.is_record_io_in_flight())
            })
    }

    /// Returns whether the record must be written for its skips when the socket ends for `reason`.
    pub(crate) fn must_save_skips(&self, reason: Reason) -> bool {
        self.recovery_state
            .as_ref()
            .is_some_and(|it| it.skips.has_unsaved())
            && reason.is_recoverable()
            && reason != Reason::Replaced
            && self.held.for_removals.is_none()
    }
}

impl SocketTable {
    /// Returns a socket's presence key and id, if it has a user and the room has presence enabled.
    pub(crate) fn presence_entry(
        &self,
        index: SocketIndex,
        room: &Arc<str>,
        handler: &dyn ApplicationHandler,
    ) -> Option<(UserInRoom, &Arc<str>)> {
        let socket = self.get_by_index(index)?;
        let (namespace, user) = (&socket.namespace_name, socket.user.as_ref()?);
        let has_presence = handler.is_presence_enabled(namespace, room);
        let room_user = || UserInRoom {
            namespace: namespace.clone(),
            room: room.clone(),
            user: user.clone(),
            claims: Claims::default(),
        };
        has_presence.then(|| (room_user(), &socket.id))
    }

    /// Buffers emits to `rooms` until the snapshot with the returned id is complete.
    pub(crate) fn buffer_emits(
        &mut self,
        key: SocketKey,
        mut rooms: Vec<Arc<str>>,
        handler: &dyn ApplicationHandler,
    ) -> u64 {
        let snapshot_id = self.next_snapshot_id();
        let presence = rooms
            .iter()
            .find_map(|room| self.presence_entry(key.index, room, handler));
        if let Some((_, socket)) = presence {
            // The presence user list goes to the socket's own room, and must stay in order with
            // joins and leaves.
            let socket = socket.clone();
            rooms.push(socket);
        }
        if let Some(socket) = self.get_mut(key) {
            let buffer = socket.held.for_snapshots.get_or_insert_default();
            buffer.list_room = socket.sends_requests.then(|| socket.id.clone());
            buffer.add_pending_snapshot(snapshot_id, rooms);
        }
        snapshot_id
    }
}
