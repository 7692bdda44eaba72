//! Protocol messages between nodes. Any message may be lost, delayed or duplicated.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::log::{LogSnapshot, SnapshotCursor};
use super::{
    AgreedRoster, Entry, EpochChain, EpochId, NodeId, Pid, Position, RecordOwner, RecoveryRecord,
    Room, RosterId, SlotNo,
};

/// An epoch and its replica set. The epoch is *quorum-committed* once a quorum has stored this.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EpochAssignment {
    /// The assigned epoch.
    pub epoch: EpochId,
    /// The owner, then the follower if there is one.
    pub replica_set: Vec<NodeId>,
}

/// The state that a node reports along with its promise.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SealReport {
    /// Latest assignment that the node has stored.
    pub assignment: Option<EpochAssignment>,
    /// Epoch chain of the node's log.
    pub chain: EpochChain,
    /// Highest sequence number of the node's log.
    pub end_seq: u64,
    /// Sequence number above which the node's log is complete.
    pub complete_above: u64,
    /// Whether the log's newest entries may be missing.
    pub suspect: bool,
    /// Roster under which the node gave its promise.
    pub quorum_basis: QuorumBasis,
}

/// The roster by which a node counts a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QuorumBasis {
    /// A provisional roster, with the cluster size that the node assumes.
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
    /// The node's last accepted proposal, with its ballot.
    pub accepted: Option<(EpochId, AgreedRoster)>,
    /// Nodes that count towards the node's quorum.
    pub voters: BTreeSet<NodeId>,
    /// The node's latest assignment of each slot.
    pub assignments: Vec<(SlotNo, EpochAssignment)>,
    /// Highest epoch counter that the node has promised in any slot.
    pub highest_epoch: u64,
}

/// A node's response to a draining peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HoldingsReport {
    /// The responding node's roster.
    pub roster: RosterId,
    /// The responding node's configured cluster size.
    pub cluster_size: u64,
    /// Slots that the node owns or follows and has in full, in ascending order.
    pub slots: Vec<HeldSlot>,
}

/// A slot that a node owns or follows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HeldSlot {
    pub slot: SlotNo,
    pub epoch: EpochId,
    /// The follower, if the node is the owner and has one.
    pub follower: Option<NodeId>,
    /// Whether the node is the owner and the epoch is quorum-committed.
    pub quorum_committed: bool,
}

