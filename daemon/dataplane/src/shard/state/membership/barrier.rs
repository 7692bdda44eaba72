//! Runs acknowledgements, notices and tasks once their socket has passed the
//! `PeerAckBarrier`.

use std::time::Instant;

use crate::{
    shard::{
        keys::SocketKey,
        rooms::{BarrierAction, BarrierPollResult, LossNotice},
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
            && !self.peer_ack_barrier.has_waiter(key)
        {
            return self.run_barrier_action(key, action);
        }
        self.peer_ack_barrier.add_waiter(key, interest_seq, action);
    }

    /// Sends a notice after the socket's earlier acknowledgements, and before the events of a rejoin.
    pub(in crate::shard) fn send_notice_in_order(&mut self, key: SocketKey, notice: LossNotice) {
        if !self.peer_ack_barrier.has_waiter(key) {
            return self.queue_output(|it| it.queue_notice(key, notice));
        }
        let handler = &*self.data_plane.client_handler;
        let buffer_id = self
            .sockets
            .buffer_emits(key, notice.rooms.clone(), handler);
        self.run_after_peers_ack_rooms(key, BarrierAction::SendNotice(notice, buffer_id));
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
        match (action, self.sockets.get_mut(key)) {
            (BarrierAction::WakeTask(waiting), _) => drop(waiting.send(())),
            (_, None) => {}
            (BarrierAction::SendAck(frames), Some(socket)) => {
                let connection = socket.connection_key;
                if let Some(frames) = socket.defer_ack_until_commit(frames) {
                    self.send_frames(connection, &frames, DropPolicy::Never);
                }
            }
            (BarrierAction::SendNotice(notice, buffer_id), Some(_)) => {
                self.queue_output(|it| it.queue_notice(key, notice));
                self.finish_snapshot(key, buffer_id, Vec::new());
            }
        }
    }
}
