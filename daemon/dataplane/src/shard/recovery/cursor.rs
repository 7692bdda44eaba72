//! Moves a socket's cursor over each entry of its rooms, whether or not the client gets the event.

use super::RecoveryTracker;
use crate::{
    event::{DeliveryMode, EncodedEmit},
    shard::sockets::Socket,
};

/// The effect of a recoverable event on its recipient's cursor.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::shard) enum CursorUpdate {
    Advance,
    /// The event is one of a lost room's last, and overtakes others of its slot.
    Keep,
}

/// The next step for an emit that has passed a socket's cursor.
pub(in crate::shard) enum EntryOutcome {
    Send,
    Drop,
    /// The client does not get the event, so the socket's record must note that.
    SaveSkip,
}

impl RecoveryTracker {
    /// Updates a socket's cursor, and returns whether its client gets the emit.
    #[inline]
    pub(in crate::shard) fn pass_entry(
        &mut self,
        socket: &mut Socket,
        emit: &EncodedEmit,
        update: CursorUpdate,
    ) -> EntryOutcome {
        let DeliveryMode::Recoverable {
            offset,
            multi_room_emit_number,
            is_skipped,
        } = &emit.delivery_mode
        else {
            return EntryOutcome::Send;
        };
        let Some(recovery) = &mut socket.recovery_state else {
            return if *is_skipped {
                EntryOutcome::Drop
            } else {
                EntryOutcome::Send
            };
        };
        // A log entry always has exactly one room.
        let room = &emit.rooms[0];
        if recovery.was_replayed(room, offset.position) {
            return EntryOutcome::Drop;
        }
        let copy = multi_room_emit_number.filter(|_| !socket.wants_room_names);
        let is_sent = !is_skipped
            && copy.is_none_or(|it| self.mark_multi_room_emit_received(recovery, it, offset.slot));
        match (update, is_sent) {
            (CursorUpdate::Advance, true) => socket.advance_cursor(room, *offset),
            (CursorUpdate::Advance, false) => {
                recovery.skip_entry(*offset);
                return EntryOutcome::SaveSkip;
            }
            (CursorUpdate::Keep, true) => recovery.skips.on_uncovered_event(),
            (CursorUpdate::Keep, false) => return EntryOutcome::Drop,
        }
        EntryOutcome::Send
    }
}
