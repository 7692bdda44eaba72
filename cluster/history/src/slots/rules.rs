//! Rules that the simulation leaves out, to show that it notices. `docs/recovery.md` says what each
//! is for.

/// A rule without which something is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// A promise is on the disk before it is answered.
    SyncPromise,
    /// A lower epoch is refused.
    RejectLowerEpoch,
    /// Whoever is sealed closes its own epoch.
    SealClosesEpoch,
    /// A base has the last reign that a quorum knows in its chain.
    BaseHasAssignment,
    /// A suspect log is no base.
    ExcludeSuspectBase,
    /// A base is the latest epoch's before it is the longest.
    PreferLatestEpochBase,
    /// A base is fetched only while its promise holds.
    FetchWhilePromised,
    /// A follower takes over only while its promise holds.
    FollowWhilePromised,
    /// A quorum was sealed, and is asked to store the reign.
    QuorumSealed,
    /// One of the copies of the last reign was sealed.
    ReplicaSealed,
    /// An epoch is opened again for a cluster that has grown.
    ReopenOnGrowth,
    /// That copy has the reign in its chain.
    ReplicaHasAssignment,
    /// A reign is installed only while the promise holds.
    InstallWhilePromised,
    /// A quorum has stored the reign before the epoch counts as kept.
    QuorumInstalled,
    /// The reign is on the disk before that is answered.
    SyncAssignment,
    /// A follower copies only in its epoch.
    ReplicateWhilePromised,
    /// A follower copies without gaps.
    ReplicateContiguously,
    /// A restarted follower follows no more.
    RestartEndsFollowing,
    /// A promise of an earlier boot only serves to refuse.
    RestartInvalidatesPromise,
    /// An entry is committed when the follower has it.
    AwaitFollower,
    /// An owner tells the follower ahead only of what it has stored itself.
    StoreBeforeEarlyNotify,
    /// And the follower acts on it only when it has stored that, too.
    StoreBeforeApplyingNotify,
    /// An owner stores what it added before it closes.
    StoreAtClose,
    /// An entry is stored before that is answered.
    FlushBeforeAck,
    /// What does not fit the base is dropped.
    TruncateDivergent,
    /// An unclean start makes the log suspect.
    MarkSuspect,
    /// Ids are known to the next owner.
    DedupAcrossEpochs,
    /// Records come with the base.
    TransferRecords,
    /// A reader's position must be on the branch.
    PositionOnBranch,
    /// A reader's position must not be below what was trimmed.
    PositionNotTrimmed,
    /// A reader's position must not be below what is here.
    PositionBackfilled,
    /// Only committed entries are fed.
    FeedOnlyCommitted,
    /// A feed goes on where it was, or its rooms are cut.
    FeedResumes,
    /// A stream is of one epoch.
    FeedBoundToEpoch,
    /// A room is fed when the last request for it was answered, not one before it was left.
    FeedAwaitsLatestJoin,
    /// A gap in a feed is noticed.
    FeedInOrder,
    /// Old homes cannot write.
    RejectFormerRecordOwner,
    /// A record that lacks what an offset's socket had written is of no use to it.
    RecordCoversOffset,
    /// A home whose change was lost with a branch is not written over silently.
    DetectRecordFork,
    /// Records are put again in a new epoch.
    #[cfg(test)]
    RewriteRecords,
    /// A position is the later of the room's start and the cursor.
    ReadFromLaterPosition,
    /// And both must be on the branch.
    BothPositionsOnBranch,
    /// A recovered socket's cursor goes on from the offset that was presented.
    ContinueCursor,
    /// An offset of an earlier pid says nothing.
    IgnoreStaleOffset,
    /// A room is left when that is written.
    #[cfg(test)]
    LeaveAfterCommit,
    /// What is read ends where the feed is.
    ReadUpToFeed,
    /// A client goes on with a feed only where that has been, too.
    NotAheadOfFeed,
    /// A client whose home lost the record, after a write that is not kept, is told.
    #[cfg(test)]
    InvalidateOffset,
    /// Events that are accepted without a quorum are tracked until they are confirmed.
    TrackUnconfirmed,
    /// So is an event of an earlier epoch, once a retry of it is accepted without a quorum.
    TrackRetried,
    /// Only the owner of a kept epoch confirms them.
    ConfirmOnlyWithQuorum,
    /// A gap disconnects the room's clients.
    GapInterruptsFeed,
    /// No client recovers across a gap.
    GapFailsRecovery,
    /// An owner that sees no quorum stops answering `kept`.
    DemoteWithoutQuorum,
    /// A majority of the current voters agrees on the next roster.
    RosterMajority,
    /// A lower ballot for the next roster is rejected.
    RejectLowerBallot,
    /// A proposal that may have been agreed is proposed again.
    ReproposeAcceptedRoster,
    /// The roster changes by one voter at a time.
    SingleVoterChange,
    /// A change of the roster copies the latest reigns to a majority.
    TransferAssignments,
    /// Epochs start above the promises that were given under earlier rosters.
    EpochFloor,
    /// Only promises that were given under the opener's roster count.
    FenceSeal,
    /// A node stores no reign if its roster has changed since its promise.
    FenceInstall,
    /// Only voters hold the copies of a kept epoch.
    OnlyVotersHoldSlots,
    /// No removal takes the roster below the configured size.
    KeepMinimumSize,
    /// A dead voter that may hold a last copy is awaited.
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

/// The rules of slots.
pub(crate) type Rules = tidings_cluster::proto::RuleSet<Rule>;
