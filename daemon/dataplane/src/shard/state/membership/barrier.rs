//! The interest barrier: delays the reply to a join until every peer has acknowledged the room,
//! because an emit may be accepted on any node. The wait is bounded, so that a failing peer cannot
//! stall clients.

use std::time::Instant;

use tokio::sync::oneshot;

use super::{command::SocketKey, rooms::SocketIndex, state::ShardState};
use crate::{peers::INTEREST_ACK_TIMEOUT, protocol::frame::Frame, transport::outbox::DropPolicy};

/// A socket that is waiting at the barrier.
pub(super) struct BarrierWaiter {
    interest_seq: u64,
    deadline: Instant,
    socket: SocketKey,
    action: BarrierAction,
}

/// The action to run after the barrier.
pub(super) enum BarrierAction {
    /// Sends an acknowledgement to the client.
    SendAck(Vec<Frame>),
    /// Starts the snapshot with this id.
    StartSnapshot(u64),
    /// Wakes a waiting task.
    Wake(oneshot::Sender<()>),
}

impl ShardState {
    /// Raises the interest sequence number that a socket must wait for.
    pub(super) fn required_interest_seq(&mut self, index: SocketIndex, interest_seq: u64) {
        let socket = &mut self.sockets[index as usize];
        socket.interest_seq = socket.interest_seq.max(interest_seq);
    }

    /// Runs `action` once all peers have acknowledged the socket's rooms; immediately on a
    /// standalone node.
    pub(super) fn run_after_barrier(&mut self, key: SocketKey, action: BarrierAction) {
        let Some(socket) = self.socket(key) else {
            return;
        };
        let interest_seq = socket.interest_seq;
        if self.plane.peers.is_interest_acked(interest_seq) {
            return self.run_barrier_action(key, action);
        }
        self.barrier_waiters.push_back(BarrierWaiter {
            interest_seq,
            deadline: Instant::now() + INTEREST_ACK_TIMEOUT,
            socket: key,
            action,
        });
    }

    /// Releases the waiters that are acknowledged or have timed out. Returns the next deadline.
    pub(super) fn poll_barrier(&mut self, now: Instant) -> Option<Instant> {
        while let Some(first) = self.barrier_waiters.front() {
            let is_acked = self.plane.peers.is_interest_acked(first.interest_seq);
            if !is_acked && first.deadline > now {
                return Some(first.deadline);
            }
            if !is_acked {
                self.plane.peers.record_barrier_timeout();
            }
            if let Some(BarrierWaiter { socket, action, .. }) = self.barrier_waiters.pop_front() {
                self.run_barrier_action(socket, action);
            }
        }
        None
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
        let Some(socket) = self.socket(key) else {
            return;
        };
        let connection = socket.connection;
        match &mut socket.recovery {
            Some(recovery) if recovery.is_writing() => recovery.deferred_frames.extend(frames),
            _ => self.send(connection, &frames, DropPolicy::Never),
        }
    }
}
