//! Messages to the driver: calls of the daemon, and what peers say.

use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::metrics::{RosterStatus, SlotStatus};
use super::rooms::{FeedHandle, SubscribeSender};
use super::{AppendReceipt, HistoryError};
use crate::links::InboundMessage;
use crate::slots::{HandoverProgress, NodeId, Position, Room, SlotNo, SlotRequest, SlotResponse};

/// Something for the driver. What weighs something comes with a permit, which bounds the queue.
pub(super) enum DriverInput {
    /// Something for a slot's owner to do.
    Request {
        slot: SlotNo,
        request: Box<SlotRequest>,
        responder: Responder,
        permit: OwnedSemaphorePermit,
    },
    /// Somebody wants to listen to a room.
    Subscribe {
        slot: SlotNo,
        room: Room,
        tx: SubscribeSender,
    },
    /// Somebody does not any more. There are as many as were joined.
    Unsubscribe {
        slot: SlotNo,
        room: Room,
        feed: FeedHandle,
    },
    /// Up to where has a room been delivered? None if it is not this feed's any more.
    FeedPosition {
        slot: SlotNo,
        room: Room,
        feed: FeedHandle,
        tx: oneshot::Sender<Option<Position>>,
    },
    /// A peer said something.
    PeerMessage(InboundMessage),
    /// A node will not come back.
    ForgetNode {
        node: NodeId,
        done: oneshot::Sender<bool>,
    },
    /// Let others own this node's slots.
    HandOver {
        timeout: Duration,
        done: oneshot::Sender<HandoverProgress>,
    },
    /// What is known of each slot.
    Status(oneshot::Sender<Vec<SlotStatus>>),
    /// Which nodes are counted.
    Roster(oneshot::Sender<RosterStatus>),
    /// Store what is to be stored, and end.
    Close(oneshot::Sender<()>),
}

/// Who waits for an answer.
pub(super) enum Responder {
    /// An emitter.
    Append(oneshot::Sender<Result<AppendReceipt, HistoryError>>),
    /// Anybody else.
    Raw(oneshot::Sender<SlotResponse>),
}
