//! A shard's recovery bookkeeping: which socket owns which record, the records that await release,
//! and the emits that were copied to several recoverable rooms.

mod cursor;
mod record_write;

use std::{collections::HashMap, sync::Arc, time::Instant};

use bytes::Bytes;
use tidings_history::slots::RecoveryRecordOwner;
use tidings_protocol::reason::Reason;

use crate::{
    cursor::slot::{LogOffset, Position, SlotNo, slot_of_room},
    handler::AdmittedClient,
    recovery::{
        replay::MissedEvent,
        socket_state::{
            RecoveryRecordKey, RecoveryRecordRelease, RecoveryStartMode, RecoveryState,
            recovery_record_slot,
        },
    },
    shard::{
        context::DataPlane,
        keys::{SocketIndex, SocketKey},
        loop_status::EventLoopStatus,
        sockets::{Socket, SocketTable},
    },
};

pub(super) use self::{
    cursor::{CursorUpdate, EntryOutcome},
    record_write::RecordWrite,
};

/// The recovery state of one shard that outlives or spans its sockets.
pub(crate) struct RecoveryTracker {
    data_plane: Arc<DataPlane>,
    /// Sockets that own a record, by the owner's connection number.
    sockets_by_record_owner: HashMap<u64, SocketIndex>,
    /// Records of closed sockets, to be released by the control plane.
    pending_record_releases: Vec<RecoveryRecordRelease>,
    /// Sockets whose records may lack skips, oldest first.
    pub(super) sockets_with_skips: Vec<SocketKey>,
}

impl RecoveryTracker {
    pub(crate) fn new(data_plane: Arc<DataPlane>) -> Self {
        Self {
            data_plane,
            sockets_by_record_owner: HashMap::new(),
            pending_record_releases: Vec::new(),
            sockets_with_skips: Vec::new(),
        }
    }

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
    /// it over. `reason` determines whether the client can still recover.
    pub(crate) fn release_record(
        &mut self,
        (private_session_id, slot_and_owner): RecoveryRecordKey,
        reason: Reason,
        loop_status: &EventLoopStatus,
    ) {
        if reason == Reason::Replaced {
            return;
        }
        let keep_for_recovery = reason.is_recoverable();
        if !keep_for_recovery {
            self.data_plane
                .recovery_service
                .mark_private_session_ended(&private_session_id);
        }
        self.pending_record_releases.push(RecoveryRecordRelease {
            private_session_id,
            slot_and_owner,
            keep_for_recovery,
        });
        loop_status.wake_unless_running_step();
    }

    /// Returns whether any record awaits release.
    pub(crate) fn has_pending_record_releases(&self) -> bool {
        !self.pending_record_releases.is_empty()
    }

    /// Releases a record that was taken over for a CONNECT that then failed.
    pub(crate) fn release_claimed_record(
        &mut self,
        admission: &AdmittedClient,
        start: &RecoveryStartMode,
        loop_status: &EventLoopStatus,
    ) {
        if let RecoveryStartMode::ResumeFromRecord(returning) = start {
            let (pid, owner) = (
                returning.private_session_id.clone(),
                returning.recovery_record.owning_connection,
            );
            let slot = recovery_record_slot(admission.user.as_deref(), &pid);
            self.release_record((pid, (slot, owner)), Reason::TransportClose, loop_status);
        }
    }

    /// Submits the queued record releases to the control plane. If its queue is full, they wait for
    /// the next turn.
    pub(crate) fn submit_record_releases(&mut self) {
        if !self.has_pending_record_releases() {
            return;
        }
        let Ok(permit) = self.data_plane.control_plane_job_tx.try_reserve() else {
            return;
        };
        let plane = self.data_plane.clone();
        let releases = std::mem::take(&mut self.pending_record_releases);
        permit.send(Box::pin(async move {
            plane
                .recovery_service
                .release_recovery_records(releases)
                .await;
        }));
    }

    /// Records that a socket receives a copy of the emit with this number, from a log in `slot`.
    /// Returns `false` if it already got that emit through another room.
    fn mark_multi_room_emit_received(
        &self,
        socket: &mut RecoveryState,
        number: u64,
        slot: SlotNo,
    ) -> bool {
        socket.unused_slots.record_copy(slot, Instant::now());
        let oldest = self.data_plane.multi_room_emits.oldest_number();
        socket.received_multi_room_emits.insert(number, oldest)
    }

    /// Records the copies among a room's earlier events, so that no other room repeats them.
    pub(crate) fn mark_catch_up_received(
        &mut self,
        socket: &mut RecoveryState,
        room: &Arc<str>,
        events: &[Arc<MissedEvent>],
    ) {
        let mut hashes = Vec::new();
        for event in events {
            if let Some(id) = event.copy_id() {
                let LogOffset { slot, position } = event.offset();
                let number = self
                    .data_plane
                    .multi_room_emits
                    .number_of(id, room, position);
                self.mark_multi_room_emit_received(socket, number, slot);
                hashes.extend(event.copy_hash());
            }
        }
        if !hashes.is_empty() {
            socket
                .catch_ups
                .get_or_insert_default()
                .copies_by_room
                .insert(room.clone(), hashes);
        }
    }

    /// Marks copied emits as received, so that the socket gets no further copy of them.
    pub(crate) fn mark_multi_room_emits_received(
        &mut self,
        socket: &mut RecoveryState,
        copies: &[(Bytes, (Arc<str>, Position))],
    ) {
        for (id, (room, position)) in copies {
            let number = self
                .data_plane
                .multi_room_emits
                .number_of(id, room, *position);
            self.mark_multi_room_emit_received(socket, number, slot_of_room(room));
        }
    }
}
