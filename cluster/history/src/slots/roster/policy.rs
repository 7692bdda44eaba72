//! The policy for roster changes, modelled on Consul's autopilot: promote a node once it is stable,
//! and remove one that has left or was replaced, but never go below the configured size.

use std::collections::{BTreeMap, BTreeSet};

use super::super::NodeId;
use super::super::context::Context;
use super::super::replica::SlotReplica;
use super::super::rules::Rule;

/// Time for which a node must be ready before it becomes a voter.
const PROMOTE_AFTER_MS: u64 = 1000;
/// Time for which a voter must be dead before it counts as replaced. Removal is cheap, as the node
/// is promoted again if it returns, whereas dead voters use up the tolerance for failures.
const DEAD_AFTER_MS: u64 = 2000;
/// Time to wait for a replaced voter that may hold the last replica of a slot.
const LAST_COPY_GRACE_MS: u64 = 15_000;
/// Time for which the ready nodes must be the same before the first roster is proposed.
const BOOTSTRAP_AFTER_MS: u64 = 2000;

/// State of a roster member that is not alive.
#[derive(Clone, Copy, Debug)]
struct Absence {
    since_ms: u64,
    /// Whether a voter has been added since the node died.
    has_successor: bool,
}

/// Observes the other nodes over time and decides which roster change is due.
#[derive(Clone, Debug, Default)]
pub(in super::super) struct Autopilot {
    ready_since_ms: BTreeMap<NodeId, u64>,
    absent: BTreeMap<NodeId, Absence>,
    /// The roster's members at the last observation.
    voters: BTreeSet<NodeId>,
    /// Draining nodes that have asked to be removed, each with its boot.
    leaving: BTreeMap<NodeId, u64>,
}

impl Autopilot {
    pub(super) fn observe(&mut self, context: &Context) {
        let now_ms = context.now.monotonic_ms;
        let is_ready = |node: &NodeId| context.view.ready.contains(node) && context.is_alive(*node);
        self.ready_since_ms.retain(|node, _| is_ready(node));
        for node in context.view.ready.iter().filter(|node| is_ready(node)) {
            self.ready_since_ms.entry(*node).or_insert(now_ms);
        }
        let counted = &context.membership.voters;
        let has_grown = !counted.is_subset(&self.voters);
        // After a pause of this process, silence does not mean that a peer is dead.
        let is_absent = |node: &NodeId| !context.is_alive(*node) && !context.in_resume_grace();
        self.absent.retain(|node, absence| {
            absence.has_successor |= has_grown;
            counted.contains(node) && is_absent(node)
        });
        for node in counted.iter().filter(|node| is_absent(node)) {
            self.absent.entry(*node).or_insert(Absence {
                since_ms: now_ms,
                has_successor: false,
            });
        }
        if self.voters != *counted {
            self.voters.clone_from(counted);
        }
        self.leaving
            .retain(|node, boot| context.is_boot_alive(*node, *boot));
    }

    /// Records that a draining node asks to be removed.
    pub(in super::super) fn record_leaving(&mut self, node: NodeId, context: &Context) {
        if let Some(boot) = context.view.boots.get(&node) {
            self.leaving.insert(node, *boot);
        }
    }

    /// Whether this node should propose a change now. Assignments are not considered yet, as only
    /// the first phase of the agreement brings them up to date.
    pub(super) fn is_change_due(&self, context: &Context) -> bool {
        if !is_proposer(context) {
            return false;
        }
        match context.membership.agreed {
            Some(_) => self.next_voters(context, &[]).is_some(),
            None => {
                let mut since = self.ready_since_ms.values();
                can_bootstrap(context)
                    && since.all(|ms| context.now.monotonic_ms >= ms + BOOTSTRAP_AFTER_MS)
            }
        }
    }

    /// Whether a change is likely to become due soon.
    pub(super) fn is_change_imminent(&self, context: &Context) -> bool {
        let has_candidate = match context.membership.agreed {
            Some(_) => self.candidates(context).next().is_some(),
            None => can_bootstrap(context),
        };
        let is_removal_near = !self.absent.is_empty() || !self.leaving.is_empty();
        is_proposer(context) && (has_candidate || (is_removal_near && can_shrink(context)))
    }

