//! Runs acknowledgements, snapshots and CONNECTs once their socket has passed the
//! `InterestBarrier`.

use std::time::Instant;

use crate::{
    protocol::frame::Frame,
    shard::{
        keys::SocketKey,
        rooms::{BarrierAction, BarrierPoll},
        state::ShardState,
    },
    transport::outbox::DropPolicy,
};

impl ShardState {
    /// Runs `action` once all peers have acknowledged the socket's rooms; immediately on a
    /// standalone node.
    pub(in crate::shard) fn run_after_barrier(&mut self, key: SocketKey, action: BarrierAction) {
        let Some(socket) = self.sockets.get(key) else {
            return;
        };
        let interest_seq = socket.interest_seq;
        if self.plane.peers.is_interest_acked(interest_seq) {
            return self.run_barrier_action(key, action);
        }
        self.barrier.push(key, interest_seq, action);
    }

    /// Releases the waiters that are acknowledged or have timed out. Returns the next deadline.
    pub(in crate::shard) fn poll_barrier(&mut self, now: Instant) -> Option<Instant> {
        loop {
            match self.barrier.poll(&self.plane.peers, now) {
                BarrierPoll::Passed(socket, action) => self.run_barrier_action(socket, action),
                BarrierPoll::BlockedUntil(deadline) => return Some(deadline),
                BarrierPoll::Empty => return None,
            }
        }
    }

    fn run_barrier_action(&mut self, key: SocketKey, action: BarrierAction) {
        match action {
            BarrierAction::SendAck(frames) => self.send_ack(key, frames),
            BarrierAction::StartSnapshot(number) => self.on_snapshot_barrier_passed(key, number),
            BarrierAction::Wake(waiting) => drop(waiting.send(())),
        }
    }

    /// Sends an acknowledgement, or defers it until the record write in flight is done.
    fn send_ack(&mut self, key: SocketKey, frames: Vec<Frame>) {
        let Some(socket) = self.sockets.get_mut(key) else {
            return;
        };
        let connection = socket.connection;
        match &mut socket.recovery {
            Some(recovery) if recovery.is_writing() => recovery.deferred_frames.extend(frames),
            _ => self.send(connection, &frames, DropPolicy::Never),
        }
    }
}
