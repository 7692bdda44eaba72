//! Starts and completes the snapshots of subscriptions. `SnapshotBuffer` holds the emits that
//! arrive in between.

use std::panic::AssertUnwindSafe;

use futures_util::FutureExt;
use tidings_protocol::reason::Reason;

use crate::{
    handler::Effect,
    shard::{
        keys::SocketKey,
        state::{ShardState, deliver::CursorUpdate, effects::EffectOrigin},
    },
};

impl ShardState {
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
            let read = async move {
                // Catch panics, or the buffered emits would never be released.
                let outcome = AssertUnwindSafe(work).catch_unwind().await;
                outcome.unwrap_or_else(|_| {
                    vec![Effect::Disconnect {
                        close_connection: true,
                    }]
                })
            };
            let job = self.data_plane.shards[self.index].effects_job(key, Some(snapshot_id), read);
            if !self
                .job_backlog
                .submit(job, Some(connection), &self.connections)
            {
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
        self.apply_effects_from(key, effects, EffectOrigin::Snapshot);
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
        for emit in emits {
            // The client may have unsubscribed meanwhile.
            if self.is_in_any_room_of(key, &emit) {
                // Not through the buffer, which would put it behind later emits.
                self.send_emit(key.index, &emit, CursorUpdate::Advance);
            }
        }
    }
}
