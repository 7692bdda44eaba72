//! Actions that the core asks for, and the edge does.

use std::sync::Arc;

use super::{
    Eid, Entry, Home, Membership, Message, NodeId, Pid, Position, Reign, ResetCause, Room,
    SlotAnswer, SlotNo, Write,
};

/// Names something that the disk was asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Token(pub u64);

/// Done in the order in which they come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Send to a node; it may get lost.
    Send {
        to: NodeId,
        slot: SlotNo,
        message: Message,
    },
    /// Store these changes of a slot's log as one piece, after all before. With a token they must
    /// be flushed, with all that came before of any slot, and then told to
    /// [`super::Slots::persisted`].
    Store {
        slot: SlotNo,
        writes: Vec<Write>,
        token: Option<Token>,
    },
    /// Write a slot's promise and record through to the disk, so that a power cut cannot undo it,
    /// and then tell [`super::Slots::persisted`].
    Sync {
        slot: SlotNo,
        promise: Eid,
        /// Who held it.
        record: Option<Reign>,
        token: Token,
    },
    /// Force the membership to disk. The token is reported once that and every earlier `Sync` are
    /// there, and no later `Sync` may be reported before.
    Membership {
        membership: Box<Membership>,
        token: Option<Token>,
    },
    /// Call [`super::Slots::reset`] with a new id.
    Reset { cause: ResetCause },
    /// A gap was appended for an event that was lost with a branch: for metrics.
    Gap { slot: SlotNo },
    /// This node is opening a slot: for metrics.
    Opening { slot: SlotNo, eid: Eid },
    /// It came to nothing, and will be tried again: for metrics.
    Aborted { slot: SlotNo },
    /// This node owns a slot: gossip it.
    Opened {
        slot: SlotNo,
        eid: Eid,
        /// Who holds it.
        copies: Vec<NodeId>,
        /// Whether a quorum knows.
        kept: bool,
        /// Whether nothing from before is known.
        cut: bool,
    },
    /// This node's epoch of a slot has lost its quorum, and is no longer kept: for metrics.
    Demoted { slot: SlotNo },
    /// This node owns a slot no more: gossip that.
    Closed { slot: SlotNo },
    /// Another epoch is known to be open: homes put their records of this slot again.
    Epoch { slot: SlotNo, eid: Eid },
    /// A slot has had so many epochs that places in it will soon be too old to be proved: homes put
    /// the records again that have rooms of this slot, wherever the records are. In time; no client
    /// waits for it.
    Renew { slot: SlotNo },
    /// All copies of a slot's log have it up to here, as its owner or its follower knows: for the
    /// simulation.
    Committed {
        slot: SlotNo,
        position: Position,
        kept: bool,
    },
    /// The answer to what was asked here.
    Answer { rid: u64, answer: SlotAnswer },
    /// A room is fed to this node from here on.
    Joined {
        slot: SlotNo,
        rid: u64,
        /// Nothing up to here will come any more, all after will.
        at: Position,
    },
    /// Entries for local sockets in the rooms.
    Deliver {
        slot: SlotNo,
        /// Rising.
        entries: Vec<Arc<Entry>>,
    },
    /// What follows in a room cannot be proved to be all: close the transports of its sockets.
    Cut { slot: SlotNo, room: Room },
    /// A connection's record has another home: close the socket.
    Evicted {
        pid: Pid,
        /// The home that lost it.
        home: Home,
    },
}
