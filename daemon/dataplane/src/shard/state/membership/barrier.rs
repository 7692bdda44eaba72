//! Runs acknowledgements, snapshots and CONNECTs once their socket has passed the
//! `PeerAckBarrier`.

use std::time::Instant;

use crate::{
    protocol::frame::Frame,
    shard::{
        keys::SocketKey,
        rooms::{BarrierAction, BarrierPollResult},
        state::ShardState,
    },
    transport::outbox::DropPolicy,
};

impl ShardState {
    /// Runs `action` once all peers have acknowledged the socket's rooms; immediately on a
    /// standalone node.
    pub(in crate::shard) fn run_after_peers_ack_rooms(
        &mut self,
        key: SocketKey,
        action: BarrierAction,
    ) {
        let Some(socket) = self.sockets.get(key) else {
            return;
        };
        let interest_seq = socket.room_announcement_seq;
        if self
            .data_plane
            .peers
            .is_room_announcement_acked(interest_seq)
        {
            return self.run_barrier_action(key, action);
        }
        self.peer_ack_barrier.add_waiter(key, interest_seq, action);
    }

    /// Releases the waiters that are acknowledged or have timed out. Returns the next deadline.
    pub(in crate::shard) fn poll_peer_ack_barrier(&mut self, now: Instant) -> Option<Instant> {
        loop {
            match self
                .peer_ack_barrier
                .poll_next_waiter(&self.data_plane.peers, now)
            {
                BarrierPollResult::WaiterReleased(socket, action) => {
                    self.run_barrier_action(socket, action)
                }
                BarrierPollResult::BlockedUntil(deadline) => return Some(deadline),
                BarrierPollResult::NoWaiters => return None,
            }
        }
    }

    fn run_barrier_action(&mut self, key: SocketKey, action: BarrierAction) {
        match action {
            BarrierAction::SendAck(frames) => self.send_or_defer_ack(key, frames),
            BarrierAction::StartSnapshot(number) => self.on_snapshot_barrier_passed(key, number),
            BarrierAction::WakeTask(waiting) => drop(waiting.send(())),
        }
    }

    /// Sends an acknowledgement, or defers it until the record write in flight is done.
    fn send_or_defer_ack(&mut self, key: SocketKey, frames: Vec<Frame>) {
        let Some(socket) = self.sockets.get_mut(key) else {
            return;
        };
        let connection = socket.connection_key;
        match &mut socket.recovery_state {
            Some(recovery) if recovery.is_record_io_in_flight() => {
                recovery.frames_awaiting_commit.extend(frames)
            }
            _ => self.send_frames(connection, &frames, DropPolicy::Never),
        }
    }
}
