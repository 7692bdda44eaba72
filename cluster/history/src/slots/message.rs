//! Protocol messages between nodes. Any message may be lost, delayed or duplicated.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use tidings_cluster::extension::Priority;

use super::log::{EventDiff, EventInventory, LogSnapshot, SnapshotCursor};
use super::ping::Ping;
use super::rows::NumberedRow;
use super::{
    AgreedRoster, Entry, EpochChain, EpochId, NodeId, Position, PrivateSessionId, RecoveryRecord,
    RecoveryRecordOwner, Room, RosterId, SlotNo,
};

/// An epoch and its replica set. The epoch is *quorum-committed* once a quorum has stored this.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaAssignment {
    /// The assigned epoch.
    pub epoch: EpochId,
    /// The owner, then the follower if there is one.
    pub replica_set: Vec<NodeId>,
}

/// The state of a node's log, which it reports when it promises a new epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SealedLogReport {
    /// Latest assignment that the node has stored.
    pub assignment: Option<ReplicaAssignment>,
    /// Epoch chain of the node's log.
    pub epoch_chain: EpochChain,
    /// Highest sequence number of the node's log.
    pub end_seq: u64,
    /// Sequence number above which the node's log is complete.
    pub complete_above_seq: u64,
    /// Whether the log is flagged by rule *absence*.
    pub may_be_rolled_back: bool,
    /// Roster under which the node gave its promise.
    pub quorum_basis: QuorumBasis,
}

/// The roster by which a node counts a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QuorumBasis {
    /// No roster or a provisional one, with the cluster size that the node assumes.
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
pub(crate) struct RosterPaxosPromise {
    /// The node's last accepted proposal, with its ballot.
    pub accepted_proposal: Option<(EpochId, AgreedRoster)>,
    /// Nodes that count towards the node's quorum.
    pub voters: BTreeSet<NodeId>,
    /// The node's latest assignment of each slot.
    pub replica_assignments: Vec<(SlotNo, ReplicaAssignment)>,
    /// Highest epoch counter that the node has promised in any slot.
    pub highest_epoch_counter: u64,
}

