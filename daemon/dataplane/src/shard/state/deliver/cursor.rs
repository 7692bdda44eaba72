//! Moves a socket's cursor over each entry of its rooms, whether or not the client gets the event.

use std::sync::Arc;

use crate::{
    cursor::slot::Position,
    event::{DeliveryMode, EncodedEmit},
    shard::{
        keys::{SocketIndex, SocketKey},
        state::ShardState,
    },
};

/// Number of records that a shard writes per second for their skips alone. One emit can skip all sockets.
const MAX_WRITES_PER_SWEEP: usize = 128;

/// The effect of a recoverable event on its recipient's cursor.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::shard::state) enum CursorUpdate {
    Advance,
    /// The event is one of a lost room's last, and overtakes others of its slot.
    Keep,
}

impl ShardState {
    /// Updates an existing socket's cursor, and returns whether its client gets the emit.
    #[inline]
    pub(super) fn pass_entry(
        &mut self,
        index: SocketIndex,
        emit: &EncodedEmit,
        update: CursorUpdate,
    ) -> bool {
        let DeliveryMode::Recoverable {
            offset,
            multi_room_emit_id,
            is_skipped,
        } = &emit.delivery_mode
        else {
            return true;
        };
        let socket = &mut self.sockets[index];
        let Some(recovery) = &mut socket.recovery_state else {
            return !is_skipped;
        };
        // A log entry always has exactly one room.
        let room = &emit.rooms[0];
        if recovery.was_replayed(room, offset.position) {
            return false;
        }
        let copy = multi_room_emit_id
            .as_ref()
            .filter(|_| !socket.wants_room_names);
        let is_sent = !is_skipped
            && copy.is_none_or(|id| {
                self.recovery_tracker
                    .mark_multi_room_emit_received(recovery, id, room, *offset)
            });
        match (update, is_sent) {
            (CursorUpdate::Advance, true) => socket.advance_cursor(room, *offset),
            (CursorUpdate::Advance, false) => {
                recovery.skip_entry(*offset);
                self.schedule_write_of_skips(self.sockets.key_of(index));
            }
            (CursorUpdate::Keep, true) => recovery.skips.on_uncovered_event(),
            (CursorUpdate::Keep, false) => {}
        }
        is_sent
    }

    /// Makes a socket's record cover a copy that it was sent, so that a recovery drops the others.
    pub(super) fn cover_copy(&mut self, index: SocketIndex, room: &Arc<str>, position: Position) {
        if let Some(socket) = self.sockets.get_by_index_mut(index)
            && !socket.wants_room_names
            && self.rooms.has_member(socket.namespace, room, index)
            && let Some(recovery) = &mut socket.recovery_state
            && recovery.cover_copy(room, position)
            // A removal that is being applied makes the next write itself.
            && (socket.held.for_removals.is_none() || recovery.is_record_io_in_flight())
        {
            self.write_recovery_record(self.sockets.key_of(index));
        }
    }

    /// Passes an entry for the members that it excludes, behind their buffered events. Holds it for
    /// those that only pending rooms exclude.
    pub(super) fn skip_excluded_members(&mut self, emit: &EncodedEmit, members: Vec<SocketIndex>) {
        if members.is_empty() {
            return;
        }
        let Some(placeholder) = emit.to_placeholder() else {
            return;
        };
        for index in members {
            let undecided = self
                .sockets
                .get_by_index(index)
                .filter(|it| it.held.for_snapshots.is_some() && it.held.for_connect.is_none())
                .and_then(|_| self.member(self.sockets.key_of(index)).undecided_emit(emit));
            self.deliver_to_socket(index, undecided.as_ref().unwrap_or(&placeholder));
        }
    }

    pub(in crate::shard::state) fn schedule_write_of_skips(&mut self, key: SocketKey) {
        // A removal that is being applied counts on the next write.
        let may_write = self
            .sockets
            .get(key)
            .is_some_and(|it| it.held.for_removals.is_none());
        let Some(skips) = self.sockets.recovery_state_mut(key).map(|it| &mut it.skips) else {
            return;
        };
        if skips.is_full() && may_write {
            self.write_recovery_record(key);
        } else if skips.has_unsaved() && !std::mem::replace(&mut skips.is_listed, true) {
            self.recovery_tracker.sockets_with_skips.push(key);
        }
    }

    /// Writes the records of the sockets whose skips no event has followed. Call once a second.
    pub(in crate::shard::state) fn write_lasting_skips(&mut self) {
        let mut write_count = 0;
        for key in std::mem::take(&mut self.recovery_tracker.sockets_with_skips) {
            let Some(skips) = self.sockets.recovery_state_mut(key).map(|it| &mut it.skips) else {
                continue;
            };
            skips.is_listed = false;
            if skips.has_unsaved() && skips.sweep() && write_count < MAX_WRITES_PER_SWEEP {
                write_count += 1;
                self.write_recovery_record(key);
            } else {
                self.schedule_write_of_skips(key);
            }
        }
    }
}
