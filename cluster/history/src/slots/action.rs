//! Side effects that the core requests and the driver executes.

use std::sync::Arc;

use super::{
    Entry, EpochAssignment, EpochId, LogWrite, Membership, NodeId, Pid, Position, RecordOwner,
    ResetCause, Room, SlotMessage, SlotNo, SlotResponse,
};

/// Identifies a disk write, so that its completion can be reported to the core.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct WriteToken(pub u64);

/// A side effect for the driver. Actions must be executed in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Send a message to a peer. It may be lost.
    Send {
        to: NodeId,
        slot: SlotNo,
        message: SlotMessage,
    },
    /// Store changes to a slot's log atomically, after all earlier ones. With a token, flush them
    /// together with all earlier changes of any slot, then call [`super::Slots::on_persisted`].
    StoreLog {
        slot: SlotNo,
        writes: Vec<LogWrite>,
        token: Option<WriteToken>,
    },
    /// Fsync a slot's promise and assignment, so that they survive a power loss, then call
    /// [`super::Slots::on_persisted`].
    SyncPromise {
        slot: SlotNo,
        promise: EpochId,
        assignment: Option<EpochAssignment>,
        token: WriteToken,
    },
    /// Fsync the membership. Report the token once this write and every earlier `SyncPromise` are
    /// on disk, and report no later `SyncPromise` before it.
    SyncMembership {
        membership: Box<Membership>,
        token: Option<WriteToken>,
    },
    /// Call [`super::Slots::reset_identity`] with a new id.
    ResetIdentity { cause: ResetCause },
    /// For metrics: a gap was appended for an event that was lost with a branch.
    GapAppended { slot: SlotNo },
    /// For metrics: this node has started opening a slot.
    OpenStarted { slot: SlotNo, epoch: EpochId },
    /// For metrics: an attempt to open a slot was aborted and will be retried.
    OpenAborted { slot: SlotNo },
    /// This node now owns a slot. Gossip the claim.
    Opened {
        slot: SlotNo,
        epoch: EpochId,
        /// The owner, then the follower if there is one.
        replica_set: Vec<NodeId>,
        /// Whether a quorum has stored the epoch's assignment.
        quorum_committed: bool,
        /// Whether the epoch starts without the slot's earlier history.
        history_reset: bool,
    },
    /// For metrics: this node's epoch of a slot has lost its quorum and is no longer
    /// quorum-committed.
    Demoted { slot: SlotNo },
    /// This node no longer owns a slot. Withdraw the claim.
    Closed { slot: SlotNo },
    /// A slot has a new epoch. Connections must rewrite their records that are stored in this slot.
    EpochChanged { slot: SlotNo, epoch: EpochId },
    /// A slot has had so many epochs that positions in it will soon be too old to verify.
    /// Connections must rewrite every record that has a room in this slot, wherever the record is
    /// stored. Not urgent: no client waits for it.
    RenewRecords { slot: SlotNo },
    /// For the simulation: the owner or follower knows that all replicas have the log up to this
    /// position.
    Committed {
        slot: SlotNo,
        position: Position,
        quorum_committed: bool,
    },
    /// Complete a local request.
    Respond {
        request_id: u64,
        response: SlotResponse,
    },
    /// A room's feed to this node has started.
    Joined {
        slot: SlotNo,
        request_id: u64,
        /// Exactly the entries after this position are delivered.
        start: Position,
    },
    /// Deliver entries to the local sockets in their rooms.
    Deliver {
        slot: SlotNo,
        /// Entries in ascending order.
        entries: Vec<Arc<Entry>>,
    },
    /// A room's feed cannot continue without a possible gap. Close the transports of its sockets.
    InterruptFeed { slot: SlotNo, room: Room },
    /// Another connection has taken over a record. Close the previous owner's socket.
    RecordEvicted {
        pid: Pid,
        /// The connection that lost the record.
        record_owner: RecordOwner,
    },
}
