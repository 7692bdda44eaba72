//! The roster: the nodes that count towards a quorum.
//!
//! A cluster's first roster has only its founder. It then changes by one voter at a time.
//!
//! | module | purpose |
//! |---|---|
//! | `founding` | gives a node its first roster |
//! | `migration` | replaces the provisional rosters of earlier releases |
//! | `policy` | decides which change is due, modelled on Consul's autopilot |
//! | `agreement` | runs Paxos among the current voters to agree on the next roster |
//! | `reset` | starts over under a new identity |

mod agreement;
mod founding;
mod migration;
mod policy;
mod reset;

use std::collections::BTreeSet;

use tidings_cluster::founding::ClusterId;

use super::replica::ReplicaRole;
use super::{EpochId, NodeId, SlotProtocol};
pub(super) use agreement::RosterProposer;
pub use founding::{StartMode, has_history};
pub(super) use policy::RosterChangePlanner;
pub(crate) use reset::IdentityResetCause;

/// Interval at which a peer with an outdated roster is sent the current one.
const ANNOUNCE_INTERVAL_MS: u64 = 500;

/// Identifies an agreed roster. The default value stands for none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct RosterId {
    /// Random number that all versions of one cluster's roster share; below
    /// [`RosterId::CLUSTER_ID_LIMIT`].
    pub random_cluster_id: u32,
    /// Starts at 1 and increases with each change.
    pub version: u32,
}

impl RosterId {
    pub(crate) const CLUSTER_ID_LIMIT: u32 = ClusterId::LIMIT;

    pub(crate) fn is_agreed(self) -> bool {
        self.version > 0
    }

    fn next_version(self) -> Self {
        Self {
            version: self.version + 1,
            ..self
        }
    }

    /// Whether the two rosters belong to clusters that were founded independently.
    pub(crate) fn is_from_other_cluster_than(self, other: Self) -> bool {
        self.is_agreed() && other.is_agreed() && self.random_cluster_id != other.random_cluster_id
    }

    /// Whether this roster replaces `other`.
    pub(crate) fn supersedes(self, other: Self) -> bool {
        self.version > other.version && !self.is_from_other_cluster_than(other)
    }
}

/// One version of the agreed roster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AgreedRoster {
    pub id: RosterId,
    /// Creation time of version 1, in Unix milliseconds. Unused, but part of the stored format.
    pub cluster_created_at_ms: u64,
    /// Nodes that count towards a quorum and hold slots.
    pub voters: BTreeSet<NodeId>,
    /// Epochs that are opened under this roster have a higher counter. A node that joined later
    /// thus honours the promises of nodes that have left.
    pub epoch_counter_floor: u64,
}

/// A node's durable knowledge of who belongs to the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// Nodes that count towards a quorum, without the forgotten ones.
    pub(crate) voters: BTreeSet<NodeId>,
    /// Nodes that an operator has permanently removed. Their messages are ignored.
    pub(crate) forgotten_nodes: BTreeSet<NodeId>,
    /// The latest roster that is known to be agreed.
    pub(crate) agreed_roster: Option<AgreedRoster>,
    /// The highest ballot that this node has promised for the next roster.
    pub(crate) promised_ballot: EpochId,
    /// The proposal for the next roster that this node accepted last, with its ballot.
    pub(crate) accepted_proposal: Option<(EpochId, AgreedRoster)>,
}

impl Membership {
    /// Returns the number of nodes in the roster.
    pub fn voter_count(&self) -> usize {
        self.voters.len()
    }

    /// Whether there is a roster, agreed or not. A node without one takes no part in any slot.
    pub(crate) fn has_roster(&self) -> bool {
        self.agreed_roster.is_some() || !self.voters.is_empty()
    }

    pub(crate) fn roster_id(&self) -> RosterId {
        self.agreed_roster
            .as_ref()
            .map(|it| it.id)
            .unwrap_or_default()
    }

    /// The voters of a roster that are not forgotten.
    fn voters_excluding_forgotten(&self, roster: &AgreedRoster) -> BTreeSet<NodeId> {
        &roster.voters - &self.forgotten_nodes
    }

