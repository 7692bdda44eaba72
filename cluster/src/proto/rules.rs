//! Protocol rules that mutation tests disable one at a time, to prove that the simulation detects
//! each violation.

/// A protocol rule that correctness depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// A peer whose inbound link is lost is sent everything.
    InvalidateOnLinkLoss,
    /// A view that missed a change becomes unsynced and requests a snapshot.
    InvalidateOnGap,
    /// An unsynced view sends a `Resync` request.
    RequestResync,
    /// The view's digest is compared with the gossiped one.
    CompareDigest,
    /// Rejoining a lingering room cancels its leave.
    CancelLinger,
    /// A change is acknowledged only after it was applied, not when gossip reports it.
    AckAfterApply,
    /// A snapshot takes effect atomically.
    AtomicSnapshot,
    /// A view belongs to one generation of a peer.
    ViewPerGeneration,
    /// The ack watermark waits for joining peers that have a link.
    WaitForJoiningPeers,
    /// A stalled stream invalidates the view.
    DetectStall,
    /// Counts are reported again when their owner changes.
    ReportToNewOwner,
    /// Counts are reported and answered again on a new link.
    ReportOnLink,
    /// A withdrawn count is remembered for as long as another node may hold it.
    RememberWithdrawn,
}

/// The enabled rules: all of them, or all but one in a mutation test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RuleSet<R>(Option<R>);

/// The enabled rules of a cluster node.
pub(crate) type Rules = RuleSet<Rule>;

impl<R> Default for RuleSet<R> {
    fn default() -> Self {
        Self(None)
    }
}

impl<R: PartialEq + Copy> RuleSet<R> {
    /// Returns the set of all rules except `rule`.
    pub fn without(rule: R) -> Self {
        Self(Some(rule))
    }

    /// Returns whether `rule` is enabled.
    pub fn is_enabled(self, rule: R) -> bool {
        self.0 != Some(rule)
    }
}
