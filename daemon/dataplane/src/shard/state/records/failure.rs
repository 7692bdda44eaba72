//! Reacts when a socket's record is taken over or lost, a room is reset, or a slot changes owner.

use tidings_history::slots::RecoveryRecordOwner;
use tidings_protocol::reason::Reason;

use crate::{
    cursor::slot::SlotNo,
    event::NamespaceId,
    recovery::socket_state::{OwnedRecoveryRecord, RecoveryState},
    shard::{
        keys::{ConnectionKey, SocketIndex, SocketKey},
        state::ShardState,
    },
    transport::outbox::DropPolicy,
};

impl ShardState {
    /// Closes the connection that owned a recovery record, after another one has taken it over.
    pub(crate) fn close_replaced_connection(&mut self, owner: RecoveryRecordOwner) {
        if let Some(socket) = self
            .recovery_tracker
            .find_socket_owning_record(owner, &self.sockets)
        {
            self.close_connection(socket.connection_key, Reason::Replaced);
        }
    }

    /// Disconnects the members of a recoverable room whose feed may have a gap. They reconnect, and
    /// either recover or learn that they cannot.
    pub(crate) fn disconnect_room_members(&mut self, namespace: NamespaceId, room: &str) {
        let members = self.rooms.members(namespace, room).to_vec();
        let named = self.sockets.find_by_id(namespace, room);
        for index in members.into_iter().chain(named) {
            // Closing an earlier member's connection may have removed this socket too.
            if let Some(socket) = self.sockets.get_by_index(index) {
                self.close_after_room_reset(socket.connection_key);
            }
        }
    }

    /// Closes every connection, and keeps its sockets from recovering.
    pub(crate) fn close_all_without_recovery(&mut self) {
        let keys = self.sockets.keys_matching(|_, _| true);
        for key in &keys {
            self.invalidate_offset_if(key.index, |_| true);
        }
        for key in keys {
            if let Some(socket) = self.sockets.get(key) {
                self.close_connection(socket.connection_key, Reason::Unavailable);
            }
        }
    }

    /// Rewrites this shard's records in `slot` after the slot's owner has changed.
    pub(crate) fn rewrite_records_stored_in_slot(&mut self, slot: SlotNo) {
        let is_in = |record: &OwnedRecoveryRecord| record.slot == slot;
        for key in self
            .sockets
            .keys_matching(|_, socket| socket.recovery_record().is_some_and(is_in))
        {
            self.write_recovery_record(key);
        }
    }

    /// Rewrites the records that have rooms in `slot`.
    pub(crate) fn rewrite_records_with_rooms_in_slot(&mut self, slot: SlotNo) {
        let is_in = |recovery: &RecoveryState| {
            recovery.has_recovery_record() && recovery.has_room_in_slot(slot)
        };
        for key in self
            .sockets
            .keys_matching(|_, socket| socket.recovery_state.as_deref().is_some_and(is_in))
        {
            self.write_recovery_record(key);
        }
    }

    /// Closes a connection after one of its rooms was reset. First voids the offsets of sockets
    /// whose records are not quorum-committed and may be lost with the reset.
    pub(super) fn close_after_room_reset(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connections.get(key) else {
            return;
        };
        for index in connection.socket_indexes().collect::<Vec<_>>() {
            self.invalidate_offset_if_uncommitted(index);
        }
        self.close_connection(key, Reason::Unavailable);
    }

    /// Voids a client's offset if its record's last write is not quorum-committed. Returns whether
    /// that was the case.
    fn invalidate_offset_if_uncommitted(&mut self, index: SocketIndex) -> bool {
        self.invalidate_offset_if(index, OwnedRecoveryRecord::may_resurface_outdated)
    }

    /// Voids a client's offset after its rooms have changed without a quorum. If this node died, the
    /// offset would restore the earlier rooms. The next event's offset names the new version.
    pub(super) fn invalidate_offset_if_record_may_revert(&mut self, index: SocketIndex) {
        self.invalidate_offset_if(index, OwnedRecoveryRecord::may_revert);
    }

    fn invalidate_offset_if(
        &mut self,
        index: SocketIndex,
        condition: fn(&OwnedRecoveryRecord) -> bool,
    ) -> bool {
        let Some(socket) = self.sockets.get_by_index(index) else {
            return false;
        };
        let Some(event_name) = socket
            .recovery_record()
            .filter(|it| condition(it))
            .map(OwnedRecoveryRecord::offset_reset_event_name)
        else {
            return false;
        };
        // A client that awaits its CONNECT reply ignores events, and retries with its previous
        // offset.
        if socket.is_connected() {
            let void = socket.encode_offset_reset(event_name);
            let connection = socket.connection_key;
            self.send_frames(connection, &void, DropPolicy::Never);
        }
        true
    }

    /// Closes a connection that lost its record, either to another connection or with a dropped
    /// branch.
    pub(super) fn on_recovery_record_lost(&mut self, key: SocketKey) {
        let Some(socket) = self.sockets.get(key) else {
            return;
        };
        let connection = socket.connection_key;
        match self.invalidate_offset_if_uncommitted(key.index) {
            true => self.close_connection(connection, Reason::Unavailable),
            false => self.close_connection(connection, Reason::Replaced),
        }
    }
}
