//! Inputs of the driver task: API calls from the daemon and messages from peers.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use super::metrics::{RosterStatus, SlotStatus};
use super::rooms::{SharedFeed, SubscribeResultSender};
use super::{AppendReceipt, HistoryError};
use crate::admission::AdmissionPermit;
use crate::links::InboundBatch;
use crate::slots::{
    Deletion, HandoverProgress, NodeId, Position, RequestOptions, Room, SlotNo, SlotRequest,
    SlotResponse,
};

/// A message to the driver. Inputs that carry a payload hold a permit, which bounds the queue.
pub(super) enum DriverInput {
    /// A request for a slot's owner.
    SlotOwnerRequest {
        slot: SlotNo,
        request: SlotRequest,
        options: RequestOptions,
        responder: ResponseSender,
        permit: AdmissionPermit,
    },
    /// Submits the appends that wait for the next round.
    FlushAppends,
    /// Records the loss of an event that was never submitted.
    AbandonEvent { slot: SlotNo, room: Room },
    /// Subscribes to a room.
    Subscribe {
        slot: SlotNo,
        room: Room,
        result_tx: SubscribeResultSender,
    },
    /// Ends a subscription. Sent once for each `Subscribe`.
    Unsubscribe(Arc<SharedFeed>),
    /// Queries the position up to which a room has been delivered.
    QueryFeedPosition {
        slot: SlotNo,
        room: Room,
        position_tx: oneshot::Sender<Option<Position>>,
    },
    /// Deletes events from this node's copy of a log.
    ApplyDeletion {
        slot: SlotNo,
        room: Room,
        deletion: Deletion,
    },
    /// Looks up the retention limits of all rooms again.
    RefreshRoomLimits,
    /// Messages from a peer.
    PeerMessages(InboundBatch),
    /// Permanently removes a node that will not return.
    ForgetNode {
        node: NodeId,
        result_tx: oneshot::Sender<bool>,
    },
    /// Hands this node's slots over to other nodes.
    HandOverSlots {
        timeout: Duration,
        progress_tx: oneshot::Sender<HandoverProgress>,
    },
    /// Queries the status of every slot.
    QuerySlotStatuses(oneshot::Sender<Vec<SlotStatus>>),
    /// Queries the roster.
    QueryRoster(oneshot::Sender<RosterStatus>),
    /// Flushes pending writes and stops the driver.
    Close(oneshot::Sender<()>),
}

pub(super) type AppendResultSender = oneshot::Sender<Result<AppendReceipt, HistoryError>>;

/// The channel on which a request's response is returned.
pub(super) enum ResponseSender {
    /// Returns a receipt to an emitter.
    AppendReceipt(AppendResultSender),
    /// The same, but only once the node's retries have ended.
    FinalAppendReceipt(AppendResultSender),
    /// Returns the unconverted response, for all other requests.
    SlotResponse(oneshot::Sender<SlotResponse>),
}