    fn set_agreed_roster(&mut self, roster: Option<AgreedRoster>) {
        let voters = roster
            .as_ref()
            .map(|roster| self.voters_excluding_forgotten(roster));
        self.voters = voters.unwrap_or_default();
        (
            self.agreed_roster,
            self.promised_ballot,
            self.accepted_proposal,
        ) = (roster, EpochId::default(), None);
    }
}

impl SlotProtocol {
    /// Restores the membership that was stored.
    pub(crate) fn load_membership(&mut self, membership: Membership) {
        self.node_context.membership = membership;
        self.node_context.recompute_slot_placement();
    }

    pub(crate) fn membership(&self) -> &Membership {
        &self.node_context.membership
    }

    pub(crate) fn has_roster(&self) -> bool {
        self.node_context.membership.has_roster()
    }

    /// Whether this node has no roster yet, or is about to become a voter.
    pub(crate) fn awaits_promotion_to_voter(&self) -> bool {
        let context = &self.node_context;
        match &context.membership.agreed_roster {
            Some(_) => !context.is_voter(context.node_id) && context.has_live_majority(),
            None => !self.has_roster() || context.has_missed_migration(),
        }
    }

    /// Permanently removes a node at once, without agreement, and ignores it from now on. The
    /// driver gossips this to all nodes.
    pub(crate) fn forget_node(&mut self, node: NodeId) {
        self.node_context.is_idle = false;
        let membership = &mut self.node_context.membership;
        if !membership.forgotten_nodes.insert(node) {
            return;
        }
        membership.voters.remove(&node);
        self.node_context.outage = super::outage::Outage::default();
        self.node_context.recompute_slot_placement();
        self.node_context.store_membership(None);
    }

    /// Sends the agreed roster to the peers that gossip an older one, or none.
    pub(super) fn announce_roster(&mut self) {
        let context = &mut self.node_context;
        let (own, now_ms) = (context.membership.roster_id(), context.now.monotonic_ms);
        self.roster_announced_at_ms
            .retain(|_, at_ms| now_ms < *at_ms + ANNOUNCE_INTERVAL_MS);
        let peers = context.cluster_view.roster_by_node.iter();
        let peers = peers.filter(|(node, id)| **node != context.node_id && own.supersedes(**id));
        let peers: Vec<NodeId> = peers.map(|(node, _)| *node).collect();
        for peer in peers {
            self.roster_announced_at_ms.entry(peer).or_insert_with(|| {
                context.send_roster(peer);
                now_ms
            });
        }
    }

    /// Handles the announcement of an agreed roster. That of another cluster is ignored.
    pub(super) fn on_roster_announcement(&mut self, roster: AgreedRoster) {
        let own = self.node_context.membership.roster_id();
        if roster.id.supersedes(own) && !self.was_left_out_of(&roster) {
            self.adopt_roster(roster);
        }
    }

    fn adopt_roster(&mut self, roster: AgreedRoster) {
        let context = &mut self.node_context;
        context.membership.set_agreed_roster(Some(roster));
        context.recompute_slot_placement();
        context.store_membership(None);
        self.roster_proposer = RosterProposer::default();
        for replica in &mut self.replicas {
            replica.open_backoff_until_ms = 0;
            // Rule *fence*: the promises collected so far were given under another roster.
            if matches!(replica.role, ReplicaRole::OpeningEpoch(_)) {
                replica.start_opening_epoch(context);
            }
        }
    }

    /// Advances the agreement on the next roster, or starts one if a change is due. Returns whether
    /// anything is pending.
    pub(super) fn advance_roster_change(&mut self) -> bool {
        self.roster_change_planner
            .observe_cluster(&self.node_context);
        self.node_context.overdue_voters = self
            .roster_change_planner
            .overdue_voters(&self.node_context);
        self.succeed_forgotten_voters();
        self.announce_roster();
        if self.roster_proposer.is_active() {
            self.advance_roster_proposal();
            return true;
        }
        let context = &self.node_context;
        if self.roster_change_planner.is_change_due(context) || context.is_migration_due() {
            // The proposal may have to wait for its backoff.
            self.start_roster_proposal();
            return true;
        }
        self.roster_change_planner
            .is_change_imminent(&self.node_context)
    }
}