/// A protocol message about one slot. Messages that concern the whole node are sent with slot 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SlotMessage {
    /// Rule *seal*: asks the receiver to promise that it will follow no lower epoch.
    Seal { epoch: EpochId },
    /// Confirms that the promise is stored.
    Sealed { epoch: EpochId, report: SealReport },
    /// Rejects an epoch, usually because the sender has promised a higher one.
    EpochRejected { epoch: EpochId, promise: EpochId },
    /// Rule *fetch*: requests the part of the receiver's log that the sender lacks.
    Fetch {
        epoch: EpochId,
        /// Epoch chain of the sender's log.
        chain: EpochChain,
        /// Highest sequence number of the sender's log.
        end_seq: u64,
        /// Point at which to continue, or `None` for the first chunk.
        cursor: Option<SnapshotCursor>,
    },
    /// Response to `Fetch`.
    Fetched {
        epoch: EpochId,
        /// The cursor from the request.
        requested: Option<SnapshotCursor>,
        /// One chunk of what the requester lacks.
        snapshot: LogSnapshot,
        /// Start of the next chunk, or `None` if this is the last.
        next: Option<SnapshotCursor>,
    },
    /// Rule *follow*: asks the receiver to fetch the sender's log and become this epoch's follower.
    Follow {
        epoch: EpochId,
        /// Nodes that may have older entries that the opener lacks.
        backfill_sources: Vec<NodeId>,
    },
    /// Confirms that the follower has stored the opener's log.
    Followed { epoch: EpochId },
    /// Rule *install*: asks the receiver to store an epoch's assignment.
    Install { assignment: EpochAssignment },
    /// Confirms that the assignment is stored.
    Installed { epoch: EpochId },
    /// New entries from the owner for the follower.
    Replicate {
        epoch: EpochId,
        /// Sequence number just before the first entry.
        prev_seq: u64,
        /// Contiguous entries in ascending order.
        entries: Vec<Arc<Entry>>,
    },
    /// Confirms that the follower has stored all entries up to `seq`.
    ReplicateAck { epoch: EpochId, seq: u64 },
    /// Reports that the sender no longer follows this epoch.
    ReplicateRejected { epoch: EpochId, promise: EpochId },
    /// Responses and feed data that the follower may apply once it has stored all entries up to
    /// `up_to`.
    EarlyNotify {
        epoch: EpochId,
        up_to: u64,
        /// Whether the epoch is quorum-committed.
        quorum_committed: bool,
        /// The next feed message: stream id, message index, and the entries' sequence numbers.
        feed_data: Option<(u64, u64, Vec<u64>)>,
        /// Ids of the follower's completed requests, each with its entry's sequence number.
        completed: Vec<(u64, u64)>,
    },
    /// Lists the epochs that the sender owns with the receiver as follower.
    OwnerHeartbeat {
        /// Slot and epoch of each.
        slots: Vec<(u8, EpochId)>,
    },
    /// Requests older entries of the sender's branch, which it has in full above `below`.
    BackfillRequest {
        /// Epoch chain of the sender's log.
        chain: EpochChain,
        /// Highest sequence number of the sender's log.
        end_seq: u64,
        /// Highest sequence number that the sender lacks.
        below: u64,
    },
    /// All entries that the sender has in `(low, below]`.
    BackfillResponse {
        /// Latest epoch of the requester's branch.
        epoch: EpochId,
        /// Exclusive lower bound of the range.
        low: u64,
        /// Inclusive upper bound of the range.
        below: u64,
        /// Entries in ascending order.
        entries: Vec<Arc<Entry>>,
        /// Trim watermarks of the rooms.
        watermarks: Vec<(Room, u64)>,
    },
    /// A request for the slot's owner.
    Request {
        /// The requester's id for the request.
        request_id: u64,
        request: SlotRequest,
    },
    /// The owner's response to a `Request`.
    Response {
        request_id: u64,
        response: SlotResponse,
    },
    /// Opens a feed of these rooms.
    FeedOpen {
        /// Epoch of the addressed owner, so that a later epoch ignores a delayed request.
        epoch: EpochId,
        /// The subscriber's id for this stream. It supersedes all earlier streams.
        stream: u64,
        /// Each room, with `true` if it is new and `false` if it resumes from `after`.
        rooms: BTreeMap<Room, bool>,
        /// Position up to which the subscriber has all entries of the resuming rooms.
        after: Option<Position>,
    },
    /// Adds a room to a feed or removes one.
    FeedChange {
        stream: u64,
        /// Number of earlier changes on this stream.
        index: u64,
        room: Room,
        subscribe: bool,
    },
    /// Closes a feed.
    FeedClose { stream: u64 },
    /// The next message of a feed.
    FeedData {
        stream: u64,
        /// Number of earlier messages on this stream.
        index: u64,
        /// Rooms whose entries after the subscriber's position are no longer available.
        interrupted: Vec<Room>,
        /// Committed entries in ascending order.
        entries: Vec<Arc<Entry>>,
        /// A room whose feed starts with this message.
        added: Option<Room>,
        /// Position up to which all entries of the stream's rooms have been sent.
        position: Position,
        /// Whether a backlog remains that must be requested with `FeedMore`.
        has_more: bool,
    },
    /// Requests the next chunk after a `FeedData` with `has_more`.
    FeedMore {
        stream: u64,
        /// Number of messages received on this stream.
        index: u64,
    },
    /// Lists the sender's feeds to the receiver, so that it can detect lost messages.
    FeedHeartbeat {
        /// Slot, stream id and number of sent messages of each feed.
        streams: Vec<(u8, u64, u64)>,
    },
    /// Reports that one of the receiver's connections has lost its record to another.
    EvictRecordOwner {
        pid: Pid,
        /// The connection that lost the record.
        record_owner: RecordOwner,
    },
    /// Rule *gap*: asks the owner to confirm these events of epochs without a quorum, or to report
    /// their loss.
    Confirm { events: Vec<(Room, Position)> },
    /// Confirms that each of these events, or its gap, is in a quorum-committed epoch.
    Confirmed { events: Vec<(Room, Position)> },
    /// Announces an agreed roster.
    Roster { roster: AgreedRoster },
    /// Paxos phase 1: asks for a promise to accept no lower ballot for the successor of `current`.
    Prepare {
        current: Option<AgreedRoster>,
        ballot: EpochId,
    },
    /// Confirms that the promise for a ballot is stored.
    Promised {
        ballot: EpochId,
        promise: RosterPromise,
    },
    /// Paxos phase 2: asks the receiver to store this proposal for the next roster, and these
    /// assignments.
    Accept {
        ballot: EpochId,
        proposal: AgreedRoster,
        assignments: Vec<(SlotNo, EpochAssignment)>,
    },
    /// Confirms that the proposal and the assignments are stored.
    Accepted { ballot: EpochId },
    /// Rejects a ballot because the sender has promised a higher one.
    BallotRejected { ballot: EpochId, promised: EpochId },
    /// Sent by a draining node to ask which slots the receiver holds.
    HoldingsQuery {
        /// Whether the sender also asks to be removed from the roster.
        is_leaving: bool,
    },
    /// Response to `HoldingsQuery`.
    Holdings { report: HoldingsReport },
}

