//! Chooses the base log from which an epoch starts, and decides whether the epoch's assignment may
//! be installed.

use std::collections::BTreeMap;

use super::super::context::NodeContext;
use super::super::rules::Rule;
use super::super::{EpochChain, EpochId, NodeId, ReplicaAssignment, SealedLogReport};

/// The starting point of a new epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BaseLogChoice {
    /// The log of the given node, which ends at the given sequence number.
    LogOfNode(NodeId, u64),
    /// The same for a log that ends before the assigned epoch, and needs a loss marker.
    StaleLogOfNode(NodeId, u64),
    /// A log that may have been rolled back. It needs a loss marker, but is no known loss.
    UnvouchedLogOfNode(NodeId, u64),
    /// An empty log, because no log qualifies.
    Empty {
        /// Sequence numbers continue above this one.
        end_seq: u64,
        /// Whether the slot had a history, which is now lost.
        is_reset: bool,
        /// The epoch to start the chain with; see [`EpochId::reset_marker`].
        marker: Option<EpochId>,
    },
}

type LogReportsByNode = BTreeMap<NodeId, SealedLogReport>;

fn latest_assignment(reports: &LogReportsByNode) -> Option<&ReplicaAssignment> {
    let assignments = reports
        .values()
        .filter_map(|report| report.assignment.as_ref());
    assignments.max_by_key(|assignment| assignment.epoch)
}

/// Returns whether a log has been reset since the slot's latest assignment.
pub(super) fn lacks_assigned_epoch(chain: &EpochChain, reports: &LogReportsByNode) -> bool {
    latest_assignment(reports).is_some_and(|it| !chain.contains_epoch(it.epoch))
}

/// Returns whether a node is neither a voter nor alive, or was forgotten.
fn is_removed(node: NodeId, context: &NodeContext) -> bool {
    (!context.is_voter(node) && !context.is_node_alive(node))
        || context.membership.forgotten_nodes.contains(&node)
}

/// Returns whether a majority of the voters has promised, so that any assignment has been reported.
fn has_majority_promised(reports: &LogReportsByNode, context: &NodeContext) -> bool {
    let voters = &context.membership.voters;
    voters.iter().filter(|it| reports.contains_key(it)).count() > voters.len() / 2
}

/// Returns whether an assignment's epoch can commit nothing more: one of its replicas has promised
/// the new epoch, or all were removed.
fn has_ended(
    assignment: &ReplicaAssignment,
    reports: &LogReportsByNode,
    context: &NodeContext,
) -> bool {
    let replicas = &assignment.replica_set;
    replicas.iter().any(|node| reports.contains_key(node))
        || replicas.iter().all(|node| is_removed(*node, context))
}

/// How a log relates to the latest assignment. Later variants are better bases.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Lineage {
    /// The log was reset while the assigned epoch may still have been committing events. Its clients
    /// do not know of those, so it serves only while that epoch's replicas are all unreachable.
    ConcurrentReset,
    /// The log got as far as this epoch before the assigned one, whose replicas are all unreachable.
    /// They may still have to copy its events, so it must not be emptied (rule *stale*).
    Stale(EpochId),
    /// The log was reset after the assigned epoch had ended.
    LaterReset,
    /// The log contains the assigned epoch, or the slot has no assignment.
    Assigned,
}

/// Classifies a log, or returns `None` if it cannot be the base.
fn lineage(
    chain: &EpochChain,
    reports: &LogReportsByNode,
    context: &NodeContext,
) -> Option<Lineage> {
    let is_enabled = |rule| context.enabled_rules.is_enabled(rule);
    let (first_epoch, _) = *chain.0.first()?;
    let missing = latest_assignment(reports).filter(|it| !chain.contains_epoch(it.epoch));
    let Some(missing) = missing.filter(|_| is_enabled(Rule::BaseLogHasAssignedEpoch)) else {
        return Some(Lineage::Assigned);
    };
    let mut epochs = chain.0.iter().map(|(epoch, _)| *epoch);
    if let Some(reached) = epochs.rfind(|it| *it < missing.epoch) {
        (!has_ended(missing, reports, context) && is_enabled(Rule::KeepStaleLog))
            .then_some(Lineage::Stale(reached))
    } else if !is_enabled(Rule::ContinueResetHistory) {
        None
    } else if first_epoch == missing.epoch.reset_marker()
        || !is_enabled(Rule::ResetMustFollowLostEpoch)
    {
        Some(Lineage::LaterReset)
    } else {
        (!has_ended(missing, reports, context)).then_some(Lineage::ConcurrentReset)
    }
}

/// Returns whether a log of the given lineage shows that no entries were rolled back (rule *absence*).
fn has_witness(of: Lineage, reports: &LogReportsByNode, context: &NodeContext) -> bool {
    let assigned = latest_assignment(reports).map_or_else(EpochId::default, |it| it.epoch);
    reports.values().any(|report| {
        let is_marked = report.epoch_chain.resumes_after_loss(assigned)
            && context.enabled_rules.is_enabled(Rule::MarkedLogIsNoWitness);
        !report.may_be_rolled_back
            && !is_marked
            && lineage(&report.epoch_chain, reports, context) == Some(of)
    })
}

