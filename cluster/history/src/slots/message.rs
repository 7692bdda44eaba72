//! Messages between nodes about one slot. Any of them may be lost, late or repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::log::{Basis, Rest};
use super::{
    AgreedRoster, Chain, Eid, Entry, Home, NodeId, Pid, Position, Record, Room, RosterId, SlotNo,
};

/// Who held the slot at the last epoch that a quorum knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reign {
    /// The epoch.
    pub eid: Eid,
    /// Its owner and its follower.
    pub copies: Vec<NodeId>,
}

/// What a node that was sealed has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sealed {
    /// The last reign that it knows a quorum to know.
    pub record: Option<Reign>,
    /// Its log's epochs.
    pub chain: Chain,
    /// Where its log ends.
    pub end: u64,
    /// Above what its log is complete.
    pub from: u64,
    /// Whether the newest part may be missing.
    pub suspect: bool,
    /// How it counts a quorum.
    pub basis: QuorumBasis,
}

/// The roster by which a node counts a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QuorumBasis {
    /// A provisional roster, by which the cluster has this many nodes.
    Provisional(u64),
    /// An agreed roster.
    Agreed(RosterId),
}

impl QuorumBasis {
    pub(crate) fn roster_id(self) -> RosterId {
        match self {
            Self::Provisional(_) => RosterId::default(),
            Self::Agreed(id) => id,
        }
    }
}

impl Default for QuorumBasis {
    fn default() -> Self {
        Self::Provisional(0)
    }
}

/// The state of a node that has promised a ballot for the next roster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RosterPromise {
    /// The proposal that it accepted last, with its ballot.
    pub accepted: Option<(Eid, AgreedRoster)>,
    /// The nodes that it counts.
    pub counted: BTreeSet<NodeId>,
    /// The latest reign of each slot.
    pub reigns: Vec<(SlotNo, Reign)>,
    /// The highest counter of an epoch that it has promised in any slot.
    pub highest_epoch: u64,
}

/// A node's response to a draining peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HoldingsReport {
    /// Its roster.
    pub roster: RosterId,
    /// Its configured size of the cluster.
    pub size: u64,
    /// The slots that it owns or follows and has in full, in ascending order.
    pub slots: Vec<HeldSlot>,
}

/// A slot that a node owns or follows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HeldSlot {
    pub slot: SlotNo,
    pub eid: Eid,
    /// The follower, if the node is the owner and has one.
    pub follower: Option<NodeId>,
    /// Whether the node is the owner and the epoch is kept.
    pub kept: bool,
}

