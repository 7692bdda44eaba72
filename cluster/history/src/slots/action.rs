//! Actions that the core asks for, and the edge does.

use std::sync::Arc;

use super::{
    Entry, EpochAssignment, EpochId, LogWrite, Membership, NodeId, Pid, Position, RecordOwner,
    ResetCause, Room, SlotMessage, SlotNo, SlotResponse,
};

/// Names something that the disk was asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct WriteToken(pub u64);

/// Done in the order in which they come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Send to a node; it may get lost.
    Send {
        to: NodeId,
        slot: SlotNo,
        message: SlotMessage,
    },
    /// Store these changes of a slot's log as one piece, after all before. With a token they must
    /// be flushed, with all that came before of any slot, and then told to
    /// [`super::Slots::persisted`].
    StoreLog {
        slot: SlotNo,
        writes: Vec<LogWrite>,
        token: Option<WriteToken>,
    },
    /// Write a slot's promise and record through to the disk, so that a power cut cannot undo it,
    /// and then tell [`super::Slots::persisted`].
    SyncPromise {
        slot: SlotNo,
        promise: EpochId,
        /// Who held it.
        assignment: Option<EpochAssignment>,
        token: WriteToken,
    },
    /// Force the membership to disk. The token is reported once that and every earlier `Sync` are
    /// there, and no later `Sync` may be reported before.
    SyncMembership {
        membership: Box<Membership>,
        token: Option<WriteToken>,
    },
    /// Call [`super::Slots::reset`] with a new id.
    ResetIdentity { cause: ResetCause },
    /// A gap was appended for an event that was lost with a branch: for metrics.
    GapAppended { slot: SlotNo },
    /// This node is opening a slot: for metrics.
    OpenStarted { slot: SlotNo, epoch: EpochId },
    /// It came to nothing, and will be tried again: for metrics.
    OpenAborted { slot: SlotNo },
    /// This node owns a slot: gossip it.
    Opened {
        slot: SlotNo,
        epoch: EpochId,
        /// Who holds it.
        replica_set: Vec<NodeId>,
        /// Whether a quorum knows.
        quorum_committed: bool,
        /// Whether nothing from before is known.
        history_reset: bool,
    },
    /// This node's epoch of a slot has lost its quorum, and is no longer kept: for metrics.
    Demoted { slot: SlotNo },
    /// This node owns a slot no more: gossip that.
    Closed { slot: SlotNo },
    /// Another epoch is known to be open: homes put their records of this slot again.
    EpochChanged { slot: SlotNo, epoch: EpochId },
    /// A slot has had so many epochs that places in it will soon be too old to be proved: homes put
    /// the records again that have rooms of this slot, wherever the records are. In time; no client
    /// waits for it.
    RenewRecords { slot: SlotNo },
    /// All copies of a slot's log have it up to here, as its owner or its follower knows: for the
    /// simulation.
    Committed {
        slot: SlotNo,
        position: Position,
        quorum_committed: bool,
    },
    /// The answer to what was asked here.
    Respond {
        request_id: u64,
        response: SlotResponse,
    },
    /// A room is fed to this node from here on.
    Joined {
        slot: SlotNo,
        request_id: u64,
        /// Nothing up to here will come any more, all after will.
        start: Position,
    },
    /// Entries for local sockets in the rooms.
    Deliver {
        slot: SlotNo,
        /// Rising.
        entries: Vec<Arc<Entry>>,
    },
    /// What follows in a room cannot be proved to be all: close the transports of its sockets.
    InterruptFeed { slot: SlotNo, room: Room },
    /// A connection's record has another home: close the socket.
    RecordEvicted {
        pid: Pid,
        /// The home that lost it.
        record_owner: RecordOwner,
    },
}
