//! Side effects that the core requests and the driver executes.

use std::sync::Arc;

use super::{
    Entry, EpochId, LogWrite, Membership, NodeId, Position, PrivateSessionId, RecoveryRecordOwner,
    ReplicaAssignment, Room, SlotMessage, SlotNo, SlotResponse,
};

/// Identifies a disk write, so that its completion can be reported to the core.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct WriteToken(pub u64);

/// A side effect for the driver. Actions must be executed in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Send a message to a peer. It may be lost.
    SendMessage {
        to: NodeId,
        slot: SlotNo,
        message: SlotMessage,
    },
    /// Store changes to a slot's log atomically, after all earlier ones. With a token, flush them
    /// together with all earlier changes of any slot, then call
    /// [`super::Slots::on_write_persisted`].
    StoreLogWrites {
        slot: SlotNo,
        writes: Vec<LogWrite>,
        write_token: Option<WriteToken>,
    },
    /// Fsync a slot's promise and assignment, so that they survive a power loss, then call
    /// [`super::Slots::on_write_persisted`].
    FsyncEpochPromise {
        slot: SlotNo,
        promised_epoch: EpochId,
        replica_assignment: Option<ReplicaAssignment>,
        write_token: WriteToken,
    },
    /// Fsync the membership. Report the token once this write and every earlier `FsyncEpochPromise`
    /// are on disk, and report no later `FsyncEpochPromise` before it.
    FsyncMembership {
        membership: Box<Membership>,
        write_token: Option<WriteToken>,
    },
    /// For metrics: a gap was appended for an event that was lost with a branch.
    GapMarkerAppended { slot: SlotNo },
    /// For diagnostics: the room already has an event with this id.
    EmitDeduplicated { room: Room, emit_id: bytes::Bytes },
    /// For metrics: this node has started opening a slot.
    SlotOpenStarted { slot: SlotNo, epoch: EpochId },
    /// For metrics: an attempt to open a slot was aborted and will be retried.
    SlotOpenAborted { slot: SlotNo },
    /// This node now owns a slot. Gossip the claim.
    SlotOpened {
        slot: SlotNo,
        epoch: EpochId,
        /// The owner, then the follower if there is one.
        replica_set: Vec<NodeId>,
        /// Whether a quorum has stored the epoch's assignment.
        quorum_committed: bool,
        /// Whether the epoch starts without the slot's earlier history, or without its end.
        was_history_reset: bool,
        /// For metrics: whether the epoch makes a reset final. A reset without a quorum is undone if
        /// a replica returns, and is otherwise committed by a later epoch.
        commits_reset: bool,
    },
    /// For metrics: this node's epoch of a slot has lost its quorum and is no longer
    /// quorum-committed.
    EpochLostQuorum { slot: SlotNo },
    /// This node no longer owns a slot. Withdraw the claim.
    SlotClosed { slot: SlotNo },
    /// A slot has a new epoch. Connections must rewrite their records that are stored in this slot.
    EpochChanged { slot: SlotNo, epoch: EpochId },
    /// A slot has had so many epochs that positions in it will soon be too old to verify.
    /// Connections must rewrite every record that has a room in this slot, wherever the record is
    /// stored. Not urgent: no client waits for it.
    RenewRecoveryRecords { slot: SlotNo },
    /// For the simulation: the owner or follower knows that all replicas have the log up to this
    /// position.
    LogCommitted {
        slot: SlotNo,
        position: Position,
        quorum_committed: bool,
    },
    /// Complete a local request.
    CompleteRequest {
        request_id: u64,
        response: SlotResponse,
    },
    /// Report the end of rule *retry* for an emit that has completed as unavailable.
    CompleteRetry {
        request_id: u64,
        slot: SlotNo,
        response: SlotResponse,
    },
    /// A room's feed to this node has started.
    RoomJoined {
        slot: SlotNo,
        request_id: u64,
        /// Exactly the entries after this position are delivered.
        start_position: Position,
    },
    /// Deliver entries to the local sockets in their rooms.
    DeliverEntries {
        slot: SlotNo,
        /// Entries in ascending order.
        entries: Vec<Arc<Entry>>,
    },
    /// A room's feed cannot continue without a possible gap. Close the transports of its sockets.
    InterruptRoomFeed { slot: SlotNo, room: Room },
    /// Another connection has taken over a record. Close the previous owner's socket.
    RecoveryRecordTakenOver {
        private_session_id: PrivateSessionId,
        /// The connection that lost the record.
        evicted_connection: RecoveryRecordOwner,
    },
}