    /// The voters after the next change, if one is due.
    pub(super) fn next_voters(
        &self,
        context: &Context,
        replicas: &[SlotReplica],
    ) -> Option<BTreeSet<NodeId>> {
        let mut voters = context.membership.voters.clone();
        if context.membership.agreed.as_ref()?.voters != voters {
            // Dropping the forgotten voters is a change of its own.
            return Some(voters);
        }
        let is_stable =
            |(_, since_ms): &(NodeId, u64)| context.now.monotonic_ms >= since_ms + PROMOTE_AFTER_MS;
        let stable = self.candidates(context).filter(is_stable);
        let stable = stable.map(|(node, _)| node);
        let at_once = match context.rules.is_enabled(Rule::SingleVoterChange) {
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

    /// Returns a replaced node that can be dropped from a provisional roster.
    pub(super) fn prunable_node(
        &self,
        context: &Context,
        replicas: &[SlotReplica],
    ) -> Option<NodeId> {
        if context.membership.agreed.is_some() || !context.has_quorum() || !can_shrink(context) {
            return None;
        }
        let mut absent = self.absent.iter();
        let found = absent.find(|(node, absence)| {
            self.is_replaced(absence, context) && !holds_slot(**node, replicas)
        });
        found.map(|(node, _)| *node)
    }

    /// Returns the ready nodes that are not voters, each with the time since which it has been
    /// ready.
    fn candidates<'a>(&'a self, context: &'a Context) -> impl Iterator<Item = (NodeId, u64)> + 'a {
        let ready = self.ready_since_ms.iter().map(|(node, ms)| (*node, *ms));
        ready.filter(|(node, _)| {
            let roster = context.view.rosters.get(node);
            !context.is_in_roster(*node) && roster.is_some_and(|roster| roster.is_agreed())
        })
    }

    /// Rule *remove*: returns the voter to remove next, preferring a dead one to one that is
    /// leaving.
    fn removable_voter(&self, context: &Context, replicas: &[SlotReplica]) -> Option<NodeId> {
        if !can_shrink(context) {
            return None;
        }
        let dead = self.absent.iter().find(|(node, absence)| {
            let absent_ms = context.now.monotonic_ms - absence.since_ms;
            let is_needed = holds_slot(**node, replicas)
                && !(absence.has_successor && absent_ms >= LAST_COPY_GRACE_MS)
                && context.rules.is_enabled(Rule::AwaitLastReplica);
            absent_ms >= context.settings.remove_after_ms
                || (self.is_replaced(absence, context) && !is_needed)
        });
        let remaining = context.membership.voters.len() as u64 - 1;
        let keeps_majority = context.live_voters > remaining / 2 + 1;
        let mut leaving = self.leaving.keys().filter(|_| keeps_majority);
        let leaving = leaving.find(|node| context.is_in_roster(**node));
        dead.map(|(node, _)| node).or(leaving).copied()
    }

    /// Whether a node is dead and the cluster has its configured size without it.
    fn is_replaced(&self, absence: &Absence, context: &Context) -> bool {
        let ready = self.ready_since_ms.keys();
        let ready_voters = ready.filter(|node| context.is_in_roster(**node)).count();
        context.now.monotonic_ms >= absence.since_ms + DEAD_AFTER_MS
            && ready_voters as u64 >= context.settings.cluster_size
    }
}

/// Whether this node is the one to propose changes: the first voter, preferably a ready one. Two
/// proposers at once only delay each other.
fn is_proposer(context: &Context) -> bool {
    if !context.has_live_majority() && context.rules.is_enabled(Rule::RosterMajority) {
        return false;
    }
    let voters = context.membership.voters.iter().copied();
    let able = voters.filter(|node| context.is_alive(*node) && context.supports_rosters(*node));
    able.min_by_key(|node| !context.view.ready.contains(node)) == Some(context.id)
}

fn can_shrink(context: &Context) -> bool {
    let floor = match context.rules.is_enabled(Rule::KeepMinimumSize) {
        true => context.settings.cluster_size,
        false => 1,
    };
    context.membership.voters.len() as u64 > floor
}

/// Whether enough nodes are ready for the first roster, and all of them support agreed rosters.
fn can_bootstrap(context: &Context) -> bool {
    let nodes = context.live_nodes();
    let ready = nodes
        .iter()
        .filter(|node| context.view.ready.contains(node));
    ready.count() as u64 >= context.settings.cluster_size
        && context.membership.voters.len() > 1
        && nodes.iter().all(|node| context.supports_rosters(*node))
        && !context.sees_agreed_roster()
}

/// Whether the node is a replica in the latest assignment of any slot.
fn holds_slot(node: NodeId, replicas: &[SlotReplica]) -> bool {
    let mut assignments = replicas.iter().filter_map(|it| it.assignment.as_ref());
    assignments.any(|assignment| assignment.replica_set.contains(&node))
}
