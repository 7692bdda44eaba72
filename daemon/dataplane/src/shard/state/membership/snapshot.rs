//! Starts and completes the snapshots of subscriptions. `SnapshotBuffer` holds the emits that
//! arrive in between.
//!
//! **Invariant:** a pending membership lasts only while a snapshot holds back its room's events.

use std::{panic::AssertUnwindSafe, sync::Arc};

use futures_util::FutureExt;

use crate::{
    handler::{BoxFuture, Effect},
    shard::{
        keys::SocketKey,
        recovery::CursorUpdate,
        state::{
            ShardState, cell::ShardStateCell, connect::wait_for_recovery_record_commit,
            effects::EffectOrigin,
        },
    },
};

/// Buffers the emits to `rooms`, and runs `read` once the socket's joins have taken effect.
pub(in crate::shard::state) fn start_snapshot(
    state: &mut ShardState,
    key: SocketKey,
    rooms: Vec<Arc<str>>,
    read: BoxFuture<Vec<Effect>>,
) {
    let id = state
        .sockets
        .buffer_emits(key, rooms, &*state.data_plane.client_handler);
    let connection = state.sockets[key.index].connection_key;
    tokio::task::spawn_local(async move {
        let state = ShardStateCell::current()?;
        wait_for_recovery_record_commit(&state, key).await?;
        let outcome = state
            .run_on_control_plane(connection, AssertUnwindSafe(read).catch_unwind())
            .await?;
        let effects = outcome.unwrap_or_else(|_| {
            vec![Effect::Disconnect {
                close_connection: true,
            }]
        });
        state
            .borrow_mut()
            .run_step_and_flush(|state| state.finish_snapshot(key, id, effects));
        Some(())
    });
}

impl ShardState {
    /// Applies a snapshot's effects, then delivers the emits that were buffered for it.
    pub(super) fn finish_snapshot(
        &mut self,
        key: SocketKey,
        snapshot_id: u64,
        effects: Vec<Effect>,
    ) {
        self.apply_effects_from(key, effects, EffectOrigin::Snapshot);
        self.leave_pending_rooms(key, snapshot_id);
        let Some(socket) = self.sockets.get_mut(key) else {
            return;
        };
        for emit in socket.held.release(snapshot_id) {
            // The client may have been refused, or have unsubscribed meanwhile.
            if self.member(key).may_read(&emit) {
                // Not through the buffer, which would put it behind later emits.
                self.send_emit(key.index, &emit, CursorUpdate::Advance);
            }
        }
    }

    /// Leaves the rooms that their last snapshot has not granted. No recovery would restore them, so
    /// nothing waits for the record.
    fn leave_pending_rooms(&mut self, key: SocketKey, snapshot_id: u64) {
        let pending = self.sockets.get(key).and_then(|socket| {
            Some(
                socket
                    .held
                    .for_snapshots
                    .as_ref()?
                    .rooms_awaiting_only(snapshot_id, |room| socket.join_log.is_pending(room)),
            )
        });
        let Some(rooms) = pending.filter(|it| !it.is_empty()) else {
            return;
        };
        for room in &rooms {
            self.memberships().end(key, room);
            self.sockets
                .notify_server_of_room_change(key, room, false, &self.connections);
        }
        let handler = self.data_plane.client_handler.clone();
        self.call_handler(key.index, |context| handler.on_rooms_lost(context, &rooms));
        self.write_recovery_record(key);
    }
}
