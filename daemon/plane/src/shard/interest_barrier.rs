//! Answers that promise what will be emitted to a room wait until every peer knows of its member:
//! an emit may be accepted anywhere. Bounded: a peer that is about to die shall not keep clients
//! waiting.

use std::time::Instant;

use tokio::sync::oneshot;

use super::{command::SocketKey, rooms::SocketIndex, state::ShardState};
use crate::{peers::INTEREST_ACK_TIMEOUT, protocol::frame::Frame, transport::outbox::DropPolicy};

/// A socket that waits for the peers.
pub(super) struct BarrierWaiter {
    interest_seq: u64,
    deadline: Instant,
    socket: SocketKey,
    action: BarrierAction,
}

/// What follows.
pub(super) enum BarrierAction {
    /// An acknowledgement goes out.
    SendAck(Vec<Frame>),
    /// Work of this number begins.
    StartSnapshot(u64),
    /// Whoever waits goes on.
    Wake(oneshot::Sender<()>),
}

impl ShardState {
    /// Notes that a socket has joined a room.
    pub(super) fn required_interest_seq(&mut self, index: SocketIndex, interest_seq: u64) {
        let socket = &mut self.sockets[index as usize];
        socket.interest_seq = socket.interest_seq.max(interest_seq);
    }

    /// Goes on once every peer knows of all rooms that the socket is in: at once, if the node is
    /// alone.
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

    /// Lets those go on whom every peer knows of, and those who have waited long enough. Returns
    /// when the next has.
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

    /// An acknowledgement also waits until the socket is fed and its record is kept.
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
