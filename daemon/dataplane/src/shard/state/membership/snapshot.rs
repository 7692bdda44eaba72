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
        mut rooms: Vec<Arc<str>>,
        work: BoxFuture<Vec<Effect>>,
    ) {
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
        let Some(socket) = self.sockets.get_mut(key) else {
            return;
        };
        let buffer = socket.snapshot_buffer.get_or_insert_default();
        buffer.add(snapshot_id, rooms, work);
        self.run_after_barrier(key, BarrierAction::StartSnapshot(snapshot_id));
    }

    /// Marks a snapshot as past the interest barrier, and starts it unless a record write is in
    /// flight.
    pub(super) fn on_snapshot_barrier_passed(&mut self, key: SocketKey, snapshot_id: u64) {
        let Some(socket) = self.sockets.get_mut(key) else {
            return;
        };
        if let Some(buffer) = &mut socket.snapshot_buffer {
            buffer.pass_barrier(snapshot_id);
        }
        if !socket.is_writing() {
            self.start_ready_snapshots(key);
        }
    }

    /// Starts the snapshots that have passed the barrier. Call only when no record write is in
    /// flight.
    pub(in crate::shard) fn start_ready_snapshots(&mut self, key: SocketKey) {
        let Some(socket) = self.sockets.get_mut(key) else {
            return;
        };
        let connection = socket.connection;
        let Some(buffer) = &mut socket.snapshot_buffer else {
            return;
        };
        for (snapshot_id, work) in buffer.take_ready() {
            let mailbox = self.plane.shards[self.index].mailbox.clone();
            let done = async move {
                // Catch panics, or the buffered emits would never be released.
                let outcome = AssertUnwindSafe(work).catch_unwind().await;
                let effects = outcome.unwrap_or_else(|_| vec![Effect::Disconnect { close: true }]);
                let finished = Some(snapshot_id);
                let done = Command::Effects {
                    socket: key,
                    effects,
                    snapshot_id: finished,
                };
                let _ = mailbox.send(done).await;
            };
            if !self.submit_job(Box::pin(done), Some(connection)) {
                return self.close(connection, Reason::Unavailable);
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
        self.run_effects(key, effects, true);
        let Some(socket) = self.sockets.get_mut(key) else {
            return;
        };
        let Some(buffer) = &mut socket.snapshot_buffer else {
            return;
        };
        let emits = buffer.complete(snapshot_id);
        if !buffer.has_snapshots() {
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
            let is_in = |room: &Arc<str>| *room == id || rooms.contains(namespace, room, key.index);
            if emit.rooms.iter().any(is_in) {
                self.deliver_to(key.index, &emit);
            }
        }
    }
}
