//! A shard's rooms: their members, and the joins that peers have not acknowledged yet.

mod interest_barrier;
mod members;

pub(super) use self::{
    interest_barrier::{BarrierAction, BarrierPollResult, LossNotice, PeerAckBarrier},
    members::{JoinOutcome, LeaveOutcome, Rooms},
};
