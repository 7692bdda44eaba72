//! Chooses the base log from which an epoch starts, and decides whether the epoch's assignment may
//! be installed.

use std::collections::BTreeMap;

use super::super::context::NodeContext;
use super::super::rules::Rule;
use super::super::{NodeId, ReplicaAssignment, SealedLogReport};

/// The starting point of a new epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BaseLogChoice {
    /// The log of the given node, which ends at the given sequence number.
    LogOfNode(NodeId, u64),
    /// No log can be trusted, so the history is reset. Sequence numbers continue above this one.
    ResetHistory(u64),
}

type LogReportsByNode = BTreeMap<NodeId, SealedLogReport>;

fn latest_assignment(reports: &LogReportsByNode) -> Option<&ReplicaAssignment> {
    let assignments = reports
        .values()
        .filter_map(|report| report.assignment.as_ref());
    assignments.max_by_key(|assignment| assignment.epoch)
}

fn is_base_log_candidate(
    report: &SealedLogReport,
    latest: Option<&ReplicaAssignment>,
    context: &NodeContext,
) -> bool {
    let trusted = !report.may_have_lost_entries
        || !context
            .enabled_rules
            .is_enabled(Rule::NeverUseSuspectLogAsBase);
    let has = |assignment: &ReplicaAssignment| report.epoch_chain.contains_epoch(assignment.epoch);
    trusted
        && (latest.is_none_or(has)
            || !context
                .enabled_rules
                .is_enabled(Rule::BaseLogHasAssignedEpoch))
}

/// Chooses the log from which a new epoch starts (rule *base*). Of the logs that are not suspect
/// and contain the latest assignment's epoch, the one with the latest epoch wins, then the longest.
pub(super) fn choose_base_log(reports: &LogReportsByNode, context: &NodeContext) -> BaseLogChoice {
    let latest = latest_assignment(reports);
    let candidates = reports
        .iter()
        .filter(|(_, it)| is_base_log_candidate(it, latest, context));
    let base = candidates.max_by_key(|(node, report)| {
        let epoch = report.epoch_chain.last_epoch().unwrap_or_default();
        let epoch = if context
            .enabled_rules
            .is_enabled(Rule::PreferLogWithLatestEpoch)
        {
            epoch
        } else {
            super::EpochId::default()
        };
        // On a tie, prefer the opener's own log, which needs no fetch.
        let own = **node == context.node_id;
        (
            epoch,
            report.end_seq,
            std::cmp::Reverse(report.complete_above_seq),
            own,
        )
    });
    if let Some((node, report)) = base {
        return BaseLogChoice::LogOfNode(*node, report.end_seq);
    }
    let end = reports.values().map(|report| report.end_seq).max();
    BaseLogChoice::ResetHistory(end.unwrap_or(0))
}

/// Returns whether a quorum may safely store the new epoch's assignment (rule *install*): no other
/// branch can reach a quorum, and no quorum-committed branch can be lost.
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
    let Some(latest) = latest_assignment(reports) else {
        return true;
    };
    let strict = context
        .enabled_rules
        .is_enabled(Rule::ReplicaMustHaveAssignedEpoch);
    // A replica whose log no longer has the assigned epoch counts as lost, even if it is no longer
    // suspect.
    let has = |report: &SealedLogReport| {
        !report.may_have_lost_entries
            && (report.epoch_chain.contains_epoch(latest.epoch) || !strict)
    };
    let report = |node: &NodeId| reports.get(node).is_some_and(has);
    let is_lost = |node: &NodeId| {
        let is_removed = !context.is_voter(*node) && !context.is_node_alive(*node);
        reports.get(node).is_some_and(|it| !has(it))
            || is_removed
            || context.membership.forgotten_nodes.contains(node)
    };
    latest.replica_set.iter().any(report)
        || latest.replica_set.iter().all(is_lost)
        || !context
            .enabled_rules
            .is_enabled(Rule::AssignmentNeedsReplicaPromise)
}
