//! Handover: a draining node learns from its successors when they no longer need it.

use std::collections::{BTreeMap, BTreeSet};

use super::context::Context;
use super::message::{HeldSlot, HoldingsReport};
use super::replica::{Role, SlotReplica};
use super::rules::Rule;
use super::{NodeId, SlotMessage, SlotNo, Slots};

/// Interval at which the successors are queried.
const QUERY_INTERVAL_MS: u64 = 200;
/// Time to wait for successors that went silent without draining.
const SILENT_SUCCESSOR_TIMEOUT_MS: u64 = 10_000;
/// Time without a request for entries after which a successor that cannot report is assumed to have
/// all of them.
const LEGACY_QUIET_MS: u64 = 1000;

/// The state of this node's handover.
#[derive(Clone, Debug, Default)]
pub(super) struct Handover {
    /// Time after which the node leaves the roster with slots still pending, rather than break the
    /// quorum.
    overdue_at_ms: u64,
    queried_at_ms: Option<u64>,
    /// When a peer last fetched entries.
    served_at_ms: u64,
    reports: BTreeMap<NodeId, HoldingsReport>,
    /// Nodes that were ready during the handover and have not drained since, each with the time at
    /// which it was last ready.
    successors: BTreeMap<NodeId, u64>,
    progress: HandoverProgress,
}

/// The remaining work of a handover.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HandoverProgress {
    /// Slots whose history the remaining nodes may not have in full.
    pub slots: Vec<SlotNo>,
    /// Number of events that this node has in those slots.
    pub events: usize,
    /// Rooms with events that were accepted without a quorum, and that no quorum has seen since.
    pub unconfirmed_rooms: usize,
    /// Whether the node still counts towards the quorum although it could be removed.
    pub awaits_removal: bool,
    /// Whether more waiting would achieve nothing.
    pub is_finished: bool,
}

impl Slots {
    /// Starts the handover, to finish by `deadline_ms`, unless it has already started. The node
    /// must no longer be ready.
    pub(crate) fn start_handover(&mut self, deadline_ms: u64) {
        let now_ms = self.context.now.monotonic_ms;
        self.context.is_idle = false;
        self.handover.get_or_insert(Handover {
            overdue_at_ms: deadline_ms - deadline_ms.saturating_sub(now_ms) / 4,
            served_at_ms: now_ms,
            ..Handover::default()
        });
    }

    /// The remaining work as of the last tick.
    pub(crate) fn handover_progress(&self) -> Option<&HandoverProgress> {
        Some(&self.handover.as_ref()?.progress)
    }

    /// Records that a peer is still fetching entries.
    pub(super) fn record_served(&mut self) {
        if let Some(handover) = &mut self.handover {
            handover.served_at_ms = self.context.now.monotonic_ms;
        }
    }

    pub(super) fn on_holdings_query(&mut self, from: NodeId, is_leaving: bool) {
        // Gossip may go from `ready` to `left` without showing the draining state in between.
        if let Some(boot) = self.context.view.boots.get(&from) {
            self.draining.insert(from, *boot);
        }
        if let Some(handover) = &mut self.handover {
            handover.successors.remove(&from);
        }
        if is_leaving {
            self.autopilot.record_leaving(from, &self.context);
        }
        // Only a successor's holdings matter.
        let is_ready = self.context.view.ready.contains(&self.context.id);
        let held = self.replicas.iter().filter(|_| is_ready);
        let report = HoldingsReport {
            roster: self.context.membership.roster_id(),
            cluster_size: self.context.settings.cluster_size,
            slots: held.filter_map(SlotReplica::held_slot).collect(),
        };
        self.context.send(from, 0, SlotMessage::Holdings { report });
    }

    pub(super) fn on_holdings(&mut self, from: NodeId, report: HoldingsReport) {
        if let Some(handover) = &mut self.handover {
            handover.reports.insert(from, report);
        }
    }

    pub(super) fn advance_handover(&mut self) {
        let context = &mut self.context;
        let handover = self.handover.as_mut();
        let ready = handover.map(|it| (it.track_successors(&self.draining, context), it));
        self.draining
            .retain(|node, boot| context.is_boot_alive(*node, *boot));
        let Some((ready, handover)) = ready else {
            return;
        };
        handover.progress = handover.assess(&ready, &self.replicas, context);
        let now_ms = context.now.monotonic_ms;
        if (handover.queried_at_ms).is_some_and(|at| now_ms < at + QUERY_INTERVAL_MS) {
            return;
        }
        handover.queried_at_ms = Some(now_ms);
        let ready_voters = ready.iter().filter(|node| context.is_in_roster(**node));
        let breaks_quorum = ready_voters.count() as u64 <= context.cluster_size() / 2;
        let is_leaving = !ready.is_empty()
            && (handover.progress.slots.is_empty()
                || (now_ms >= handover.overdue_at_ms && breaks_quorum));
        for node in context.live_nodes() {
            context.send(node, 0, SlotMessage::HoldingsQuery { is_leaving });
        }
    }
}

