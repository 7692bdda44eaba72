//! The interest barrier: delays the reply to a join until every peer has acknowledged the room,
//! because an emit may be accepted on any node. The wait is bounded, so that a failing peer cannot
//! stall clients.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    time::Instant,
};

use tidings_protocol::frame::Frame;
use tokio::sync::oneshot;

use crate::{
    peers::{Peers, ROOM_ANNOUNCEMENT_ACK_TIMEOUT},
    shard::keys::SocketKey,
};

/// A socket that is waiting at the barrier.
struct BarrierWaiter {
    room_announcement_seq: u64,
    deadline: Instant,
    socket: SocketKey,
    action_on_release: BarrierAction,
}

/// The packet that tells a client of lost rooms.
pub(crate) struct LossNotice {
    pub(crate) frames: Vec<Frame>,
    pub(crate) rooms: Vec<Arc<str>>,
}

/// The action to run after the barrier.
pub(crate) enum BarrierAction {
    /// Sends an acknowledgement to the client.
    SendAck(Vec<Frame>),
    /// Sends a notice, and then the emits that the snapshot with this id has buffered.
    SendNotice(LossNotice, u64),
    /// Wakes a waiting task.
    WakeTask(oneshot::Sender<()>),
}

/// The result of `PeerAckBarrier::poll_next_waiter`.
pub(crate) enum BarrierPollResult {
    /// The first waiter has passed; run its action.
    WaiterReleased(SocketKey, BarrierAction),
    /// The first waiter is blocked, at most until this deadline.
    BlockedUntil(Instant),
    /// No socket is waiting.
    NoWaiters,
}

/// The sockets that wait at the barrier, in join order.
#[derive(Default)]
pub(crate) struct PeerAckBarrier {
    waiters: VecDeque<BarrierWaiter>,
    waiter_counts: HashMap<SocketKey, usize>,
}

impl PeerAckBarrier {
    pub(crate) fn has_waiter(&self, socket: SocketKey) -> bool {
        self.waiter_counts.contains_key(&socket)
    }

    /// Makes `action_on_release` wait until all peers have acknowledged `room_announcement_seq`.
    pub(crate) fn add_waiter(
        &mut self,
        socket: SocketKey,
        room_announcement_seq: u64,
        action_on_release: BarrierAction,
    ) {
        let deadline = Instant::now() + ROOM_ANNOUNCEMENT_ACK_TIMEOUT;
        *self.waiter_counts.entry(socket).or_default() += 1;
        self.waiters.push_back(BarrierWaiter {
            room_announcement_seq,
            deadline,
            socket,
            action_on_release,
        });
    }

    /// Releases the first waiter if it is acknowledged or has timed out.
    pub(crate) fn poll_next_waiter(&mut self, peers: &Peers, now: Instant) -> BarrierPollResult {
        if let Some(first) = self.waiters.front()
            && !peers.is_room_announcement_acked(first.room_announcement_seq)
        {
            if first.deadline > now {
                return BarrierPollResult::BlockedUntil(first.deadline);
            }
            peers.record_announcement_ack_timeout();
        }
        match self.waiters.pop_front() {
            Some(waiter) => {
                if let Some(count @ 2..) = self.waiter_counts.remove(&waiter.socket) {
                    self.waiter_counts.insert(waiter.socket, count - 1);
                }
                BarrierPollResult::WaiterReleased(waiter.socket, waiter.action_on_release)
            }
            None => BarrierPollResult::NoWaiters,
        }
    }
}