/// An operation that only a slot's owner can perform. All are safe to retry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SlotRequest {
    /// Append an event, within the limits [`super::MAX_NAME_BYTES`] and [`super::MAX_EVENT_BYTES`].
    Emit {
        room: Room,
        /// The emit's idempotency key.
        id: Bytes,
        payload: Bytes,
    },
    /// Write a connection's recovery record.
    PutRecord {
        pid: Pid,
        record: RecoveryRecord,
        /// Position at which this connection took over or created the record. `None` for the first
        /// write.
        taken_at: Option<Position>,
        /// Position of this connection's previous write. `None` for the first write.
        last_write: Option<Position>,
    },
    /// Transfer a record to the new connection of a client that has reconnected.
    TakeOverRecord {
        pid: Pid,
        /// The new connection.
        record_owner: RecordOwner,
        /// The offset that the client presented, with the position of the record's last write when
        /// that offset was sent.
        offset: Option<(Bytes, Position)>,
    },
    /// Mark a record as disconnected, which starts its recovery window.
    ReleaseRecord { pid: Pid, record_owner: RecordOwner },
    /// Delete the record of a client that will not reconnect.
    DeleteRecord { pid: Pid, record_owner: RecordOwner },
    /// Read the entries that a recovering client has missed.
    ReadMissed {
        /// Rooms to read, each with the position after which to start.
        rooms: Vec<(Room, Position)>,
        /// Further positions that must be on the owner's branch.
        required_positions: Vec<Position>,
        /// End of the read, or `None` for the commit position.
        up_to: Option<Position>,
    },
    /// Read one room's history for the HTTP API.
    ReadRoom {
        room: Room,
        /// Position after which to start, or `None` for the oldest retained entry.
        after: Option<Position>,
        /// Maximum number of entries. At least one is returned if any exists.
        limit: u32,
    },
}

/// The result of a `SlotRequest`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SlotResponse {
    /// The request's entry is committed at `position`.
    Committed {
        position: Position,
        /// Number of nodes that store the entry.
        replica_count: u8,
        /// Whether the epoch is quorum-committed, so that the entry is on the surviving branch. If
        /// not, and the entry is lost, clients are notified.
        quorum_committed: bool,
    },
    /// The takeover is committed, and the requesting connection now owns the record.
    RecordTaken {
        record: RecoveryRecord,
        /// Log position of the takeover.
        position: Position,
        /// Whether the epoch is quorum-committed. If not, the record may lack changes that were
        /// committed on another branch.
        quorum_committed: bool,
    },
    /// The record is unknown or belongs to another connection.
    RecordLost,
    /// The result of a read.
    Entries {
        /// Entries in ascending order.
        entries: Vec<Arc<Entry>>,
        /// Position up to which the log was read. If it is before the requested end, continue from
        /// there.
        up_to: Position,
    },
    /// The history after a position is unavailable, or an event or room name exceeds its size
    /// limit.
    Invalid,
    /// The node does not own the slot, or no longer does. The outcome is unknown.
    NotOwner,
    /// No owner responded in time. The outcome is unknown; retry with the same id.
    Unavailable,
}
