//! Protocol rules that mutation tests disable one at a time, to prove that the simulation detects
//! each violation.

/// A protocol rule that correctness depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// When the inbound link from a peer is lost, the events of all rooms are forwarded to that
    /// peer.
    UnsyncPeerRoomsOnLinkLoss,
    /// A view of a peer's rooms that missed a change becomes unsynced and requests a snapshot.
    UnsyncPeerRoomsOnMissedChange,
    /// A node whose view of a peer's rooms is unsynced sends that peer a `ResyncRequest`.
    RequestRoomResync,
    /// The digest of the view of a peer's rooms is compared with the digest that the peer gossips.
    CompareRoomDigestWithGossip,
    /// An empty room that gets a member again before its retention time is over stays announced.
    RejoinCancelsRoomExpiry,
    /// A peer's room change is acknowledged only after it was applied, not when gossip reports it.
    AckRoomChangeAfterApplying,
    /// A snapshot of a peer's rooms takes effect only once all its parts have arrived.
    ApplyRoomSnapshotAtomically,
    /// A view of a peer's rooms is used only for the generation of the peer that sent it.
    ScopePeerRoomsToGeneration,
    /// Room joins must also be acknowledged by peers that are still joining the cluster, once they
    /// have a link.
    AwaitAcksFromJoiningPeers,
    /// A stalled stream of room changes invalidates the view of that peer's rooms.
    DetectStalledRoomChanges,
    /// A node reports its count again when the counter's owner node changes.
    ReportCountToNewOwner,
    /// Counter reports and answers are sent again on a new link.
    ResendCountsOnNewLink,
    /// A count that was reset to zero is remembered for as long as another node may hold its
    /// earlier value.
    RememberZeroedCounts,
}

/// The enabled protocol rules: all of them, or all but one in a mutation test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RuleSet<R>(Option<R>);

/// The enabled rules of a cluster node.
pub(crate) type EnabledRules = RuleSet<Rule>;

impl<R> Default for RuleSet<R> {
    fn default() -> Self {
        Self(None)
    }
}

impl<R: PartialEq + Copy> RuleSet<R> {
    /// Returns the set of all rules except `rule`.
    pub fn all_except(rule: R) -> Self {
        Self(Some(rule))
    }

    /// Returns whether `rule` is enabled.
    pub fn is_enabled(self, rule: R) -> bool {
        self.0 != Some(rule)
    }
}
