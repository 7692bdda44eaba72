//! The policy for roster changes, modelled on Consul's autopilot: promote a node once it is stable,
//! and remove one that has left or was replaced, but go below the configured size only if the nodes
//! that stay could not otherwise admit replacements.

use std::collections::{BTreeMap, BTreeSet};

use super::super::NodeId;
use super::super::context::NodeContext;
use super::super::replica::SlotReplica;
use super::super::rules::Rule;

/// Time for which a node must be ready before it becomes a voter, unless a new cluster lacks voters.
const PROMOTE_TO_VOTER_AFTER_MS: u64 = 1000;
/// Time for which a voter must be dead before it counts as replaced. Removal is cheap, as the node
/// is promoted again if it returns, whereas dead voters use up the tolerance for failures.
const VOTER_REPLACEABLE_AFTER_MS: u64 = 2000;
/// Time to wait for a dead voter that may hold the last replica of a slot.
const LAST_REPLICA_GRACE_MS: u64 = 15_000;

/// State of a roster member that is not alive.
#[derive(Clone, Copy, Debug)]
struct VoterAbsence {
    since_ms: u64,
    /// Whether a voter has been added since the node died.
    has_replacement: bool,
}

/// Observes the other nodes over time and decides which roster change is due.
#[derive(Clone, Debug, Default)]
pub(in super::super) struct RosterChangePlanner {
    ready_since_ms: BTreeMap<NodeId, u64>,
    absent_voters: BTreeMap<NodeId, VoterAbsence>,
    /// The roster's members at the last observation.
    last_observed_voters: BTreeSet<NodeId>,
    /// Draining nodes that have asked to be removed, each with its boot.
    leaving_nodes: BTreeMap<NodeId, u64>,
}

impl RosterChangePlanner {
    pub(super) fn observe_cluster(&mut self, context: &NodeContext) {
        let now_ms = context.now.monotonic_ms;
        let is_ready = |node: &NodeId| {
            context.cluster_view.ready_nodes.contains(node) && context.is_node_alive(*node)
        };
        self.ready_since_ms.retain(|node, _| is_ready(node));
        for node in context
            .cluster_view
            .ready_nodes
            .iter()
            .filter(|node| is_ready(node))
        {
            self.ready_since_ms.entry(*node).or_insert(now_ms);
        }
        let counted = &context.membership.voters;
        let has_grown = !counted.is_subset(&self.last_observed_voters);
        // After a pause of this process, silence does not mean that a peer is dead.
        let is_absent =
            |node: &NodeId| !context.is_node_alive(*node) && !context.has_recently_resumed();
        self.absent_voters.retain(|node, absence| {
            absence.has_replacement |= has_grown;
            counted.contains(node) && is_absent(node)
        });
        for node in counted.iter().filter(|node| is_absent(node)) {
            self.absent_voters.entry(*node).or_insert(VoterAbsence {
                since_ms: now_ms,
                has_replacement: false,
            });
        }
        if self.last_observed_voters != *counted {
            self.last_observed_voters.clone_from(counted);
        }
        self.leaving_nodes
            .retain(|node, boot| context.is_boot_alive(*node, *boot));
    }

    /// Records that a draining node asks to be removed.
    pub(in super::super) fn record_removal_request(&mut self, node: NodeId, context: &NodeContext) {
        if let Some(boot) = context.cluster_view.boot_number_by_node.get(&node) {
            self.leaving_nodes.insert(node, *boot);
        }
    }

    /// Whether this node should propose a change now. Assignments are not considered yet, as only
    /// the first phase of the agreement brings them up to date.
    pub(super) fn is_change_due(&self, context: &NodeContext) -> bool {
        is_local_node_proposer(context) && self.voters_after_due_change(context, &[]).is_some()
    }

    /// Whether a change is likely to become due soon.
    pub(super) fn is_change_imminent(&self, context: &NodeContext) -> bool {
        let has_candidate = self.promotion_candidates(context).next().is_some();
        let is_removal_near = (!self.absent_voters.is_empty() || !self.leaving_nodes.is_empty())
            && (can_shrink_roster(context) || self.is_majority_leaving(context));
        context.membership.agreed_roster.is_some()
            && is_local_node_proposer(context)
            && (has_candidate || is_removal_near)
    }

    /// The voters after the next change, if one is due.
    pub(super) fn voters_after_due_change(
        &self,
        context: &NodeContext,
        replicas: &[SlotReplica],
    ) -> Option<BTreeSet<NodeId>> {
        let mut voters = context.membership.voters.clone();
        if context.membership.agreed_roster.as_ref()?.voters != voters {
            // Dropping the forgotten voters is a change of its own.
            return Some(voters);
        }
        let is_stable = |(_, since_ms): &(NodeId, u64)| {
            context.is_roster_filling()
                || context.now.monotonic_ms >= since_ms + PROMOTE_TO_VOTER_AFTER_MS
        };
        let stable = self.promotion_candidates(context).filter(is_stable);
        let stable = stable.map(|(node, _)| node);
        let at_once = match context
            .enabled_rules
            .is_enabled(Rule::ChangeOneVoterAtATime)
        {
            true => 1,
            false => usize::MAX,
        };
        let stable: Vec<NodeId> = stable.take(at_once).collect();
        match self.removable_voter(context, replicas) {
            Some(node) => drop(voters.remove(&node)),
            None if stable.is_empty() => return None,
            None => voters.extend(stable),
        }
        Some(voters)
    }