impl Handover {
    /// Updates the successors, and returns those that are ready now.
    fn track_successors(
        &mut self,
        draining: &BTreeMap<NodeId, u64>,
        context: &Context,
    ) -> BTreeSet<NodeId> {
        let stays = |node: &NodeId| *node != context.id && !draining.contains_key(node);
        let mut ready = context.live_nodes();
        ready.retain(|node| stays(node) && context.view.ready.contains(node));
        self.successors
            .retain(|node, _| stays(node) && !context.is_alive(*node));
        let now_ms = context.now.monotonic_ms;
        self.successors.extend(ready.iter().map(|it| (*it, now_ms)));
        self.reports.retain(|node, _| ready.contains(node));
        ready
    }

    /// Rule *hand-over*: computes the remaining work.
    fn assess(
        &self,
        ready: &BTreeSet<NodeId>,
        replicas: &[SlotReplica],
        context: &Context,
    ) -> HandoverProgress {
        let unconfirmed_rooms = replicas.iter().map(|it| it.unconfirmed.len()).sum();
        // If all nodes are draining, none takes over, and each keeps its history on its own disk.
        let has_successors = !self.successors.is_empty();
        let can_reach_quorum = context.has_quorum() && ready.len() > 1;
        let pending = replicas.iter().filter(|replica| {
            has_successors && !self.is_handed_over(replica, ready, can_reach_quorum, context)
        });
        let pending: Vec<&SlotReplica> = pending.collect();
        let events = pending
            .iter()
            .map(|replica| replica.log.readable_totals().0)
            .sum();
        let awaits_removal = !ready.is_empty() && self.awaits_removal(ready, context);
        let is_finished = if ready.is_empty() {
            let mut last_seen = self.successors.values();
            events == 0
                || last_seen.all(|ms| context.now.monotonic_ms >= ms + SILENT_SUCCESSOR_TIMEOUT_MS)
        } else {
            let can_confirm =
                can_reach_quorum && ready.iter().all(|it| context.supports_rosters(*it));
            pending.is_empty() && !awaits_removal && (unconfirmed_rooms == 0 || !can_confirm)
        };
        HandoverProgress {
            slots: pending.iter().map(|replica| replica.slot).collect(),
            events,
            unconfirmed_rooms,
            awaits_removal,
            is_finished,
        }
    }

    /// Whether successors own and follow the slot, with all of its history.
    fn is_handed_over(
        &self,
        replica: &SlotReplica,
        ready: &BTreeSet<NodeId>,
        can_reach_quorum: bool,
        context: &Context,
    ) -> bool {
        let Some((epoch, owner)) = replica.owner(context).filter(|it| ready.contains(&it.1)) else {
            return false;
        };
        if !context.rules.is_enabled(Rule::AwaitSuccessors) {
            return true;
        }
        let is_quiet = context.now.monotonic_ms >= self.served_at_ms + LEGACY_QUIET_MS;
        if !context.supports_rosters(owner) {
            return matches!(replica.role, Role::None) && is_quiet;
        }
        let report_of = |node: NodeId| {
            let slots = &self.reports.get(&node)?.slots;
            let at = slots.binary_search_by_key(&replica.slot, |it| it.slot);
            slots.get(at.ok()?).filter(|held| held.epoch == epoch)
        };
        let Some(held) = report_of(owner) else {
            return false;
        };
        let is_replicated = match held.follower {
            Some(follower) if !ready.contains(&follower) => false,
            Some(follower) if !context.supports_rosters(follower) => is_quiet,
            Some(follower) => report_of(follower).is_some(),
            None => ready.len() == 1,
        };
        // Without the latest assignment's epoch in its log, this node cannot help the slot regain a
        // quorum.
        let latest = replica.assignment.as_ref();
        let has_assignment =
            latest.is_some_and(|assignment| replica.log.chain.contains_epoch(assignment.epoch));
        is_replicated
            && (held.quorum_committed || !can_reach_quorum || !has_assignment || replica.suspect)
    }

    /// Whether this node can be removed from the roster, and a successor does not know that it is.
    fn awaits_removal(&self, ready: &BTreeSet<NodeId>, context: &Context) -> bool {
        let all_agree = || (context.live_nodes().iter()).all(|it| context.supports_rosters(*it));
        if !context.has_live_majority() || !all_agree() {
            return false;
        }
        let own = context.membership.roster_id();
        if !context.is_in_roster(context.id) {
            let knows = |node| {
                let report = self.reports.get(node);
                report.is_some_and(|report| !own.supersedes(report.roster))
            };
            return !ready.iter().all(knows);
        }
        let sizes = self.reports.values().map(|report| report.cluster_size);
        let size = sizes.fold(context.settings.cluster_size, u64::max);
        // Successors that are not voters yet are about to be promoted.
        let voters = context.membership.voters.union(ready).count() as u64;
        let can_agree = own.is_agreed() || ready.len() as u64 >= size;
        can_agree && voters > size && context.rules.is_enabled(Rule::AwaitRemoval)
    }
}

impl SlotReplica {
    /// Returns this node's role in the slot, if it has one and its backfill is complete.
    fn held_slot(&self) -> Option<HeldSlot> {
        let (epoch, follower, quorum_committed) = match &self.role {
            Role::Owner(owner_state) => (
                owner_state.epoch,
                owner_state.follower(),
                owner_state.quorum_committed,
            ),
            Role::Following(epoch) => (*epoch, None, false),
            _ => return None,
        };
        self.backfill.is_none().then_some(HeldSlot {
            slot: self.slot,
            epoch,
            follower,
            quorum_committed,
        })
    }
}