/// The slots that a node holds, as reported to a draining peer that is handing its slots over.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HeldSlotsReport {
    /// The responding node's roster.
    pub roster_id: RosterId,
    /// The responding node's configured cluster size.
    pub cluster_size: u64,
    /// Slots that the node owns or follows and has in full, in ascending order.
    pub held_slots: Vec<HeldSlot>,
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
    /// Asks the receiver to promise that it will follow no epoch below this one (rule *seal*).
    SealLogRequest { epoch: EpochId },
    /// Confirms that the sender has stored its promise for this epoch, and describes the sender's
    /// log.
    SealLogAck {
        epoch: EpochId,
        log_report: SealedLogReport,
    },
    /// Rejects an epoch, usually because the sender has promised a higher one.
    EpochRejected {
        epoch: EpochId,
        promised_epoch: EpochId,
    },
    /// Requests a chunk of the part of the receiver's log that the sender lacks (rule *fetch*).
    FetchLogRequest {
        epoch: EpochId,
        /// Epoch chain of the sender's log.
        epoch_chain: EpochChain,
        /// Highest sequence number of the sender's log.
        end_seq: u64,
        /// Point at which to continue, or `None` for the first chunk.
        cursor: Option<SnapshotCursor>,
    },
    /// Returns one chunk of the sender's log, in response to `FetchLogRequest`.
    FetchLogResponse {
        epoch: EpochId,
        /// The cursor of the request that this chunk answers.
        requested_cursor: Option<SnapshotCursor>,
        /// One chunk of what the requester lacks.
        snapshot: Box<LogSnapshot>,
        /// Start of the next chunk, or `None` if this is the last.
        next_cursor: Option<SnapshotCursor>,
    },
    /// Asks the receiver to fetch the sender's log and become this epoch's follower (rule
    /// *follow*).
    FollowRequest {
        epoch: EpochId,
        /// Nodes that may have older entries that the opener lacks.
        backfill_sources: Vec<NodeId>,
    },
    /// Confirms that the follower has stored the opener's log.
    FollowAck { epoch: EpochId },
    /// Asks the receiver to store an epoch's assignment (rule *install*).
    StoreAssignment { assignment: ReplicaAssignment },
    /// Confirms that the assignment is stored.
    StoreAssignmentAck { epoch: EpochId },
    /// New entries from the owner for the follower.
    ReplicateEntries {
        epoch: EpochId,
        /// Sequence number just before the first entry.
        prev_seq: u64,
        /// Contiguous entries in ascending order.
        entries: Vec<NumberedRow>,
    },
    /// Confirms that the follower has stored all entries up to `seq`.
    ReplicateAck { epoch: EpochId, seq: u64 },
    /// Reports that the sender no longer follows this epoch.
    ReplicateRejected {
        epoch: EpochId,
        promised_epoch: EpochId,
    },
    /// Responses and feed data that the follower may apply once it has stored all entries up to
    /// `up_to`.
    EarlyNotify {
        epoch: EpochId,
        up_to_seq: u64,
        /// Whether the epoch is quorum-committed.
        quorum_committed: bool,
        /// The next feed message: stream id, message index, and the entries' sequence numbers.
        feed_data: Option<(u64, u64, Vec<u64>)>,
        /// Ids of the follower's completed requests, each with its entry's sequence number.
        completed_requests: Vec<(u64, u64)>,
    },
    /// Lists the epochs that the sender owns with the receiver as follower.
    OwnerHeartbeat {
        /// Slot and epoch of each slot that the receiver is expected to follow.
        slot_epochs: Vec<(u8, EpochId)>,
    },
    /// Requests older entries of the sender's branch. The sender already has all entries above
    /// `up_to_seq`.
    BackfillRequest {
        /// Epoch chain of the sender's log.
        epoch_chain: EpochChain,
        /// Highest sequence number of the sender's log.
        end_seq: u64,
        /// Highest sequence number that the sender lacks.
        up_to_seq: u64,
    },
    /// A `BackfillRequest` for `(after_seq, up_to_seq]` only, from a former replica that still has
    /// the entries before that range.
    BoundedBackfillRequest {
        epoch_chain: EpochChain,
        end_seq: u64,
        after_seq: u64,
        up_to_seq: u64,
    },
    /// Returns all entries that the sender has in `(after_seq, up_to_seq]`.
    BackfillResponse {
        /// Latest epoch of the requester's branch.
        epoch: EpochId,
        /// Exclusive lower bound of the range.
        after_seq: u64,
        /// Inclusive upper bound of the range.
        up_to_seq: u64,
        /// Entries in ascending order.
        entries: Vec<Arc<Entry>>,
        /// Trim watermarks of the rooms.
        trim_watermarks: Vec<(Room, u64)>,
    },
    /// Requests the events that the sender lacks in a range that is not known to be complete.
    UnprovenEventsRequest {
        epoch_chain: EpochChain,
        inventory: EventInventory,
    },
    /// Response to an `UnprovenEventsRequest`.
    UnprovenEventsResponse {
        /// Latest epoch of the requester's branch.
        epoch: EpochId,
        diff: EventDiff,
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
    /// Says that an emit's id belongs to another event. The emit's `Response` follows, for nodes of
    /// version 0.5, which skip this message.
    EmitIdConflict { request_id: u64 },
    /// Opens a feed of these rooms.
    FeedOpen {
        /// Epoch of the addressed owner, so that a later epoch ignores a delayed request.
        epoch: EpochId,
        /// The subscriber's id for this stream. It supersedes all earlier streams.
        stream_id: u64,
        /// Each room, with `true` if it is new and `false` if it resumes from `after`.
        rooms: BTreeMap<Room, bool>,
        /// Position up to which the subscriber has all entries of the resuming rooms. From the
        /// follower, it also acknowledges the log up to there, even if all rooms are new.
        resume_after: Option<Position>,
    },
    /// Adds a room to a feed or removes one.
    FeedRoomChange {
        stream_id: u64,
        /// Number of earlier changes on this stream.
        change_index: u64,
        room: Room,
        is_subscribe: bool,
    },
    /// Closes a feed.
    FeedClose { stream_id: u64 },
    /// The next message of a feed.
    FeedData {
        stream_id: u64,
        /// Number of earlier messages on this stream.
        message_index: u64,
        /// Rooms whose entries after the subscriber's position are no longer available.
        interrupted_rooms: Vec<Room>,
        /// Committed entries in ascending order.
        entries: Vec<Arc<Entry>>,
        /// A room whose feed starts with this message.
        added_room: Option<Room>,
        /// Position up to which all entries of the stream's rooms have been sent.
        sent_up_to: Position,
        /// Whether a backlog remains that must be requested with `FeedBacklogRequest`.
        has_more: bool,
    },
    /// Requests the next chunk after a `FeedData` with `has_more`.
    FeedBacklogRequest {
        stream_id: u64,
        /// Number of messages received on this stream.
        received_message_count: u64,
    },
    /// Lists the sender's feeds to the receiver, so that it can detect lost messages.
    FeedHeartbeat {
        /// Slot, stream id and number of sent messages of each feed.
        stream_progress: Vec<(u8, u64, u64)>,
    },
    /// Reports that one of the receiver's connections has lost its record to another.
    EvictReplacedConnection {
        private_session_id: PrivateSessionId,
        /// The connection that lost the record.
        evicted_connection: RecoveryRecordOwner,
    },
    /// Asks the slot's owner to confirm that these events, which were accepted without a quorum,
    /// are in its log, or else to append a gap marker for each (rule *gap*).
    ConfirmEvents { events: Vec<(Room, Position)> },
    /// Confirms that each of these events, or the gap marker that reports its loss, is in a
    /// quorum-committed epoch.
    ConfirmEventsAck { events: Vec<(Room, Position)> },
    /// Announces an agreed roster.
    RosterAnnouncement { roster: AgreedRoster },
    /// Paxos phase 1: asks for a promise to accept no lower ballot for the successor of `current`.
    PaxosPrepare {
        current_roster: Option<AgreedRoster>,
        ballot: EpochId,
    },
    /// Confirms that the promise for a ballot is stored.
    PaxosPromise {
        ballot: EpochId,
        promise: RosterPaxosPromise,
    },
    /// Paxos phase 2: asks the receiver to store this proposal for the next roster, and these
    /// assignments.
    PaxosAccept {
        ballot: EpochId,
        proposal: AgreedRoster,
        replica_assignments: Vec<(SlotNo, ReplicaAssignment)>,
    },
    /// Confirms that the proposal and the assignments are stored.
    PaxosAccepted { ballot: EpochId },
    /// Rejects a ballot because the sender has promised a higher one.
    BallotRejected {
        ballot: EpochId,
        promised_ballot: EpochId,
    },
    /// Sent by a draining node to ask which slots the receiver holds.
    HeldSlotsQuery {
        /// Whether the sender also asks to be removed from the roster.
        requests_roster_removal: bool,
    },
    /// Tells a draining node which slots the sender holds, in response to `HeldSlotsQuery`.
    HeldSlotsResponse { report: HeldSlotsReport },
    /// Asks for a `Pong`, to learn that all earlier messages have arrived or are lost.
    Ping { ping: Ping },
    /// The response to a `Ping`.
    Pong {
        ping: Ping,
        /// Number of normal messages that the sender has received from this peer.
        received_count: u64,
        /// Number of messages that the sender has sent on the stream of this pong.
        sent_count: u64,
    },
    /// A `Request` with an emit, which the owner refuses unless it has accepted the sender's previous
    /// one (rule *order*).
    OrderedRequest {
        request_id: u64,
        previous_request_id: u64,
        request: SlotRequest,
    },
    /// A `Request` with a read, whose entries are returned only if they fit in `max_bytes`.
    LimitedRead {
        request_id: u64,
        max_bytes: u32,
        request: SlotRequest,
    },
}

