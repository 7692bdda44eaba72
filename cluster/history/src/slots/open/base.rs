//! Chooses the base log from which an epoch starts, and decides whether the epoch's assignment may
//! be installed.

use std::collections::BTreeMap;

use super::super::context::Context;
use super::super::rules::Rule;
use super::super::{EpochAssignment, NodeId, SealReport};

/// The starting point of a new epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BaseChoice {
    /// This node's log, which ends at this sequence number.
    Log(NodeId, u64),
    /// No log can be trusted, so the history is reset. Sequence numbers continue above this one.
    Reset(u64),
}

type SealReports = BTreeMap<NodeId, SealReport>;

fn latest_assignment(reports: &SealReports) -> Option<&EpochAssignment> {
    let assignments = reports
        .values()
        .filter_map(|report| report.assignment.as_ref());
    assignments.max_by_key(|assignment| assignment.epoch)
}

fn is_candidate(report: &SealReport, latest: Option<&EpochAssignment>, context: &Context) -> bool {
    let trusted = !report.suspect || !context.rules.is_enabled(Rule::ExcludeSuspectBase);
    let has = |assignment: &EpochAssignment| report.chain.contains_epoch(assignment.epoch);
    trusted && (latest.is_none_or(has) || !context.rules.is_enabled(Rule::BaseHasAssignment))
}

/// Rule *base*: among the logs that are not suspect and contain the latest assignment, chooses the
/// one with the latest epoch, then the longest.
pub(super) fn choose(reports: &SealReports, context: &Context) -> BaseChoice {
    let latest = latest_assignment(reports);
    let candidates = reports
        .iter()
        .filter(|(_, it)| is_candidate(it, latest, context));
    let base = candidates.max_by_key(|(node, report)| {
        let epoch = report.chain.last_epoch().unwrap_or_default();
        let epoch = if context.rules.is_enabled(Rule::PreferLatestEpochBase) {
            epoch
        } else {
            super::EpochId::default()
        };
        // On a tie, prefer the opener's own log, which needs no fetch.
        let own = **node == context.id;
        (
            epoch,
            report.end_seq,
            std::cmp::Reverse(report.complete_above),
            own,
        )
    });
    if let Some((node, report)) = base {
        return BaseChoice::Log(*node, report.end_seq);
    }
    let end = reports.values().map(|report| report.end_seq).max();
    BaseChoice::Reset(end.unwrap_or(0))
}

/// Rule *install*: returns whether installing is safe, meaning that no other branch can reach a
/// quorum and no quorum-committed branch can be lost.
pub(super) fn may_install(reports: &SealReports, context: &Context) -> bool {
    if !super::install::is_quorum_sealed(reports, context)
        && context.rules.is_enabled(Rule::QuorumSealed)
    {
        return false;
    }
    let Some(latest) = latest_assignment(reports) else {
        return true;
    };
    let strict = context.rules.is_enabled(Rule::ReplicaHasAssignment);
    // A replica whose log no longer has the assigned epoch counts as lost, even if it is no longer
    // suspect.
    let has = |report: &SealReport| {
        !report.suspect && (report.chain.contains_epoch(latest.epoch) || !strict)
    };
    let report = |node: &NodeId| reports.get(node).is_some_and(has);
    let is_lost = |node: &NodeId| {
        let is_removed = !context.is_voter(*node) && !context.is_alive(*node);
        reports.get(node).is_some_and(|it| !has(it))
            || is_removed
            || context.membership.forgotten.contains(node)
    };
    latest.replica_set.iter().any(report)
        || latest.replica_set.iter().all(is_lost)
        || !context.rules.is_enabled(Rule::ReplicaSealed)
}
