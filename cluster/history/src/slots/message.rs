//! Messages between nodes about one slot. Any of them may be lost, late or repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::log::{LogSnapshot, SnapshotCursor};
use super::{
    AgreedRoster, Entry, EpochChain, EpochId, NodeId, Pid, Position, RecordOwner, RecoveryRecord,
    Room, RosterId, SlotNo,
};

/// Who held the slot at the last epoch that a quorum knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EpochAssignment {
    /// The epoch.
    pub epoch: EpochId,
    /// Its owner and its follower.
    pub replica_set: Vec<NodeId>,
}

/// What a node that was sealed has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SealReport {
    /// The last reign that it knows a quorum to know.
    pub assignment: Option<EpochAssignment>,
    /// Its log's epochs.
    pub chain: EpochChain,
    /// Where its log ends.
    pub end_seq: u64,
    /// Above what its log is complete.
    pub complete_above: u64,
    /// Whether the newest part may be missing.
    pub suspect: bool,
    /// How it counts a quorum.
    pub quorum_basis: QuorumBasis,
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
    pub accepted: Option<(EpochId, AgreedRoster)>,
    /// The nodes that it counts.
    pub voters: BTreeSet<NodeId>,
    /// The latest reign of each slot.
    pub assignments: Vec<(SlotNo, EpochAssignment)>,
    /// The highest counter of an epoch that it has promised in any slot.
    pub highest_epoch: u64,
}

/// A node's response to a draining peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HoldingsReport {
    /// Its roster.
    pub roster: RosterId,
    /// Its configured size of the cluster.
    pub cluster_size: u64,
    /// The slots that it owns or follows and has in full, in ascending order.
    pub slots: Vec<HeldSlot>,
}

/// A slot that a node owns or follows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HeldSlot {
    pub slot: SlotNo,
    pub epoch: EpochId,
    /// The follower, if the node is the owner and has one.
    pub follower: Option<NodeId>,
    /// Whether the node is the owner and the epoch is kept.
    pub quorum_committed: bool,
}

