//! Reacts when a socket's record is taken over or lost, a room is reset, or a slot changes owner.

use tidings_history::slots::RecordOwner;

use crate::{
    cursor::slot::SlotNo,
    event::NamespaceId,
    protocol::{reason::Reason, socket::EventTemplate},
    recovery::socket_state::{OwnedRecord, RecoveryState},
    shard::{
        keys::{ConnectionKey, SocketIndex, SocketKey},
        state::ShardState,
    },
    transport::outbox::DropPolicy,
};

impl ShardState {
    /// Closes the connection that owned a recovery record, after another one has taken it over.
    pub(crate) fn close_record_owner(&mut self, owner: RecordOwner) {
        if let Some(socket) = self.recovery.find_owner(owner, &self.sockets) {
            self.close(socket.connection, Reason::Replaced);
        }
    }

    /// Disconnects the members of a recoverable room whose feed may have a gap. They reconnect, and
    /// either recover or learn that they cannot.
    pub(crate) fn reset_room(&mut self, namespace: NamespaceId, room: &str) {
        let members = self.rooms.members(namespace, room).to_vec();
        let named = self.sockets.find(namespace, room);
        for index in members.into_iter().chain(named) {
            // Closing an earlier member's connection may have removed this socket too.
            if let Some(socket) = self.sockets.at(index) {
                self.close_after_reset(socket.connection);
            }
        }
    }

    /// Rewrites this shard's records in `slot` after the slot's owner has changed.
    pub(crate) fn rewrite_records(&mut self, slot: SlotNo) {
        let is_in = |record: &OwnedRecord| record.slot == slot;
        for key in self
            .sockets
            .keys_where(|_, socket| socket.record().is_some_and(is_in))
        {
            self.write_record(key);
        }
    }

    /// Rewrites the records that have rooms in `slot`.
    pub(crate) fn renew_records(&mut self, slot: SlotNo) {
        let is_in =
            |recovery: &RecoveryState| recovery.has_record() && recovery.has_room_in_slot(slot);
        for key in self
            .sockets
            .keys_where(|_, socket| socket.recovery.as_deref().is_some_and(is_in))
        {
            self.write_record(key);
        }
    }

    /// Closes a connection after one of its rooms was reset. First voids the offsets of sockets
    /// whose records are not quorum-committed and may be lost with the reset.
    pub(super) fn close_after_reset(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connections.get(key) else {
            return;
        };
        for (_, index) in connection.sockets.clone() {
            self.void_offset(index);
        }
        self.close(key, Reason::Unavailable);
    }

    /// Voids a client's offset if its record's last write is not quorum-committed. Returns whether
    /// that was the case.
    fn void_offset(&mut self, index: SocketIndex) -> bool {
        let Some(socket) = self.sockets.at(index) else {
            return false;
        };
        let Some(event_name) = socket.record().and_then(OwnedRecord::void_offset) else {
            return false;
        };
        // A client that awaits its CONNECT reply ignores events, and retries with its previous
        // offset.
        if socket.is_connected() {
            let void = EventTemplate::new(&socket.namespace_name, &event_name, &[], &[]);
            let connection = socket.connection;
            self.send(connection, &void.frames(None), DropPolicy::Never);
        }
        true
    }

    /// Closes a connection that lost its record, either to another connection or with a dropped
    /// branch.
    pub(super) fn on_record_lost(&mut self, key: SocketKey) {
        let Some(socket) = self.sockets.get(key) else {
            return;
        };
        let connection = socket.connection;
        match self.void_offset(key.index) {
            true => self.close(connection, Reason::Unavailable),
            false => self.close(connection, Reason::Replaced),
        }
    }
}
