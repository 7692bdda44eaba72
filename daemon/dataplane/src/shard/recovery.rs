//! A shard's recovery bookkeeping: which socket owns which record, the records that await release,
//! and the emits that were copied to several recoverable rooms.

use std::{collections::HashMap, sync::Arc, time::Instant};

use bytes::Bytes;
use tidings_history::slots::RecoveryRecordOwner;

use crate::{
    cursor::slot::Position,
    protocol::reason::Reason,
    recovery::{
        copies::MultiRoomEmitTracker,
        service::RecoveryService,
        socket_state::{RecoveryRecordKey, RecoveryRecordRelease, RecoveryState},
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
    sockets_by_record_owner: HashMap<u64, SocketIndex>,
    /// Records of closed sockets, to be released by the control plane.
    pending_record_releases: Vec<RecoveryRecordRelease>,
    pub(super) multi_room_emit_tracker: MultiRoomEmitTracker,
}

impl RecoveryTracker {
    /// Registers a socket as the owner of a record.
    pub(crate) fn add_record_owner(&mut self, owner: RecoveryRecordOwner, index: SocketIndex) {
        self.sockets_by_record_owner
            .insert(owner.connection_id, index);
    }

    /// Unregisters the owner of a record. Call before its socket's index is reused.
    pub(crate) fn remove_record_owner(&mut self, owner: RecoveryRecordOwner) {
        self.sockets_by_record_owner.remove(&owner.connection_id);
    }

    /// Returns the socket that holds a record as `owner`.
    pub(crate) fn find_socket_owning_record<'a>(
        &self,
        owner: RecoveryRecordOwner,
        sockets: &'a SocketTable,
    ) -> Option<&'a Socket> {
        let socket = &sockets[*self.sockets_by_record_owner.get(&owner.connection_id)?];
        (socket.recovery_record()?.owning_connection == owner).then_some(socket)
    }

    /// Queues the release of a closed socket's recovery record, unless another connection has taken
    /// it over. `reason` determines whether the client can still recover. Returns whether a release
    /// was queued.
    pub(crate) fn queue_record_release(
        &mut self,
        (private_session_id, slot_and_owner): RecoveryRecordKey,
        reason: Reason,
        service: &RecoveryService,
    ) -> bool {
        if reason == Reason::Replaced {
            return false;
        }
        let keep_for_recovery = reason.is_recoverable();
        if !keep_for_recovery {
            service.mark_private_session_ended(&private_session_id);
        }
        self.pending_record_releases.push(RecoveryRecordRelease {
            private_session_id,
            slot_and_owner,
            keep_for_recovery,
        });
        true
    }

    /// Returns whether any record awaits release.
    pub(crate) fn has_pending_record_releases(&self) -> bool {
        !self.pending_record_releases.is_empty()
    }

    /// Takes the queued releases, in order.
    pub(crate) fn take_record_releases(&mut self) -> Vec<RecoveryRecordRelease> {
        std::mem::take(&mut self.pending_record_releases)
    }

    /// Records that a socket receives the copy of emit `id` at `position` in `room`. Returns
    /// `false` if it already got that emit through another room.
    pub(crate) fn mark_multi_room_emit_received(
        &mut self,
        socket: &mut RecoveryState,
        id: &Bytes,
        room: &Arc<str>,
        position: Position,
    ) -> bool {
        let number = self.multi_room_emit_tracker.get_or_assign_emit_number(
            id,
            room,
            position,
            Instant::now(),
        );
        socket
            .received_multi_room_emits
            .insert(number, self.multi_room_emit_tracker.oldest_emit_number())
    }
}