/// Something about one slot, or, with slot 0, about all of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SlotMessage {
    /// Rule *seal*: promise to follow no lower epoch.
    Seal { epoch: EpochId },
    /// The promise is stored.
    Sealed { epoch: EpochId, report: SealReport },
    /// A higher promise was given.
    EpochRejected { epoch: EpochId, promise: EpochId },
    /// Rule *fetch*: send what I lack of your log.
    Fetch {
        epoch: EpochId,
        /// The sender's epochs.
        chain: EpochChain,
        /// Where the sender's log ends.
        end_seq: u64,
        /// Where to go on; from the start if none.
        cursor: Option<SnapshotCursor>,
    },
    /// What was fetched.
    Fetched {
        epoch: EpochId,
        /// Where it was to go on.
        requested: Option<SnapshotCursor>,
        /// A piece of what the asker lacks.
        snapshot: LogSnapshot,
        /// Where the next one begins; none if this is the last.
        next: Option<SnapshotCursor>,
    },
    /// Rule *follow*: be the follower of this epoch. Fetch what you lack from me, as the opener does
    /// from the base.
    Follow {
        epoch: EpochId,
        /// Who may have what the opener has not.
        backfill_sources: Vec<NodeId>,
    },
    /// The follower has stored it all.
    Followed { epoch: EpochId },
    /// Rule *install*: store who holds the slot.
    Install { assignment: EpochAssignment },
    /// The reign is stored.
    Installed { epoch: EpochId },
    /// Entries for the follower.
    Replicate {
        epoch: EpochId,
        /// The number before the first of them.
        prev_seq: u64,
        /// Rising without a gap.
        entries: Vec<Arc<Entry>>,
    },
    /// The follower has stored everything up to a number.
    ReplicateAck { epoch: EpochId, seq: u64 },
    /// The follower does not follow this epoch any more.
    ReplicateRejected { epoch: EpochId, promise: EpochId },
    /// What the follower may act on once it has stored everything up to a number.
    EarlyNotify {
        epoch: EpochId,
        up_to: u64,
        /// Whether the epoch is.
        quorum_committed: bool,
        /// The next of a stream: which, how many came before on it, and the numbers of the entries.
        feed_data: Option<(u64, u64, Vec<u64>)>,
        /// The asker's numbers for what is done, each with that of its entry.
        completed: Vec<(u64, u64)>,
    },
    /// All epochs that the sender owns and takes the receiver for the follower of.
    OwnerHeartbeat {
        /// Slot, epoch.
        slots: Vec<(u8, EpochId)>,
    },
    /// Send older entries: I have this branch, completely above `below`.
    BackfillRequest {
        /// The sender's epochs.
        chain: EpochChain,
        /// Where its log ends.
        end_seq: u64,
        /// What it lacks is at or below this.
        below: u64,
    },
    /// All that the sender has in `(low, below]`.
    BackfillResponse {
        /// On which branch.
        epoch: EpochId,
        /// Complete above this.
        low: u64,
        /// And up to this.
        below: u64,
        /// Entries, rising.
        entries: Vec<Arc<Entry>>,
        /// Up to where rooms are trimmed.
        watermarks: Vec<(Room, u64)>,
    },
    /// Something for the owner to do.
    Request {
        /// The asker's number for it.
        request_id: u64,
        request: SlotRequest,
    },
    /// What came of it.
    Response {
        request_id: u64,
        response: SlotResponse,
    },
    /// Feed me these rooms from now on.
    FeedOpen {
        /// The epoch that is asked: a late request must not be taken for one of the next.
        epoch: EpochId,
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
        index: u64,
        room: Room,
        subscribe: bool,
    },
    /// The listener does not want anything more on this stream.
    FeedClose { stream: u64 },
    /// The next of a stream.
    FeedData {
        stream: u64,
        /// How many came before on it.
        index: u64,
        /// Rooms whose entries after the listener's position cannot be had any more.
        interrupted: Vec<Room>,
        /// Committed entries, rising.
        entries: Vec<Arc<Entry>>,
        /// A room that is fed from here on.
        added: Option<Room>,
        /// Everything of the rooms of this stream up to here has been fed.
        position: Position,
        /// There is more, which must be asked for.
        has_more: bool,
    },
    /// Feed me what comes after the last message that said that there is more.
    FeedMore {
        stream: u64,
        /// How many messages have come on it.
        index: u64,
    },
    /// All streams that the sender feeds to the receiver, and how much was sent on each.
    FeedHeartbeat {
        /// Slot, stream, how many.
        streams: Vec<(u8, u64, u64)>,
    },
    /// A connection's record has another home now.
    EvictRecordOwner {
        pid: Pid,
        /// The home that has lost it.
        record_owner: RecordOwner,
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
        ballot: EpochId,
    },
    /// The promise is stored.
    Promised {
        ballot: EpochId,
        promise: RosterPromise,
    },
    /// Store this proposal for the next roster, and these reigns.
    Accept {
        ballot: EpochId,
        proposal: AgreedRoster,
        assignments: Vec<(SlotNo, EpochAssignment)>,
    },
    /// The proposal and the reigns are stored.
    Accepted { ballot: EpochId },
    /// A higher ballot was promised.
    BallotRejected { ballot: EpochId, promised: EpochId },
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
pub(crate) enum SlotRequest {
    /// Append an event; at most [`super::MAX_NAME`] and [`super::MAX_EVENT`] bytes.
    Emit {
        room: Room,
        /// Its idempotency key.
        id: Bytes,
        payload: Bytes,
    },
    /// A connection's record is this now.
    PutRecord {
        pid: Pid,
        record: RecoveryRecord,
        /// Where this home took the record over, or wrote it first; none for the first.
        taken_at: Option<Position>,
        /// Where this home's last put was; none for the first.
        last_write: Option<Position>,
    },
    /// A client came back at another connection.
    TakeOverRecord {
        pid: Pid,
        /// Where it is now.
        record_owner: RecordOwner,
        /// The offset that it presents, and where the record was written last when that was sent.
        offset: Option<(Bytes, Position)>,
    },
    /// The home has lost its client, which may come back.
    ReleaseRecord { pid: Pid, record_owner: RecordOwner },
    /// The client will not come back.
    DeleteRecord { pid: Pid, record_owner: RecordOwner },
    /// Read rooms.
    ReadMissed {
        /// Each after a position.
        rooms: Vec<(Room, Position)>,
        /// Positions that must be on this branch as well.
        required_positions: Vec<Position>,
        /// All up to this; the commit if none.
        up_to: Option<Position>,
    },
    /// Read one room, for whoever is not a client.
    ReadRoom {
        room: Room,
        /// After this; the oldest that is kept if none.
        after: Option<Position>,
        /// So many entries at most, but one if there is any.
        limit: u32,
    },
}

/// What came of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SlotResponse {
    /// The entry is committed, here.
    Committed {
        position: Position,
        /// How many nodes hold it.
        replica_count: u8,
        /// Whether it is on the branch that goes on, or clients will be told.
        quorum_committed: bool,
    },
    /// The record is the asker's home's now; committed.
    RecordTaken {
        record: RecoveryRecord,
        /// Where that is written.
        position: Position,
        /// Whether it is on the branch that goes on. If not, changes that others kept may lack.
        quorum_committed: bool,
    },
    /// The record has another home, or is unknown.
    RecordLost,
    /// What was read.
    Entries {
        /// Rising.
        entries: Vec<Arc<Entry>>,
        /// Up to where was read. If that is less than was asked for, go on from there.
        up_to: Position,
    },
    /// A position proves nothing: what followed it is not known. Or an event is too large, or its
    /// room's name too long.
    Invalid,
    /// The asked node does not own the slot, or not any more: outcome unknown.
    NotOwner,
    /// Nobody did it in time: outcome unknown, to be retried with its id.
    Unavailable,
}
