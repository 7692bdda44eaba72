//! The interest barrier: delays the reply to a join until every peer has acknowledged the room,
//! because an emit may be accepted on any node. The wait is bounded, so that a failing peer cannot
//! stall clients.

use std::{collections::VecDeque, time::Instant};

use tokio::sync::oneshot;

use crate::{
    peers::{INTEREST_ACK_TIMEOUT, Peers},
    protocol::frame::Frame,
    shard::keys::SocketKey,
};

/// A socket that is waiting at the barrier.
struct BarrierWaiter {
    interest_seq: u64,
    deadline: Instant,
    socket: SocketKey,
    action: BarrierAction,
}

/// The action to run after the barrier.
pub(crate) enum BarrierAction {
    /// Sends an acknowledgement to the client.
    SendAck(Vec<Frame>),
    /// Starts the snapshot with this id.
    StartSnapshot(u64),
    /// Wakes a waiting task.
    Wake(oneshot::Sender<()>),
}

/// The result of `InterestBarrier::poll`.
pub(crate) enum BarrierPoll {
    /// The first waiter has passed; run its action.
    Passed(SocketKey, BarrierAction),
    /// The first waiter is blocked, at most until this deadline.
    BlockedUntil(Instant),
    /// No socket is waiting.
    Empty,
}

/// The sockets that wait at the barrier, in join order.
#[derive(Default)]
pub(crate) struct InterestBarrier {
    waiters: VecDeque<BarrierWaiter>,
}

impl InterestBarrier {
    /// Makes `action` wait until all peers have acknowledged `interest_seq`.
    pub(crate) fn push(&mut self, socket: SocketKey, interest_seq: u64, action: BarrierAction) {
        let deadline = Instant::now() + INTEREST_ACK_TIMEOUT;
        self.waiters.push_back(BarrierWaiter {
            interest_seq,
            deadline,
            socket,
            action,
        });
    }

    /// Releases the first waiter if it is acknowledged or has timed out.
    pub(crate) fn poll(&mut self, peers: &Peers, now: Instant) -> BarrierPoll {
        if let Some(first) = self.waiters.front()
            && !peers.is_interest_acked(first.interest_seq)
        {
            if first.deadline > now {
                return BarrierPoll::BlockedUntil(first.deadline);
            }
            peers.record_barrier_timeout();
        }
        match self.waiters.pop_front() {
            Some(waiter) => BarrierPoll::Passed(waiter.socket, waiter.action),
            None => BarrierPoll::Empty,
        }
    }
}
