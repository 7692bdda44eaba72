//! Sends a socket the events that are held back for it, ahead of a removal.

use std::{collections::HashSet, sync::Arc};

use tidings_protocol::reason::Reason;

use crate::{
    event::DeliveryMode,
    shard::{keys::SocketKey, recovery::CursorUpdate, state::ShardState},
    transport::outbox::DropPolicy,
};

impl ShardState {
    /// Sends what precedes a socket's removal from `rooms`, in which it must still be.
    pub(super) fn flush_before_leave(&mut self, key: SocketKey, rooms: &[Arc<str>]) {
        self.flush_conflated_values(key, rooms);
        self.flush_snapshot_buffer(key, rooms);
    }

    /// Sends what precedes the end of a connected socket.
    pub(in crate::shard) fn flush_before_end(&mut self, key: SocketKey, reason: Reason) {
        let Some(socket) = self.sockets.get(key).filter(|it| it.is_connected()) else {
            return;
        };
        let (connection, is_final) = (socket.connection_key, !reason.is_recoverable());
        let rooms = self.rooms.rooms_of_socket(key.index).chain([&socket.id]);
        let rooms: Vec<_> = rooms.cloned().collect();
        self.flush_conflated_values(key, &rooms);
        self.flush_snapshot_buffer(key, if is_final { &rooms } else { &[] });
        while let Some(output) = self.sockets.pop_held_output(key, u64::MAX) {
            // A client that can recover must not be told of uncommitted changes.
            if is_final || !output.is_reply() {
                self.queue_output(|it| it.queue_held_output(key, output));
            }
        }
        if is_final && let Some(recovery) = self.sockets.recovery_state_mut(key) {
            let replies = std::mem::take(&mut recovery.frames_awaiting_commit);
            self.send_frames(connection, &replies, DropPolicy::Never);
        }
    }

    /// Sends the buffered emits, except those that must follow the snapshot of a room that the
    /// socket keeps.
    fn flush_snapshot_buffer(&mut self, key: SocketKey, lost: &[Arc<str>]) {
        let Some(socket) = self.sockets.get_mut(key) else {
            return;
        };
        let Some(buffer) = &mut socket.held.for_snapshots else {
            return;
        };
        let lost: HashSet<&str> = lost.iter().map(|room| &**room).collect();
        buffer.stop_buffering(&lost, &socket.id);
        // Slots with an event that was not sent, which the cursor must not pass.
        let mut blocked_slots = HashSet::new();
        for emit in buffer.take_emits() {
            let member = self.member(key);
            if !emit.rooms.iter().any(|room| member.is_in(room)) {
                continue;
            }
            let may_read = member.may_read(&emit);
            let socket = &mut self.sockets[key.index];
            let buffer = socket.held.for_snapshots.get_or_insert_default();
            let slot = match emit.delivery_mode {
                DeliveryMode::Recoverable { offset, .. } => Some(offset.slot),
                _ => None,
            };
            let is_blocked = slot.is_some_and(|slot| blocked_slots.contains(&slot));
            let room = &*emit.rooms[0];
            // An undecided entry cannot wait, because its room's later entries are sent now.
            let is_due = slot.is_some() && lost.contains(room);
            if buffer.awaits_snapshot(&emit) && !is_due
                || (is_blocked || buffer.follows_list(&emit)) && !lost.contains(room)
            {
                blocked_slots.extend(slot);
                buffer.push(emit);
            } else if !may_read
                || slot.is_some()
                    && socket
                        .recovery_state
                        .as_ref()
                        .is_some_and(|it| it.awaits_catch_up(room))
            {
                // The room was never granted, or its cancelled catch-up has left a gap.
                blocked_slots.extend(slot);
            } else if is_blocked {
                self.send_emit(key.index, &emit, CursorUpdate::Keep);
            } else {
                self.send_emit(key.index, &emit, CursorUpdate::Advance);
            }
        }
    }
}
