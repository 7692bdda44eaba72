//! The roster: the nodes that count towards a quorum.
//!
//! A new cluster, and one that still has nodes of a version without agreed rosters, counts every
//! node that was ever ready. Such a *provisional* roster is local to each node. It is replaced by
//! an *agreed* roster as soon as possible, which then changes by one voter at a time.
//!
//! | module | purpose |
//! |---|---|
//! | `policy` | decides which change is due, modelled on Consul's autopilot |
//! | `agreement` | runs Paxos among the current voters to agree on the next roster |
//! | `reset` | starts over under a new identity |

mod agreement;
mod policy;
mod reset;

use std::collections::BTreeSet;

use super::replica::Role;
use super::{Action, EpochId, NodeId, Slots};
pub(super) use agreement::Proposer;
pub(super) use policy::Autopilot;
pub(crate) use reset::ResetCause;

/// Interval at which a peer with an outdated roster is sent the current one.
const ANNOUNCE_INTERVAL_MS: u64 = 500;

/// Identifies an agreed roster. The default value stands for a provisional one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct RosterId {
    /// Random number that all versions of one cluster's roster share; below
    /// [`RosterId::LINEAGE_LIMIT`].
    pub lineage: u32,
    /// Starts at 1 and increases with each change.
    pub version: u32,
}

impl RosterId {
    /// Number of possible lineages; limited by the encoding of [`QuorumBasis`](super::QuorumBasis).
    pub(crate) const LINEAGE_LIMIT: u32 = 1 << 29;

    pub(crate) fn is_agreed(self) -> bool {
        self.version > 0
    }

    /// Whether the two rosters belong to clusters that were founded independently.
    pub(crate) fn is_foreign_to(self, other: Self) -> bool {
        self.is_agreed() && other.is_agreed() && self.lineage != other.lineage
    }

    /// Whether this roster replaces `other`.
    pub(crate) fn supersedes(self, other: Self) -> bool {
        self.version > other.version && !self.is_foreign_to(other)
    }
}

/// One version of the agreed roster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AgreedRoster {
    pub id: RosterId,
    /// Creation time of version 1, in Unix milliseconds. When two clusters meet, the older one
    /// prevails.
    pub founded_at_ms: u64,
    /// Nodes that count towards a quorum and hold slots.
    pub voters: BTreeSet<NodeId>,
    /// Epochs that are opened under this roster have a higher counter. A node that joined later
    /// thus honours the promises of nodes that have left.
    pub epoch_floor: u64,
}

/// A node's durable knowledge of who belongs to the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// Nodes that count towards a quorum, without the forgotten ones.
    pub(crate) voters: BTreeSet<NodeId>,
    /// Nodes that an operator has permanently removed. Their messages are ignored.
    pub(crate) forgotten: BTreeSet<NodeId>,
    /// The latest roster that is known to be agreed.
    pub(crate) agreed: Option<AgreedRoster>,
    /// The highest ballot that this node has promised for the next roster.
    pub(crate) promised: EpochId,
    /// The proposal for the next roster that this node accepted last, with its ballot.
    pub(crate) accepted: Option<(EpochId, AgreedRoster)>,
}

impl Membership {
    /// Whether this node has ever been in a cluster with another.
    pub fn has_had_peers(&self) -> bool {
        self.voters.len() > 1 || self.agreed.is_some() || !self.forgotten.is_empty()
    }

    pub(crate) fn roster_id(&self) -> RosterId {
        self.agreed.as_ref().map(|it| it.id).unwrap_or_default()
    }

    /// The voters of a roster that are not forgotten.
    fn voters_of(&self, roster: &AgreedRoster) -> BTreeSet<NodeId> {
        &roster.voters - &self.forgotten
    }

    fn set_agreed(&mut self, roster: Option<AgreedRoster>) {
        let voters = roster.as_ref().map(|roster| self.voters_of(roster));
        self.voters = voters.unwrap_or_default();
        (self.agreed, self.promised, self.accepted) = (roster, EpochId::default(), None);
    }
}

impl Slots {
    /// Restores the membership that was stored.
    pub(crate) fn load_membership(&mut self, membership: Membership) {
        self.context.membership = membership;
        self.context.recompute_placement();
    }

    #[cfg(test)]
    pub(crate) fn membership(&self) -> &Membership {
        &self.context.membership
    }

    /// Whether this node is about to become a voter.
    pub(crate) fn awaits_promotion(&self) -> bool {
        let context = &self.context;
        match &context.membership.agreed {
            Some(_) => !context.is_in_roster(context.id) && context.has_live_majority(),
            None => context.sees_agreed_roster(),
        }
    }

