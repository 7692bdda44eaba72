//! Schedules and completes the snapshots of subscriptions. `SnapshotBuffer` holds the emits that
//! arrive in between.

use std::{panic::AssertUnwindSafe, sync::Arc};

use futures_util::FutureExt;

use crate::{
    handler::{BoxFuture, Effect},
    protocol::reason::Reason,
    shard::{command::Command, keys::SocketKey, rooms::BarrierAction, state::ShardState},
};

impl ShardState {
    /// Starts buffering emits to `rooms`, and runs `work` as soon as the preceding joins could be
    /// acknowledged.
    pub(in crate::shard) fn schedule_snapshot(
        &mut self,
        key: SocketKey,
        rooms: Vec<Arc<str>>,
        work: BoxFuture<Vec<Effect>>,
    ) {
        let snapshot_id = self.buffer_emits(key, rooms, Some(work));
        self.run_after_peers_ack_rooms(key, BarrierAction::StartSnapshot(snapshot_id));
    }

    /// Buffers emits to `rooms` until `finish_snapshot` is called with the returned id.
    pub(super) fn buffer_emits(
        &mut self,
        key: SocketKey,
        mut rooms: Vec<Arc<str>>,
        work: Option<BoxFuture<Vec<Effect>>>,
    ) -> u64 {
        let snapshot_id = self.sockets.next_snapshot_id();
        let presence = rooms
            .iter()
            .find_map(|room| self.presence_entry(key.index, room));
        if let Some((_, socket)) = presence {
            // The presence user list goes to the socket's own room, and must stay in order with
            // joins and leaves.
            let socket = socket.clone();
            rooms.push(socket);
        }
        if let Some(socket) = self.sockets.get_mut(key) {
            let buffer = socket.snapshot_buffer.get_or_insert_default();
            buffer.add_pending_snapshot(snapshot_id, rooms, work);
        }
        snapshot_id
    }

    /// Marks a snapshot as past the interest barrier, and starts it unless a record write is in
    /// flight.
    pub(super) fn on_snapshot_barrier_passed(&mut self, key: SocketKey, snapshot_id: u64) {
        let Some(socket) = self.sockets.get_mut(key) else {
            return;
        };
        if let Some(buffer) = &mut socket.snapshot_buffer {
            buffer.mark_peer_ack_barrier_passed(snapshot_id);
        }
        if !socket.has_recovery_io_in_flight() {
            self.start_ready_snapshots(key);
        }
    }

    /// Starts the snapshots that have passed the barrier. Call only when no record write is in
    /// flight.
    pub(in crate::shard) fn start_ready_snapshots(&mut self, key: SocketKey) {
        let Some(socket) = self.sockets.get_mut(key) else {
            return;
        };
        let connection = socket.connection_key;
        let Some(buffer) = &mut socket.snapshot_buffer else {
            return;
        };
        for (snapshot_id, work) in buffer.take_ready_snapshots() {
            let mailbox = self.data_plane.shards[self.index].mailbox.clone();
            let done = async move {
                // Catch panics, or the buffered emits would never be released.
                let outcome = AssertUnwindSafe(work).catch_unwind().await;
                let effects = outcome.unwrap_or_else(|_| {
                    vec![Effect::Disconnect {
                        close_connection: true,
                    }]
                });
                let finished = Some(snapshot_id);
                let done = Command::ApplyHandlerEffects {
                    socket: key,
                    effects,
                    snapshot_id: finished,
                };
                let _ = mailbox.send(done).await;
            };
            if !self.submit_control_plane_job(Box::pin(done), Some(connection)) {
                return self.close_connection(connection, Reason::Unavailable);
            }
        }
    }

    /// Applies a snapshot's effects, then delivers the emits that were buffered for it.
    pub(in crate::shard) fn finish_snapshot(
        &mut self,
        key: SocketKey,
        snapshot_id: u64,
        effects: Vec<Effect>,
    ) {
        self.apply_effects_inner(key, effects, true);
        let Some(socket) = self.sockets.get_mut(key) else {
            return;
        };
        let Some(buffer) = &mut socket.snapshot_buffer else {
            return;
        };
        let emits = buffer.complete_snapshot(snapshot_id);
        if !buffer.has_pending_snapshots() {
            socket.snapshot_buffer = None;
        }
        let namespace = socket.namespace;
        for emit in emits {
            let Some(socket) = self.sockets.get_mut(key) else {
                return;
            };
            let id = socket.id.clone();
            let rooms = &self.rooms;
            // The socket may have left the room meanwhile.
            let is_in =
                |room: &Arc<str>| *room == id || rooms.has_member(namespace, room, key.index);
            if emit.rooms.iter().any(is_in) {
                self.deliver_to_socket(key.index, &emit);
            }
        }
    }
}
