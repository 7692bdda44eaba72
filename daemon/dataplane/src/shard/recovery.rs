//! A shard's recovery bookkeeping: which socket owns which record, the records that await release,
//! and the emits that were copied to several recoverable rooms.

use std::{collections::HashMap, sync::Arc, time::Instant};

use bytes::Bytes;
use tidings_history::slots::RecordOwner;

use crate::{
    cursor::slot::Position,
    protocol::reason::Reason,
    recovery::{
        copies::CopyTracker,
        service::RecoveryService,
        socket_state::{RecordKey, RecordRelease, RecoveryState},
    },
    shard::{
        keys::SocketIndex,
        sockets::{Socket, SocketTable},
    },
};

/// The recovery state of one shard that outlives or spans its sockets.
#[derive(Default)]
pub(crate) struct RecoveryTracker {
    /// Sockets that own a record, by the owner's connection number.
    by_owner: HashMap<u64, SocketIndex>,
    /// Records of closed sockets, to be released by the control plane.
    releases: Vec<RecordRelease>,
    copies: CopyTracker,
}

impl RecoveryTracker {
    /// Registers a socket as the owner of a record.
    pub(crate) fn add_owner(&mut self, owner: RecordOwner, index: SocketIndex) {
        self.by_owner.insert(owner.connection, index);
    }

    /// Unregisters the owner of a record. Call before its socket's index is reused.
    pub(crate) fn remove_owner(&mut self, owner: RecordOwner) {
        self.by_owner.remove(&owner.connection);
    }

    /// Returns the socket that holds a record as `owner`.
    pub(crate) fn find_owner<'a>(
        &self,
        owner: RecordOwner,
        sockets: &'a SocketTable,
    ) -> Option<&'a Socket> {
        let socket = &sockets[*self.by_owner.get(&owner.connection)?];
        (socket.record()?.owner == owner).then_some(socket)
    }

    /// Queues the release of a closed socket's record, unless another connection has taken it
    /// over. `reason` determines whether the client can still recover. Returns whether it queued.
    pub(crate) fn queue_release(
        &mut self,
        (pid, owner): RecordKey,
        reason: Reason,
        service: &RecoveryService,
    ) -> bool {
        if reason == Reason::Replaced {
            return false;
        }
        let recoverable = reason.is_recoverable();
        if !recoverable {
            service.mark_ended(&pid);
        }
        self.releases.push(RecordRelease {
            pid,
            owner,
            recoverable,
        });
        true
    }

    /// Returns whether any record awaits release.
    pub(crate) fn has_releases(&self) -> bool {
        !self.releases.is_empty()
    }

    /// Takes the queued releases, in order.
    pub(crate) fn take_releases(&mut self) -> Vec<RecordRelease> {
        std::mem::take(&mut self.releases)
    }

    /// Records that a socket receives the copy of emit `id` at `position` in `room`. Returns
    /// `false` if it already got that emit through another room.
    pub(crate) fn receive_copy(
        &mut self,
        socket: &mut RecoveryState,
        id: &Bytes,
        room: &Arc<str>,
        position: Position,
    ) -> bool {
        let number = self.copies.emit_number(id, room, position, Instant::now());
        socket.received_copies.insert(number, self.copies.oldest())
    }
}