    /// Permanently removes a node at once, without agreement, and ignores it from now on. The
    /// driver gossips this to all nodes.
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.context.is_idle = false;
        let membership = &mut self.context.membership;
        if !membership.forgotten.insert(node) {
            return;
        }
        membership.voters.remove(&node);
        if membership.voters.is_empty() {
            // No voter is left to agree on a successor, so the remaining nodes start over.
            membership.set_agreed(None);
        }
        self.context.recompute_placement();
        self.context.store_membership(None);
    }

    /// Adds every ready node to a provisional roster.
    pub(super) fn add_ready_to_provisional_roster(&mut self) {
        let context = &mut self.context;
        if context.membership.agreed.is_some() {
            return;
        }
        let before = context.membership.voters.len();
        let ready = context.view.ready.difference(&context.membership.forgotten);
        context.membership.voters.extend(ready);
        if context.membership.voters.len() != before {
            context.store_membership(None);
        }
    }

    /// Sends the agreed roster to the peers that gossip an older or a foreign one.
    pub(super) fn announce_roster(&mut self) {
        let context = &mut self.context;
        let Some(roster) = &context.membership.agreed else {
            return;
        };
        if context.now.monotonic_ms < self.roster_announced_at_ms + ANNOUNCE_INTERVAL_MS {
            return;
        }
        let needs_it = |id: RosterId| roster.id.supersedes(id) || roster.id.is_foreign_to(id);
        let peers = context.view.rosters.iter();
        let peers = peers.filter(|(node, id)| **node != context.id && needs_it(**id));
        let peers: Vec<NodeId> = peers.map(|(node, _)| *node).collect();
        for peer in peers {
            self.roster_announced_at_ms = context.now.monotonic_ms;
            context.send_roster(peer);
        }
    }

    /// Handles the announcement of an agreed roster.
    pub(super) fn on_roster(&mut self, roster: AgreedRoster) {
        let context = &self.context;
        let (own, voters) = (
            context.membership.roster_id(),
            context.membership.voters_of(&roster),
        );
        if voters.is_empty() {
            return;
        }
        if roster.id.is_foreign_to(own) {
            if self.must_yield_to(&roster) {
                self.request_reset(ResetCause::OtherCluster(roster));
            }
        } else if roster.id.supersedes(own) {
            let has_assignments = self.replicas.iter().any(|it| it.assignment.is_some());
            if !own.is_agreed() && !voters.contains(&context.id) && has_assignments {
                // This node's assignments were stored by another quorum, and must not compete with
                // this cluster's.
                return self.request_reset(ResetCause::OtherCluster(roster));
            }
            self.adopt_roster(roster);
        }
    }

    /// Rule *merge*: returns whether this node must leave its cluster for one that was founded
    /// independently.
    fn must_yield_to(&self, other: &AgreedRoster) -> bool {
        let context = &self.context;
        let Some(own) = &context.membership.agreed else {
            return true;
        };
        let has_majority = |roster: &AgreedRoster| {
            let voters = context.membership.voters_of(roster);
            let is_member = |node: &&NodeId| {
                let id = context.view.rosters.get(*node);
                id.is_some_and(|id| id.is_agreed() && !id.is_foreign_to(roster.id))
            };
            voters.iter().filter(is_member).count() > voters.len() / 2
        };
        let age = |roster: &AgreedRoster| (roster.founded_at_ms, roster.id.lineage);
        has_majority(other) && (!has_majority(own) || age(other) < age(own))
    }

    fn adopt_roster(&mut self, roster: AgreedRoster) {
        let context = &mut self.context;
        context.membership.set_agreed(Some(roster));
        context.recompute_placement();
        context.store_membership(None);
        self.proposer = Proposer::default();
        for replica in &mut self.replicas {
            replica.backoff_until_ms = 0;
            // Rule *fence*: the promises collected so far were given under another roster.
            if matches!(replica.role, Role::Opening(_)) {
                replica.start_open(context);
            }
        }
    }

    fn request_reset(&mut self, cause: ResetCause) {
        self.context.actions.push(Action::ResetIdentity { cause });
    }

    /// Advances the agreement on the next roster, or starts one if a change is due. Returns whether
    /// anything is pending.
    pub(super) fn maintain_roster(&mut self) -> bool {
        if !self.context.supports_rosters(self.context.id) {
            return false;
        }
        self.autopilot.observe(&self.context);
        self.announce_roster();
        if self.proposer.is_active() {
            self.advance_proposal();
            return true;
        }
        if let Some(node) = self.autopilot.prunable_node(&self.context, &self.replicas) {
            self.context.membership.voters.remove(&node);
            self.context.store_membership(None);
        }
        if self.autopilot.is_change_due(&self.context) {
            self.start_proposal();
        }
        self.autopilot.is_change_imminent(&self.context)
    }
}
