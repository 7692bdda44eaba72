//! The roster: the nodes that count towards a quorum.
//!
//! A new cluster counts every node that was ever ready. Such a *provisional* roster is local to each
//! node. It is replaced by an *agreed* roster as soon as possible, which then changes by one voter
//! at a time.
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

use super::replica::ReplicaRole;
use super::{Action, EpochId, NodeId, SlotProtocol};
pub(super) use agreement::RosterProposer;
pub(crate) use policy::LAST_REPLICA_GRACE_MS;
pub(super) use policy::RosterChangePlanner;
pub(crate) use reset::IdentityResetCause;

/// Interval at which a peer with an outdated roster is sent the current one.
const ANNOUNCE_INTERVAL_MS: u64 = 500;

/// Identifies an agreed roster. The default value stands for a provisional one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct RosterId {
    /// Random number that all versions of one cluster's roster share; below
    /// [`RosterId::CLUSTER_ID_LIMIT`].
    pub random_cluster_id: u32,
    /// Starts at 1 and increases with each change.
    pub version: u32,
}

impl RosterId {
    /// Number of possible lineages; limited by the encoding of [`QuorumBasis`](super::QuorumBasis).
    pub(crate) const CLUSTER_ID_LIMIT: u32 = 1 << 29;

    pub(crate) fn is_agreed(self) -> bool {
        self.version > 0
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
    /// Creation time of version 1, in Unix milliseconds. When two clusters meet, the older one
    /// prevails.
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

    /// Whether this node has ever been in a cluster with another.
    pub fn has_had_peers(&self) -> bool {
        self.voters.len() > 1 || self.agreed_roster.is_some() || !self.forgotten_nodes.is_empty()
    }

    pub(crate) fn roster_id(&self) -> RosterId {
        self.agreed_roster
            .as_ref()
            .map(|it| it.id)
            .unwrap_or_default()
    }

    /// Whether this node has accepted or adopted any version of a roster.
    fn belongs_to_cluster_of(&self, roster: &AgreedRoster) -> bool {
        let accepted = self.accepted_proposal.iter().map(|(_, it)| it);
        accepted
            .chain(&self.agreed_roster)
            .any(|it| !it.id.is_from_other_cluster_than(roster.id))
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

    /// Whether this node is about to become a voter.
    pub(crate) fn awaits_promotion_to_voter(&self) -> bool {
        let context = &self.node_context;
        match &context.membership.agreed_roster {
            Some(_) => !context.is_in_roster(context.node_id) && context.has_live_majority(),
            None => context.any_node_has_agreed_roster(),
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
        self.node_context.outage = super::outage::Outage::default();
        self.remove_voter_locally(node);
        let membership = &mut self.node_context.membership;
        if membership.voters.is_empty() {
            // No voter is left to agree on a successor, so the remaining nodes start over.
            membership.set_agreed_roster(None);
        }
        self.node_context.recompute_slot_placement();
        self.node_context.store_membership(None);
    }

    /// Removes a voter without agreement. It may be among the nodes that stored an assignment, so
    /// the owners must treat its replacement in a provisional roster as growth (rule *failover*).
    fn remove_voter_locally(&mut self, node: NodeId) {
        if !self.node_context.membership.voters.remove(&node) {
            return;
        }
        for replica in &mut self.replicas {
            if let ReplicaRole::Owner(owner_state) = &mut replica.role {
                owner_state.cluster_size = owner_state.cluster_size.saturating_sub(1);
            }
        }
    }

    /// Adds every ready node to a provisional roster.
    pub(super) fn add_ready_to_provisional_roster(&mut self) {
        let context = &mut self.node_context;
        if context.membership.agreed_roster.is_some() {
            return;
        }
        let ready = context
            .cluster_view
            .ready_nodes
            .difference(&context.membership.forgotten_nodes);
        let added: Vec<_> = ready
            .copied()
            .filter(|node| context.membership.voters.insert(*node))
            .collect();
        if !added.is_empty() {
            for replica in &mut self.replicas {
                replica.backfill_from_new_voters(&added, context);
            }
            context.store_membership(None);
        }
    }

    /// Sends the agreed roster to the peers that gossip an older or a foreign one.
    pub(super) fn announce_roster(&mut self) {
        let context = &mut self.node_context;
        let Some(roster) = &context.membership.agreed_roster else {
            return;
        };
        if context.now.monotonic_ms < self.roster_announced_at_ms + ANNOUNCE_INTERVAL_MS {
            return;
        }
        let needs_it =
            |id: RosterId| roster.id.supersedes(id) || roster.id.is_from_other_cluster_than(id);
        let peers = context.cluster_view.roster_by_node.iter();
        let peers = peers.filter(|(node, id)| **node != context.node_id && needs_it(**id));
        let peers: Vec<NodeId> = peers.map(|(node, _)| *node).collect();
        for peer in peers {
            self.roster_announced_at_ms = context.now.monotonic_ms;
            context.send_roster(peer);
        }
    }

    /// Handles the announcement of an agreed roster.
    pub(super) fn on_roster_announcement(&mut self, roster: AgreedRoster) {
        let context = &self.node_context;
        let (own, voters) = (
            context.membership.roster_id(),
            context.membership.voters_excluding_forgotten(&roster),
        );
        if voters.is_empty() {
            return;
        }
        if roster.id.is_from_other_cluster_than(own) {
            if self.must_join_other_cluster(&roster) {
                self.request_identity_reset(IdentityResetCause::JoinedOtherCluster(roster));
            }
        } else if roster.id.supersedes(own) {
            let has_assignments = self
                .replicas
                .iter()
                .any(|it| it.replica_assignment.is_some());
            if !own.is_agreed() && !voters.contains(&context.node_id) && has_assignments {
                // This node's assignments were stored by another quorum, and must not compete with
                // this cluster's.
                return self.request_identity_reset(IdentityResetCause::JoinedOtherCluster(roster));
            }
            self.adopt_roster(roster);
        }
    }

    /// Returns whether this node must leave its cluster for one that was founded independently
    /// (rule *merge*).
    fn must_join_other_cluster(&self, other: &AgreedRoster) -> bool {
        let context = &self.node_context;
        let Some(own) = &context.membership.agreed_roster else {
            return true;
        };
        let has_majority = |roster: &AgreedRoster| {
            let voters = context.membership.voters_excluding_forgotten(roster);
            let is_member = |node: &&NodeId| {
                let id = context.cluster_view.roster_by_node.get(*node);
                id.is_some_and(|id| id.is_agreed() && !id.is_from_other_cluster_than(roster.id))
            };
            voters.iter().filter(is_member).count() > voters.len() / 2
        };
        let age =
            |roster: &AgreedRoster| (roster.cluster_created_at_ms, roster.id.random_cluster_id);
        has_majority(other) && (!has_majority(own) || age(other) < age(own))
    }

    fn adopt_roster(&mut self, roster: AgreedRoster) {
        let context = &mut self.node_context;
        if !context.membership.belongs_to_cluster_of(&roster) {
            // Rule *found*: the founders have read every assignment that concerns their history.
            let assigned = self
                .replicas
                .iter_mut()
                .filter(|it| it.replica_assignment.is_some());
            for replica in assigned {
                replica.mark_provisional_events_unconfirmed(context);
                replica.drop_assignment(context);
            }
        }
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

    fn request_identity_reset(&mut self, cause: IdentityResetCause) {
        self.node_context
            .queued_actions
            .push(Action::ResetNodeIdentity { cause });
    }

    /// Advances the agreement on the next roster, or starts one if a change is due. Returns whether
    /// anything is pending.
    pub(super) fn advance_roster_change(&mut self) -> bool {
        self.roster_change_planner
            .observe_cluster(&self.node_context);
        self.node_context.overdue_voters = self
            .roster_change_planner
            .overdue_voters(&self.node_context);
        self.announce_roster();
        if self.roster_proposer.is_active() {
            self.advance_roster_proposal();
            return true;
        }
        if let Some(node) = self
            .roster_change_planner
            .prunable_provisional_voter(&self.node_context, &self.replicas)
        {
            self.remove_voter_locally(node);
            self.node_context.store_membership(None);
        }
        if self.roster_change_planner.is_change_due(&self.node_context) {
            // The proposal may have to wait for its backoff.
            self.start_roster_proposal();
            return true;
        }
        self.roster_change_planner
            .is_change_imminent(&self.node_context)
    }
}
