//! Rules that the simulation leaves out, to show that it notices.

/// A rule without which something is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// A peer whose inbound link is lost is sent everything.
    InvalidateOnLinkLoss,
    /// A view that missed something is open, and asks for a snapshot.
    InvalidateOnGap,
    /// A peer that must send again is asked to.
    RequestResync,
    /// Gossip's digest is compared.
    CompareDigest,
    /// A room that comes back while it lingers is not announced as gone.
    CancelLinger,
    /// What is acknowledged has been applied, and not only been heard of.
    AckAfterApply,
    /// A snapshot takes effect as a whole.
    AtomicSnapshot,
    /// A view belongs to one start of a peer.
    ViewPerGeneration,
    /// A joining peer with a link holds the floor.
    WaitForJoiningPeers,
    /// A stuck stream is noticed.
    DetectStall,
    /// Counts are reported again when their owner changes.
    ReportToNewOwner,
    /// Counts are reported and answered again on a new link.
    ReportOnLink,
    /// A withdrawn count is remembered as long as it may be elsewhere.
    RememberWithdrawn,
}

/// Which rule a simulation leaves out, to show that it notices. Programs leave out none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RuleSet<R>(Option<R>);

/// The rules of nodes.
pub(crate) type Rules = RuleSet<Rule>;

impl<R> Default for RuleSet<R> {
    fn default() -> Self {
        Self(None)
    }
}

impl<R: PartialEq + Copy> RuleSet<R> {
    /// All rules but one.
    pub fn without(rule: R) -> Self {
        Self(Some(rule))
    }

    /// Whether a rule is kept.
    pub fn is_enabled(self, rule: R) -> bool {
        self.0 != Some(rule)
    }
}
