//! Rules that the simulation leaves out, to show that it notices. `docs/recovery.md` says what each
//! is for.

/// A rule without which something is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// A promise is on the disk before it is answered.
    SyncPromise,
    /// A lower epoch is refused.
    RefuseLower,
    /// Whoever is sealed closes its own epoch.
    SealCloses,
    /// A base has the last reign that a quorum knows in its chain.
    BaseHasRecord,
    /// A suspect log is no base.
    SuspectIsNoBase,
    /// A base is the latest epoch's before it is the longest.
    LatestBase,
    /// A base is fetched only while its promise holds.
    FetchWhilePromised,
    /// A follower takes over only while its promise holds.
    FollowWhilePromised,
    /// A quorum was sealed, and is asked to store the reign.
    QuorumSealed,
    /// One of the copies of the last reign was sealed.
    CopySealed,
    /// An epoch is opened again for a cluster that has grown.
    OpenWhenGrown,
    /// That copy has the reign in its chain.
    CopyHasReign,
    /// A reign is installed only while the promise holds.
    InstallWhilePromised,
    /// A quorum has stored the reign before the epoch counts as kept.
    QuorumInstalled,
    /// The reign is on the disk before that is answered.
    SyncReign,
    /// A follower copies only in its epoch.
    CopyWhilePromised,
    /// A follower copies without gaps.
    CopyContiguous,
    /// A restarted follower follows no more.
    RestartVoids,
    /// A promise of an earlier boot only serves to refuse.
    RestartVoidsPromise,
    /// An entry is committed when the follower has it.
    AwaitFollower,
    /// An owner tells the follower ahead only of what it has stored itself.
    StoreBeforeTold,
    /// And the follower acts on it only when it has stored that, too.
    StoreBeforeHeard,
    /// An owner stores what it added before it closes.
    StoreAtClose,
    /// An entry is stored before that is answered.
    FlushCopy,
    /// What does not fit the base is dropped.
    DropUnfit,
    /// An unclean start makes the log suspect.
    MarkSuspect,
    /// Ids are known to the next owner.
    KnownIds,
    /// Records come with the base.
    TransferRecords,
    /// A reader's position must be on the branch.
    PositionOnBranch,
    /// A reader's position must not be below what was trimmed.
    PositionNotTrimmed,
    /// A reader's position must not be below what is here.
    PositionComplete,
    /// Only committed entries are fed.
    FeedCommitted,
    /// A feed goes on where it was, or its rooms are cut.
    FeedResumes,
    /// A stream is of one epoch.
    FeedOfEpoch,
    /// A room is fed when the last request for it was answered, not one before it was left.
    FeedOfLastJoin,
    /// A gap in a feed is noticed.
    FeedInOrder,
    /// Old homes cannot write.
    RefuseOldHome,
    /// A record that lacks what an offset's socket had written is of no use to it.
    KnowWritten,
    /// A home whose change was lost with a branch is not written over silently.
    NoticeFork,
    /// Records are put again in a new epoch.
    #[cfg(test)]
    PutAgain,
    /// A position is the later of the room's start and the cursor.
    LaterOfBoth,
    /// And both must be on the branch.
    BothOnBranch,
    /// A recovered socket's cursor goes on from the offset that was presented.
    KeepCursor,
    /// An offset of an earlier pid says nothing.
    IgnoreStale,
    /// A room is left when that is written.
    #[cfg(test)]
    LeaveWhenWritten,
    /// What is read ends where the feed is.
    ReadUptoFeed,
    /// A client goes on with a feed only where that has been, too.
    NotAheadOfFeed,
    /// A client whose home lost the record, after a write that is not kept, is told.
    #[cfg(test)]
    VoidOffset,
    /// Events that are accepted without a quorum are tracked until they are confirmed.
    TrackUnconfirmed,
    /// So is an event of an earlier epoch, once a retry of it is accepted without a quorum.
    TrackRetried,
    /// Only the owner of a kept epoch confirms them.
    ConfirmWhenKept,
    /// A gap disconnects the room's clients.
    GapCutsRoom,
    /// No client recovers across a gap.
    GapFailsRecovery,
    /// An owner that sees no quorum stops answering `kept`.
    Demote,
    /// A majority of the current voters agrees on the next roster.
    RosterMajority,
    /// A lower ballot for the next roster is rejected.
    RosterPromise,
    /// A proposal that may have been agreed is proposed again.
    RosterValue,
    /// The roster changes by one voter at a time.
    OneChange,
    /// A change of the roster copies the latest reigns to a majority.
    TransferReigns,
    /// Epochs start above the promises that were given under earlier rosters.
    EpochFloor,
    /// Only promises that were given under the opener's roster count.
    FenceSeal,
    /// A node stores no reign if its roster has changed since its promise.
    FenceInstall,
    /// Only voters hold the copies of a kept epoch.
    VotersHold,
    /// No removal takes the roster below the configured size.
    KeepSize,
    /// A dead voter that may hold a last copy is awaited.
    AwaitLastCopy,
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
pub(crate) type Rules = tidings_cluster::proto::LeftOut<Rule>;