impl SlotMessage {
    /// Returns the stream that carries this message.
    pub(crate) fn priority(&self) -> Priority {
        match self {
            Self::BackfillResponse { .. } | Self::UnprovenEventsResponse { .. } => Priority::Bulk,
            Self::Pong { ping, .. } => ping.pong_priority(),
            _ => Priority::Normal,
        }
    }

    /// Returns whether this message belongs to a failover, and grows with the log's age or its rooms.
    pub(crate) fn is_failover_state(&self) -> bool {
        matches!(
            self,
            Self::SealLogAck { .. }
                | Self::FetchLogRequest { .. }
                | Self::FetchLogResponse { .. }
                | Self::BackfillRequest { .. }
                | Self::BoundedBackfillRequest { .. }
                | Self::UnprovenEventsRequest { .. }
                | Self::ConfirmEvents { .. }
                | Self::ConfirmEventsAck { .. }
        )
    }
}

/// An operation that only a slot's owner can perform. All are safe to retry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SlotRequest {
    /// Append an event, within the limits [`super::MAX_NAME_BYTES`] and [`super::MAX_EVENT_BYTES`].
    Emit {
        room: Room,
        /// The emit's idempotency key.
        emit_id: Bytes,
        payload: Bytes,
    },
    /// Write a connection's recovery record.
    PutRecoveryRecord {
        private_session_id: PrivateSessionId,
        record: Box<RecoveryRecord>,
        /// Position at which this connection took over or created the record. `None` for the first
        /// write.
        takeover_position: Option<Position>,
        /// Position of this connection's previous write. `None` for the first write.
        last_write_position: Option<Position>,
    },
    /// Transfer a record to the new connection of a client that has reconnected.
    TakeOverRecoveryRecord {
        private_session_id: PrivateSessionId,
        /// The new connection.
        new_owner: RecoveryRecordOwner,
        /// The offset that the client presented, with the position of the record's last write when
        /// that offset was sent.
        reconnect_offset: Option<(Bytes, Position)>,
    },
    /// Mark a record as disconnected, which starts its recovery window.
    MarkClientDisconnected {
        private_session_id: PrivateSessionId,
        record_owner: RecoveryRecordOwner,
    },
    /// Delete the record of a client that will not reconnect.
    DeleteRecoveryRecord {
        private_session_id: PrivateSessionId,
        record_owner: RecoveryRecordOwner,
    },
    /// Read the entries that a recovering client has missed.
    ReadMissedEntries {
        /// Rooms to read, each with the position after which to start.
        room_start_positions: Vec<(Room, Position)>,
        /// Further positions that must be on the owner's branch.
        required_positions: Vec<Position>,
        /// End of the read, or `None` for the commit position.
        up_to: Option<Position>,
    },
    /// Read one room's history for the HTTP API.
    ReadRoomHistory {
        room: Room,
        /// Position after which to start, or `None` for the oldest retained entry.
        after_position: Option<Position>,
        /// Maximum number of entries. At least one is returned if any exists.
        limit: u32,
    },
    /// Decide which events a deletion covers: all of a room's, or those up to a position.
    PlanDeletion { room: Room, up_to: Option<Position> },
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
    RecoveryRecordTakenOver {
        record: Box<RecoveryRecord>,
        /// Log position of the takeover.
        position: Position,
        /// Whether the epoch is quorum-committed. If not, the record may lack changes that were
        /// committed on another branch.
        quorum_committed: bool,
    },
    /// The record is unknown or belongs to another connection.
    RecoveryRecordLost,
    /// The result of a read.
    Entries {
        /// Entries in ascending order.
        entries: Vec<Arc<Entry>>,
        /// Position up to which the log was read. If it is before the requested end, continue from
        /// there.
        read_up_to: Position,
    },
    /// The history after a position is unavailable, or an event or room name exceeds its size
    /// limit.
    InvalidRequest,
    /// The node does not own the slot, or no longer does. The outcome is unknown.
    NotOwner,
    /// No owner responded in time. The outcome is unknown; retry with the same id.
    Unavailable,
    /// The result of `PlanDeletion`. Nothing is deleted yet.
    DeletionPlanned { deletion: super::Deletion },
    /// The entries of a `LimitedRead` need a limit of `bytes`.
    ReadTooLarge { bytes: u32 },
    /// The emit's id belongs to another event, which is committed. It is sent as
    /// [`SlotMessage::EmitIdConflict`].
    IdConflict,
}

impl SlotResponse {
    /// Returns the size of the entries, if this is the result of a read.
    pub(crate) fn read_bytes(&self) -> Option<usize> {
        match self {
            Self::Entries { entries, .. } => Some(entries.iter().map(|it| it.encoded_len()).sum()),
            _ => None,
        }
    }
}
