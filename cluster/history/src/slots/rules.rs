//! Protocol rules that mutation tests disable one at a time, to show that the simulation detects
//! their absence. `docs/recovery.md` explains each rule.

/// A protocol rule that tests can disable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// A promise is fsynced before it is confirmed.
    SyncPromise,
    /// An epoch below the promise is rejected.
    RejectLowerEpoch,
    /// A node that promises a new epoch gives up its role in the old one.
    SealClosesEpoch,
    /// The base log's chain contains the epoch of the latest assignment.
    BaseHasAssignment,
    /// A suspect log is never chosen as the base.
    ExcludeSuspectBase,
    /// The base is chosen by latest epoch first, and only then by length.
    PreferLatestEpochBase,
    /// A node serves the base only while its promise is for the fetching epoch.
    FetchWhilePromised,
    /// A node becomes the follower only while its promise is for that epoch.
    FollowWhilePromised,
    /// An assignment is installed only if a quorum has promised its epoch.
    QuorumSealed,
    /// An assignment is installed only if a replica of the previous one has promised.
    ReplicaSealed,
    /// A slot is reopened when a provisional roster grows.
    ReopenOnGrowth,
    /// A replica of the previous assignment counts only if its chain has that epoch.
    ReplicaHasAssignment,
    /// A node stores an assignment only while its promise is for that epoch.
    InstallWhilePromised,
    /// An epoch is quorum-committed only after a quorum has stored its assignment.
    QuorumInstalled,
    /// An assignment is fsynced before it is confirmed.
    SyncAssignment,
    /// A follower accepts entries only of the epoch that it follows.
    ReplicateWhilePromised,
    /// A follower accepts only contiguous entries.
    ReplicateContiguously,
    /// A follower loses its role when it restarts.
    RestartEndsFollowing,
    /// A promise from an earlier boot is used only to reject epochs.
    RestartInvalidatesPromise,
    /// An entry is committed only once the follower has it.
    AwaitFollower,
    /// An owner sends early notifications only for entries that it has stored.
    StoreBeforeEarlyNotify,
    /// A follower applies an early notification only after storing its entries.
    StoreBeforeApplyingNotify,
    /// An owner stores its pending appends before it gives up the slot.
    StoreAtClose,
    /// A follower flushes entries before it acknowledges them.
    FlushBeforeAck,
    /// Entries that diverge from the base log are truncated.
    TruncateDivergent,
    /// An unclean shutdown makes the logs suspect.
    MarkSuspect,
    /// An owner also deduplicates emit ids from earlier epochs.
    DedupAcrossEpochs,
    /// Recovery records are transferred with the base log.
    TransferRecords,
    /// A read position must be on the owner's branch.
    PositionOnBranch,
    /// A read position must not be below the room's trim watermark.
    PositionNotTrimmed,
    /// A read position must be within the complete part of the log.
    PositionBackfilled,
    /// Feeds carry only committed entries.
    FeedOnlyCommitted,
    /// A reopened feed resumes from its position, or its rooms are interrupted.
    FeedResumes,
    /// A feed stream belongs to one epoch.
    FeedBoundToEpoch,
    /// A room becomes ready only on the confirmation of its latest join, not of an earlier one.
    FeedAwaitsLatestJoin,
    /// A subscriber detects a missing feed message.
    FeedInOrder,
    /// A connection cannot write a record that another has taken over.
    RejectFormerRecordOwner,
    /// A takeover fails if the record lacks the write that the client's offset names.
    RecordCoversOffset,
    /// A connection whose record change was lost with a branch is closed, not silently overwritten.
    DetectRecordFork,
    /// Connections rewrite their records in each new epoch.
    #[cfg(test)]
    RewriteRecords,
    /// A room is read from the later of its join position and the cursor.
    ReadFromLaterPosition,
    /// Both the join position and the cursor must be on the owner's branch.
    BothPositionsOnBranch,
    /// A recovered socket's cursor continues from the presented offset.
    ContinueCursor,
    /// An offset from an earlier pid is ignored.
    IgnoreStaleOffset,
    /// A socket receives a room's events until its leave is committed.
    #[cfg(test)]
    LeaveAfterCommit,
    /// A recovery reads only up to the feed's position.
    ReadUpToFeed,
    /// A client that is ahead of the feed must retry.
    NotAheadOfFeed,
    /// A client's offset is invalidated if its record is lost after a write without a quorum.
    #[cfg(test)]
    InvalidateOffset,
    /// Events that are accepted without a quorum are tracked until they are confirmed.
    TrackUnconfirmed,
    /// An event of an earlier epoch is tracked as unconfirmed once its retry is accepted without a
    /// quorum.
    TrackRetried,
    /// Only the owner of a quorum-committed epoch confirms events.
    ConfirmOnlyWithQuorum,
    /// A gap disconnects the room's clients.
    GapInterruptsFeed,
    /// No client recovers across a gap.
    GapFailsRecovery,
    /// An owner that sees no quorum stops reporting its entries as quorum-committed.
    DemoteWithoutQuorum,
    /// A majority of the current voters agrees on the next roster.
    RosterMajority,
    /// A lower ballot for the next roster is rejected.
    RejectLowerBallot,
    /// A proposal that may have been agreed is proposed again.
    ReproposeAcceptedRoster,
    /// The roster changes by one voter at a time.
    SingleVoterChange,
    /// A roster change copies the latest assignments to a majority.
    TransferAssignments,
    /// Epochs start above the promises that were given under earlier rosters.
    EpochFloor,
    /// Only promises that were given under the opener's roster count.
    FenceSeal,
    /// A node stores no assignment if its roster has changed since its promise.
    FenceInstall,
    /// Only voters hold the replicas of a quorum-committed epoch.
    OnlyVotersHoldSlots,
    /// No removal takes the roster below the configured size.
    KeepMinimumSize,
    /// Removal of a dead voter is delayed if it may hold a slot's last replica.
    AwaitLastReplica,
    /// A draining node waits until its successors have all of its history.
    AwaitSuccessors,
    /// A draining node waits until it is removed from the roster.
    AwaitRemoval,
    /// The timeouts of an opener grow with the time that the promises took.
    AdaptTimeout,
    /// A node on a cloned disk takes a new identity.
    #[cfg(test)]
    DetectClones,
}

/// The set of enabled rules: all of them, except in mutation tests.
pub(crate) type Rules = tidings_cluster::proto::RuleSet<Rule>;