/// Something about one slot, or, with slot 0, about all of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Message {
    /// Rule *seal*: promise to follow no lower epoch.
    Seal { eid: Eid },
    /// The promise is stored.
    Sealed { eid: Eid, sealed: Sealed },
    /// A higher promise was given.
    Refused { eid: Eid, promise: Eid },
    /// Rule *fetch*: send what I lack of your log.
    Fetch {
        eid: Eid,
        /// The sender's epochs.
        chain: Chain,
        /// Where the sender's log ends.
        end: u64,
        /// Where to go on; from the start if none.
        rest: Option<Rest>,
    },
    /// What was fetched.
    Fetched {
        eid: Eid,
        /// Where it was to go on.
        asked: Option<Rest>,
        /// A piece of what the asker lacks.
        basis: Basis,
        /// Where the next one begins; none if this is the last.
        rest: Option<Rest>,
    },
    /// Rule *follow*: be the follower of this epoch. Fetch what you lack from me, as the opener does
    /// from the base.
    Follow {
        eid: Eid,
        /// Who may have what the opener has not.
        sources: Vec<NodeId>,
    },
    /// The follower has stored it all.
    Followed { eid: Eid },
    /// Rule *install*: store who holds the slot.
    Install { reign: Reign },
    /// The reign is stored.
    Installed { eid: Eid },
    /// Entries for the follower.
    Copy {
        eid: Eid,
        /// The number before the first of them.
        prev: u64,
        /// Rising without a gap.
        entries: Vec<Arc<Entry>>,
    },
    /// The follower has stored everything up to a number.
    Copied { eid: Eid, seq: u64 },
    /// The follower does not follow this epoch any more.
    CopyRefused { eid: Eid, promise: Eid },
    /// What the follower may act on once it has stored everything up to a number.
    Ahead {
        eid: Eid,
        upto: u64,
        /// Whether the epoch is.
        kept: bool,
        /// The next of a stream: which, how many came before on it, and the numbers of the entries.
        fed: Option<(u64, u64, Vec<u64>)>,
        /// The asker's numbers for what is done, each with that of its entry.
        told: Vec<(u64, u64)>,
    },
    /// All epochs that the sender owns and takes the receiver for the follower of.
    Holding {
        /// Slot, epoch.
        slots: Vec<(u8, Eid)>,
    },
    /// Send older entries: I have this branch, completely above `below`.
    Fill {
        /// The sender's epochs.
        chain: Chain,
        /// Where its log ends.
        end: u64,
        /// What it lacks is at or below this.
        below: u64,
    },
    /// All that the sender has in `(low, below]`.
    Filled {
        /// On which branch.
        eid: Eid,
        /// Complete above this.
        low: u64,
        /// And up to this.
        below: u64,
        /// Entries, rising.
        entries: Vec<Arc<Entry>>,
        /// Up to where rooms are trimmed.
        marks: Vec<(Room, u64)>,
    },
    /// Something for the owner to do.
    Ask {
        /// The asker's number for it.
        rid: u64,
        request: Request,
    },
    /// What came of it.
    Told { rid: u64, answer: SlotAnswer },
    /// Feed me these rooms from now on.
    Feed {
        /// The epoch that is asked: a late request must not be taken for one of the next.
        eid: Eid,
        /// The listener's number for this stream; what came on others is void.
        stream: u64,
        /// Rooms that have been fed up to `after`, and new ones.
        rooms: BTreeMap<Room, bool>,
        /// Up to where the listener has everything of the rooms that are not new.
        after: Option<Position>,
    },
    /// The listener wants one more room, or one less.
    FeedChange {
        stream: u64,
        /// How many changes there were before on it.
        nth: u64,
        room: Room,
        wanted: bool,
    },
    /// The listener does not want anything more on this stream.
    FeedEnd { stream: u64 },
    /// The next of a stream.
    Fed {
        stream: u64,
        /// How many came before on it.
        nth: u64,
        /// Rooms whose entries after the listener's position cannot be had any more.
        cut: Vec<Room>,
        /// Committed entries, rising.
        entries: Vec<Arc<Entry>>,
        /// A room that is fed from here on.
        added: Option<Room>,
        /// Everything of the rooms of this stream up to here has been fed.
        position: Position,
        /// There is more, which must be asked for.
        more: bool,
    },
    /// Feed me what comes after the last message that said that there is more.
    FeedMore {
        stream: u64,
        /// How many messages have come on it.
        nth: u64,
    },
    /// All streams that the sender feeds to the receiver, and how much was sent on each.
    Feeding {
        /// Slot, stream, how many.
        streams: Vec<(u8, u64, u64)>,
    },
    /// A connection's record has another home now.
    Evict {
        pid: Pid,
        /// The home that has lost it.
        home: Home,
    },
    /// Rule *gap*: confirm these events of epochs that were not kept, or report their loss.
    Confirm { events: Vec<(Room, Position)> },
    /// Each of these events, or its gap, is committed in a kept epoch.
    Confirmed { events: Vec<(Room, Position)> },
    /// This roster was agreed.
    Roster { roster: AgreedRoster },
    /// Promise to accept no lower ballot for the successor of `current`.
    Prepare {
        current: Option<AgreedRoster>,
        ballot: Eid,
    },
    /// The promise is stored.
    Promised { ballot: Eid, promise: RosterPromise },
    /// Store this proposal for the next roster, and these reigns.
    Accept {
        ballot: Eid,
        proposal: AgreedRoster,
        reigns: Vec<(SlotNo, Reign)>,
    },
    /// The proposal and the reigns are stored.
    Accepted { ballot: Eid },
    /// A higher ballot was promised.
    Rejected { ballot: Eid, promised: Eid },
    /// The sender drains, and asks which slots the receiver holds.
    HoldingsQuery {
        /// Whether the sender also asks to be removed from the roster.
        is_leaving: bool,
    },
    /// The response to that.
    Holdings { report: HoldingsReport },
}

/// Something that only a slot's owner can do. Safe to repeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    /// Append an event; at most [`super::MAX_NAME`] and [`super::MAX_EVENT`] bytes.
    Emit {
        room: Room,
        /// Its idempotency key.
        id: Bytes,
        payload: Bytes,
    },
    /// A connection's record is this now.
    Put {
        pid: Pid,
        record: Record,
        /// Where this home took the record over, or wrote it first; none for the first.
        taken: Option<Position>,
        /// Where this home's last put was; none for the first.
        last: Option<Position>,
    },
    /// A client came back at another connection.
    Take {
        pid: Pid,
        /// Where it is now.
        home: Home,
        /// The offset that it presents, and where the record was written last when that was sent.
        offset: Option<(Bytes, Position)>,
    },
    /// The home has lost its client, which may come back.
    Leave { pid: Pid, home: Home },
    /// The client will not come back.
    Delete { pid: Pid, home: Home },
    /// Read rooms.
    Read {
        /// Each after a position.
        rooms: Vec<(Room, Position)>,
        /// Positions that must be on this branch as well.
        known: Vec<Position>,
        /// All up to this; the commit if none.
        upto: Option<Position>,
    },
    /// Read one room, for whoever is not a client.
    History {
        room: Room,
        /// After this; the oldest that is kept if none.
        after: Option<Position>,
        /// So many entries at most, but one if there is any.
        limit: u32,
    },
}

/// What came of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SlotAnswer {
    /// The entry is committed, here.
    Done {
        position: Position,
        /// How many nodes hold it.
        copies: u8,
        /// Whether it is on the branch that goes on, or clients will be told.
        kept: bool,
    },
    /// The record is the asker's home's now; committed.
    Taken {
        record: Record,
        /// Where that is written.
        position: Position,
        /// Whether it is on the branch that goes on. If not, changes that others kept may lack.
        kept: bool,
    },
    /// The record has another home, or is unknown.
    Lost,
    /// What was read.
    Entries {
        /// Rising.
        entries: Vec<Arc<Entry>>,
        /// Up to where was read. If that is less than was asked for, go on from there.
        upto: Position,
    },
    /// A position proves nothing: what followed it is not known. Or an event is too large, or its
    /// room's name too long.
    Invalid,
    /// The asked node does not own the slot, or not any more: outcome unknown.
    NotOwner,
    /// Nobody did it in time: outcome unknown, to be retried with its id.
    Unavailable,
}