    /// Returns the ready nodes that are not voters, each with the time since which it has been
    /// ready.
    fn promotion_candidates<'a>(
        &'a self,
        context: &'a NodeContext,
    ) -> impl Iterator<Item = (NodeId, u64)> + 'a {
        let ready = self.ready_since_ms.iter().map(|(node, ms)| (*node, *ms));
        ready.filter(|(node, _)| {
            let roster = context.cluster_view.roster_by_node.get(node);
            !context.is_voter(*node) && roster.is_some_and(|roster| roster.is_agreed())
        })
    }

    /// Returns the voter to remove from the roster next, preferring a dead one to one that is
    /// leaving (rule *remove*).
    fn removable_voter(&self, context: &NodeContext, replicas: &[SlotReplica]) -> Option<NodeId> {
        let is_majority_leaving = self.is_majority_leaving(context);
        if !can_shrink_roster(context) && !is_majority_leaving {
            return None;
        }
        let dead = self.absent_voters.iter().find(|(node, absence)| {
            let absent_ms = context.now.monotonic_ms - absence.since_ms;
            // The nodes that a single node has just admitted do not replace it.
            let is_given_up = absence.has_replacement
                && absent_ms >= LAST_REPLICA_GRACE_MS
                && !is_only_replica_of_any_slot(**node, replicas);
            let is_needed = holds_any_slot(**node, replicas)
                && !is_given_up
                && context
                    .enabled_rules
                    .is_enabled(Rule::DelayLastReplicaRemoval);
            let is_obstructing = is_majority_leaving
                && absent_ms >= VOTER_REPLACEABLE_AFTER_MS
                && !holds_any_slot(**node, replicas.iter().filter(|it| !it.has_assigned_log()));
            absent_ms >= context.settings.remove_dead_voter_after_ms
                || is_obstructing
                || (self.is_dead_voter_replaced(absence, context) && !is_needed)
        });
        let remaining = context.membership.voters.len() as u64 - 1;
        let keeps_majority = context.live_voter_count > remaining / 2 + 1;
        let mut leaving = self.leaving_nodes.keys().filter(|_| keeps_majority);
        let leaving = leaving.find(|node| context.is_voter(**node));
        dead.map(|(node, _)| node).or(leaving).copied()
    }

    /// Whether a voter has handed over and would take the majority with it. Now is then the last
    /// chance to agree on a roster that the remaining nodes can add replacements to.
    fn is_majority_leaving(&self, context: &NodeContext) -> bool {
        self.leaving_nodes
            .keys()
            .any(|node| context.is_voter(*node))
            && context.is_minority(&self.ready_since_ms.keys().copied().collect())
    }

    /// Returns the voters that have been dead for [`LAST_REPLICA_GRACE_MS`].
    pub(super) fn overdue_voters(&self, context: &NodeContext) -> BTreeSet<NodeId> {
        let is_overdue =
            |it: &VoterAbsence| context.now.monotonic_ms >= it.since_ms + LAST_REPLICA_GRACE_MS;
        self.absent_voters
            .iter()
            .filter(|(_, it)| is_overdue(it))
            .map(|(node, _)| *node)
            .collect()
    }

    /// Whether a node is dead and the cluster has its configured size without it.
    fn is_dead_voter_replaced(&self, absence: &VoterAbsence, context: &NodeContext) -> bool {
        let ready = self.ready_since_ms.keys();
        let ready_voters = ready.filter(|node| context.is_voter(**node)).count();
        context.now.monotonic_ms >= absence.since_ms + VOTER_REPLACEABLE_AFTER_MS
            && ready_voters as u64 >= context.settings.cluster_size
    }
}

/// Whether this node is the one to propose changes: the first voter, preferably a ready one. Two
/// proposers at once only delay each other.
fn is_local_node_proposer(context: &NodeContext) -> bool {
    if !context.has_live_majority()
        && context
            .enabled_rules
            .is_enabled(Rule::RosterChangeNeedsMajority)
    {
        return false;
    }
    let voters = context.membership.voters.iter().copied();
    let able = voters.filter(|node| context.is_node_alive(*node));
    able.min_by_key(|node| !context.cluster_view.ready_nodes.contains(node))
        == Some(context.node_id)
}

fn can_shrink_roster(context: &NodeContext) -> bool {
    let floor = match context
        .enabled_rules
        .is_enabled(Rule::KeepMinimumRosterSize)
    {
        true => context.settings.cluster_size,
        false => 1,
    };
    context.membership.voters.len() as u64 > floor
}

/// Whether the node is a replica in the latest assignment of any slot.
fn holds_any_slot<'a>(node: NodeId, replicas: impl IntoIterator<Item = &'a SlotReplica>) -> bool {
    let mut assignments = replicas
        .into_iter()
        .filter_map(|it| it.replica_assignment.as_ref());
    assignments.any(|assignment| assignment.replica_set.contains(&node))
}

fn is_only_replica_of_any_slot(node: NodeId, replicas: &[SlotReplica]) -> bool {
    let mut assignments = replicas.iter().flat_map(|it| &it.replica_assignment);
    assignments.any(|assignment| assignment.replica_set == [node])
}
