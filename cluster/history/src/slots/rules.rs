//! Protocol rules that mutation tests disable one at a time, to show that the simulation detects
//! their absence. `docs/recovery.md` explains each rule.

/// A protocol rule that tests can disable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// A promise is fsynced before it is confirmed.
    FsyncPromiseBeforeReply,
    /// An epoch below the promise is rejected.
    RejectLowerEpoch,
    /// A node that promises a new epoch gives up its role in the old one.
    NewPromiseClosesOldEpoch,
    /// The base log's chain contains the epoch of the latest assignment.
    BaseLogHasAssignedEpoch,
    /// A history that was reset is continued, not reset again.
    ContinueResetHistory,
    /// A former replica's log is not emptied while the assigned replicas may still copy from it.
    KeepStaleLog,
    /// A reset history is quorum-committed only if it began after the lost epoch had ended.
    ResetMustFollowLostEpoch,
    /// Once one replica has lost its log, the other is awaited only for a limited time.
    GiveUpOnOverdueReplica,
    /// The base is chosen by latest epoch first, and only then by length.
    PreferLogWithLatestEpoch,
    /// A node serves the base only while its promise is for the fetching epoch.
    ServeLogOnlyToPromisedEpoch,
    /// A node becomes the follower only while its promise is for that epoch.
    FollowOnlyPromisedEpoch,
    /// An assignment is installed only if a quorum has promised its epoch.
    AssignmentNeedsQuorumPromise,
    /// An epoch's assignment is installed only if a replica of the previous assignment has promised
    /// the epoch.
    AssignmentNeedsReplicaPromise,
    /// A replica of the previous assignment counts only if its chain has that epoch.
    ReplicaMustHaveAssignedEpoch,
    /// A node stores an assignment only while its promise is for that epoch.
    AssignOnlyInPromisedEpoch,
    /// An epoch is quorum-committed only after a quorum has stored its assignment.
    CommitNeedsAssignmentQuorum,
    /// An assignment is fsynced before it is confirmed.
    FsyncAssignmentBeforeReply,
    /// A follower accepts entries only of the epoch that it follows.
    ReplicateOnlyFollowedEpoch,
    /// A follower accepts only contiguous entries.
    ReplicateContiguously,
    /// A promise from an earlier boot is used only to reject epochs.
    RestartInvalidatesPromise,
    /// An entry is committed only once the follower has it.
    CommitAwaitsFollower,
    /// An owner sends early notifications only for entries that it has stored.
    StoreBeforeEarlyNotify,
    /// A follower applies an early notification only after storing its entries.
    StoreBeforeApplyingNotify,
    /// A node's new feed starts after the entries that it has delivered by early notification.
    FeedStartsAfterEarlyNotify,
    /// An owner stores its pending appends before it gives up the slot.
    StoreAppendsBeforeClose,
    /// A follower flushes entries before it acknowledges them.
    FlushBeforeAck,
    /// Entries that diverge from the base log are truncated.
    TruncateDivergentEntries,
    /// Logs are discarded after a power failure or damage to the journal.
    DistrustLogsAfterPowerLoss,
    /// A log that only absent nodes vouch for ends with a loss marker.
    DistrustLogsAfterAbsence,
    /// A log that has got such a marker does not vouch for another.
    MarkedLogIsNoWitness,
    /// An owner also deduplicates emit ids from earlier epochs.
    DedupEmitsAcrossEpochs,
    /// Recovery records are transferred with the base log.
    TransferRecoveryRecords,
    /// A read position must be on the owner's branch.
    ReadPositionMustBeInOwnerLog,
    /// A read position must not be below the room's trim watermark.
    RejectTrimmedReadPosition,
    /// A node applies the deletions that it knows to a log that it adopts.
    DeleteFromCopiedLog,
    /// A backfill also copies the events below the complete part of the log.
    CopyUnprovenEvents,
    /// A read position must be within the complete part of the log.
    RejectReadBeforeCompleteLog,
    /// Feeds carry only committed entries.
    FeedOnlyCommittedEntries,
    /// A reopened feed resumes from its position, or its rooms are interrupted.
    ResumeFeedFromLastPosition,
    /// A feed stream belongs to one epoch.
    FeedBoundToEpoch,
    /// A room becomes ready only on the confirmation of its latest join, not of an earlier one.
    RoomAwaitsLatestJoinAck,
    /// A subscriber detects a missing feed message.
    DetectMissingFeedMessage,
    /// A connection cannot write a record that another has taken over.
    RejectFormerRecordOwner,
    /// A takeover fails if the record lacks the write that the client's offset names.
    TakeoverRejectsOutdatedRecord,
    /// A connection whose record change was lost with a branch is closed, not silently overwritten.
    DisconnectOnLostRecordWrite,
    /// A late duplicate of a record's first write does not undo its deletion or eviction.
    RememberRemovedRecords,
    /// Connections rewrite their records in each new epoch.
    #[cfg(test)]
    RewriteRecordsInNewEpoch,
    /// A room is read from the later of its join position and the cursor.
    ReadFromLaterOfJoinAndCursor,
    /// Both the join position and the cursor must be on the owner's branch.
    JoinAndCursorMustBeInOwnerLog,
    /// A recovered socket's cursor continues from the presented offset.
    ResumeFromClientOffset,
    /// An offset from an earlier pid is ignored.
    IgnoreStaleOffset,
    /// A socket that leaves a room receives the room's events until its record without that room is
    /// committed.
    #[cfg(test)]
    LeaveRoomAfterRecordCommit,
    /// A socket that is removed from a room receives no events until its record without that room is
    /// committed.
    #[cfg(test)]
    HoldEventsAfterRemoval,
    /// A recovery reads only up to the feed's position.
    ReadOnlyUpToFeedPosition,
    /// A client that is ahead of the feed must retry.
    RetryClientAheadOfFeed,
    /// A client's offset is invalidated if its record is lost after a write without a quorum.
    #[cfg(test)]
    InvalidateOffsetOfLostRecord,
    /// Events that are accepted without a quorum are tracked until they are confirmed.
    TrackUnconfirmedEvents,
    /// An event of an earlier epoch is tracked as unconfirmed once its retry is accepted without a
    /// quorum.
    TrackRetriedEvents,
    /// A slot's first log waits for the promises of a majority of the voters.
    FirstLogAwaitsMajority,
    /// A store that has been used founds a cluster of its own.
    #[cfg(test)]
    UsedStoreIsCluster,
    /// A blank node has no voters, and is not ready.
    #[cfg(test)]
    BlankNodeWaits,
    /// A blank node takes a new node id at each start.
    #[cfg(test)]
    BlankNodeTakesNewId,
    /// Blank nodes found a cluster only if every seed has answered.
    #[cfg(test)]
    FoundingAwaitsSeeds,
    /// Blank nodes found a cluster only if its configured number of nodes is present.
    #[cfg(test)]
    FoundingAwaitsSize,
    /// Members of different clusters do not link.
    #[cfg(test)]
    ClustersStayApart,
    /// The clone of a cluster of one founds another cluster.
    #[cfg(test)]
    CloneDrawsNewId,
    /// A store that comes from a backup counts as having lost its history.
    #[cfg(test)]
    RestoreLosesHistory,
    /// Only the owner of a quorum-committed epoch confirms events.
    ConfirmEventsOnlyWithQuorum,
    /// A gap disconnects the room's clients.
    GapInterruptsFeed,
    /// No client recovers across a gap.
    GapFailsRecovery,
    /// An owner that sees no quorum stops reporting its entries as quorum-committed.
    DemoteEpochOnQuorumLoss,
    /// A majority of the current voters agrees on the next roster.
    RosterChangeNeedsMajority,
    /// A lower ballot for the next roster is rejected.
    RejectLowerBallot,
    /// A proposal that may have been agreed is proposed again.
    ReproposeAcceptedRoster,
    /// The roster changes by one voter at a time.
    ChangeOneVoterAtATime,
    /// A roster change copies the latest assignments to a majority.
    RosterChangeCopiesAssignments,
    /// Epochs start above the promises that were given under earlier rosters.
    EpochsExceedEarlierPromises,
    /// Only promises that were given under the opener's roster count.
    IgnoreOtherRosterPromises,
    /// A node stores no assignment if its roster has changed since its promise.
    RejectStaleRosterAssignment,
    /// Only voters hold the replicas of a quorum-committed epoch.
    OnlyVotersHoldSlots,
    /// No ordinary removal takes the roster below the configured size.
    KeepMinimumRosterSize,
    /// Draining voters leave a roster in which the remaining nodes are a majority.
    LeaveMajorityBehind,
    /// A node notices that its writes no longer complete.
    DetectStalledDisk,
    /// Removal of a dead voter is delayed if it may hold a slot's last replica.
    DelayLastReplicaRemoval,
    /// A draining node waits until its successors have all of its history.
    DrainAwaitsSuccessorCatchUp,
    /// A draining node waits until it is removed from the roster.
    DrainAwaitsRosterRemoval,
    /// The timeouts of an opener grow with the time that the promises took.
    AdaptEpochOpenTimeout,
    /// An opener waits longer for the disk of a responsive node that it needs.
    AwaitSlowDisks,
    /// The timeout of a roster change grows with each round that has timed out.
    ExtendProposalTimeout,
    /// A node that accepts no emit without a quorum waits for one before it resets a history.
    AwaitRequiredQuorum,
    /// An emit that times out fails the later emits of its batch in the same slot.
    FailRestOfBatch,
    /// Resends and timeouts wait until a ping shows that a message is no longer on its way.
    TimersAwaitDelivery,
    /// The requests in flight are limited to what the links have recently carried.
    LimitRequestsInFlight,
    /// An owner refuses an emit whose predecessor it has not accepted.
    AcceptEmitsInOrder,
    /// A node on a cloned disk takes a new identity.
    DetectClonedDisk,
    /// A peer's claim that gossip has lacked for a while counts again when it appears.
    StaleGossipEndsNoClaim,
}

/// The set of enabled rules: all of them, except in mutation tests.
pub(crate) type EnabledRules = tidings_cluster::proto::RuleSet<Rule>;