/// Chooses the log from which a new epoch starts (rules *base*, *continue*, *stale* and *absence*). Of
/// the logs with the best lineage, the one with the latest epoch wins, then the longest.
///
/// `had_owner` says that the opener has seen a quorum-committed epoch of the slot. A node that joined
/// after that epoch began does not have its assignment.
pub(super) fn choose_base_log(
    reports: &LogReportsByNode,
    had_owner: bool,
    context: &NodeContext,
) -> BaseLogChoice {
    let candidates = reports.iter().filter_map(|(node, report)| {
        Some((
            lineage(&report.epoch_chain, reports, context)?,
            *node,
            report,
        ))
    });
    let prefers_latest = context
        .enabled_rules
        .is_enabled(Rule::PreferLogWithLatestEpoch);
    let base = candidates.max_by_key(|(lineage, node, report)| {
        (
            *lineage,
            report.epoch_chain.last_epoch().filter(|_| prefers_latest),
            report.end_seq,
            std::cmp::Reverse(report.complete_above_seq),
            // On a tie, prefer the opener's own log, which needs no fetch.
            *node == context.node_id,
        )
    });
    let latest = latest_assignment(reports);
    if let Some((lineage, node, report)) = base {
        let is_marked = latest.is_some_and(|it| report.epoch_chain.resumes_after_loss(it.epoch));
        return match lineage {
            Lineage::Stale(_) if !is_marked => BaseLogChoice::StaleLogOfNode(node, report.end_seq),
            _ if report.may_be_rolled_back && !has_witness(lineage, reports, context) => {
                BaseLogChoice::UnvouchedLogOfNode(node, report.end_seq)
            }
            _ => BaseLogChoice::LogOfNode(node, report.end_seq),
        };
    }
    let end_seq = reports
        .values()
        .map(|report| report.end_seq)
        .max()
        .unwrap_or(0);
    let misses_assignment =
        had_owner && !has_majority_promised(reports, context) && !context.is_roster_filling();
    let is_reset = latest.is_some() || end_seq > 0 || misses_assignment;
    // A forgotten voter may have been the only one of its majority that knew of an assignment.
    let may_lack_events = is_reset
        || !context.membership.forgotten_nodes.is_empty()
        || (context.is_standalone && !has_majority_promised(reports, context));
    BaseLogChoice::Empty {
        // A log that starts at 0 would prove to readers that no room has had earlier events.
        end_seq: end_seq.max(u64::from(may_lack_events)),
        is_reset,
        marker: latest
            .filter(|it| has_ended(it, reports, context))
            .map(|it| it.epoch.reset_marker()),
    }
}

/// Returns whether the epoch would start the slot's first log while the voters that have not promised
/// may have one.
pub(super) fn awaits_log_of_voters(
    reports: &LogReportsByNode,
    had_owner: bool,
    context: &NodeContext,
) -> bool {
    !context.is_standalone
        && !has_majority_promised(reports, context)
        && context
            .enabled_rules
            .is_enabled(Rule::FirstLogAwaitsMajority)
        && reports.contains_key(&context.node_id)
        && matches!(
            choose_base_log(reports, had_owner, context),
            BaseLogChoice::Empty {
                is_reset: false,
                ..
            }
        )
}

/// Returns whether a quorum may safely store the new epoch's assignment (rule *install*): no other
/// branch can reach a quorum, and no replica that may still have the history is awaited.
pub(super) fn is_safe_to_store_assignment(
    reports: &LogReportsByNode,
    context: &NodeContext,
) -> bool {
    if !super::install::has_quorum_promised(reports, context)
        && context
            .enabled_rules
            .is_enabled(Rule::AssignmentNeedsQuorumPromise)
    {
        return false;
    }
    let is_overdue = |node: &NodeId| {
        context.overdue_voters.contains(node)
            && context
                .enabled_rules
                .is_enabled(Rule::GiveUpOnOverdueReplica)
    };
    let is_awaited = |node: &NodeId| {
        !reports.contains_key(node) && !is_removed(*node, context) && !is_overdue(node)
    };
    let Some(latest) = latest_assignment(reports) else {
        return true;
    };
    let strict = context
        .enabled_rules
        .is_enabled(Rule::ReplicaMustHaveAssignedEpoch);
    let has_log = |node: &NodeId| {
        reports
            .get(node)
            .is_some_and(|it| it.epoch_chain.contains_epoch(latest.epoch) || !strict)
    };
    latest.replica_set.iter().any(has_log)
        || (has_ended(latest, reports, context) && !latest.replica_set.iter().any(is_awaited))
        || !context
            .enabled_rules
            .is_enabled(Rule::AssignmentNeedsReplicaPromise)
}
