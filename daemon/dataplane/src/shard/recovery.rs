//! A shard's recovery bookkeeping: which socket owns which record, the records that await release,
//! and the emits that were copied to several recoverable rooms.

mod cursor;
mod record_write;

use std::{collections::HashMap, sync::Arc, time::Instant};

use bytes::Bytes;
use tidings_history::slots::RecoveryRecordOwner;
use tidings_protocol::reason::Reason;

use crate::{
    cursor::slot::{LogOffset, Position, slot_of_room},
    handler::AdmittedClient,
    peers::capabilities::Capability,
    recovery::{
        copies::MultiRoomEmitTracker,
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

/// All shards together track copies in this fraction of the node's memory.
const COPIES_MEMORY_DIVISOR: usize = 16;

/// The recovery state of one shard that outlives or spans its sockets.
pub(crate) struct RecoveryTracker {
    data_plane: Arc<DataPlane>,
    /// Sockets that own a record, by the owner's connection number.
    sockets_by_record_owner: HashMap<u64, SocketIndex>,
    /// Records of closed sockets, to be released by the control plane.
    pending_record_releases: Vec<RecoveryRecordRelease>,
    pub(super) multi_room_emit_tracker: MultiRoomEmitTracker,
    /// Sockets whose records may lack skips, oldest first.
    pub(super) sockets_with_skips: Vec<SocketKey>,
    /// The last result of `may_compact_records`.
    compacts_records: bool,
}

impl RecoveryTracker {
    pub(crate) fn new(data_plane: Arc<DataPlane>) -> Self {
        let max_bytes = data_plane.memory_budget.limit_bytes()
            / COPIES_MEMORY_DIVISOR
            / data_plane.shards.len();
        Self {
            data_plane,
            sockets_by_record_owner: HashMap::new(),
            pending_record_releases: Vec::new(),
            multi_room_emit_tracker: MultiRoomEmitTracker::new(max_bytes),
            sockets_with_skips: Vec::new(),
            compacts_records: false,
        }
    }

    /// Returns whether all nodes read compact records. A node that is down counts only if it was
    /// known to before, because it may return with an earlier release.
    fn may_compact_records(&mut self) -> bool {
        let plane = &self.data_plane;
        let peer_count = plane
            .peers
            .table()
            .count_if_all_support(Capability::CompactRecords);
        let cluster_size = || plane.recovery_service.event_log().stats().cluster_size as usize;
        self.compacts_records = plane.peers.cluster().is_none()
            || peer_count.is_some_and(|count| {
                self.compacts_records || (1..=count + 1).contains(&cluster_size())
            });
        self.compacts_records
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

    /// Records that a socket receives the copy of emit `id` at `position` in `room`. Returns
    /// `false` if it already got that emit through another room.
    pub(crate) fn mark_multi_room_emit_received(
        &mut self,
        socket: &mut RecoveryState,
        id: &Bytes,
        room: &Arc<str>,
        LogOffset { slot, position }: LogOffset,
    ) -> bool {
        let now = Instant::now();
        socket.unused_slots.record_copy(slot, now);
        let number = self
            .multi_room_emit_tracker
            .get_or_assign_emit_number(id, room, position, now);
        socket
            .received_multi_room_emits
            .insert(number, self.multi_room_emit_tracker.oldest_emit_number)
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
                self.mark_multi_room_emit_received(socket, id, room, event.offset());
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
            let offset = LogOffset {
                slot: slot_of_room(room),
                position: *position,
            };
            self.mark_multi_room_emit_received(socket, id, room, offset);
        }
    }
}
