//! Handover: a draining node learns from its successors when they no longer need it.

use std::collections::{BTreeMap, BTreeSet};

use super::context::NodeContext;
use super::message::{HeldSlot, HeldSlotsReport};
use super::replica::{ReplicaRole, SlotReplica};
use super::resend::ResendTimers;
use super::rules::Rule;
use super::{NodeId, SlotMessage, SlotNo, SlotProtocol};

/// Interval at which the successors are queried.
const HELD_SLOTS_QUERY_INTERVAL_MS: u64 = 200;
/// Time to wait for successors that went silent without draining.
const SILENT_SUCCESSOR_TIMEOUT_MS: u64 = 10_000;

/// The state of this node's handover.
#[derive(Clone, Debug, Default)]
pub(super) struct SlotHandover {
    /// Time after which the node leaves the roster with slots still pending, rather than break the
    /// quorum.
    forced_leave_at_ms: u64,
    last_query_at_ms: Option<u64>,
    /// Timers of the unanswered queries.
    query_timers: ResendTimers,
    held_slots_by_successor: BTreeMap<NodeId, HeldSlotsReport>,
    /// Nodes that may take over and have not drained, each with the time at which it was last seen.
    successor_last_seen_at_ms: BTreeMap<NodeId, u64>,
    progress: HandoverProgress,
    /// The last request before the latest call to start the handover.
    last_request_id: u64,
}

/// The remaining work of a handover.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HandoverProgress {
    /// Slots whose history the remaining nodes may not have in full.
    pub pending_slots: Vec<SlotNo>,
    /// Number of events that this node stores in the slots that are not handed over yet.
    pub pending_event_count: usize,
    /// Rooms with events that were accepted without a quorum, and that no quorum has seen since.
    pub unconfirmed_room_count: usize,
    /// Whether the node still counts towards the quorum although it could be removed.
    pub awaits_roster_removal: bool,
    /// Whether the handover is over: it is complete, or more waiting would achieve nothing.
    pub is_finished: bool,
}

impl SlotProtocol {
    /// Starts the handover, to finish by `deadline_ms`, unless it has already started. The node
    /// must no longer be ready.
    pub(crate) fn start_handover(&mut self, deadline_ms: u64) {
        let now_ms = self.node_context.now.monotonic_ms;
        self.node_context.is_idle = false;
        let handover = self.slot_handover.get_or_insert(SlotHandover {
            forced_leave_at_ms: deadline_ms - deadline_ms.saturating_sub(now_ms) / 4,
            ..SlotHandover::default()
        });
        handover.last_request_id = self.id_generator.next_id();
    }

    /// Returns the handover's remaining work as of the last tick, or `None` if this node is not
    /// draining.
    pub(crate) fn handover_progress(&self) -> Option<&HandoverProgress> {
        Some(&self.slot_handover.as_ref()?.progress)
    }

    /// Stops waiting for a peer that is also shutting down, as opposed to one that went silent.
    pub(super) fn dismiss_successor(&mut self, node: NodeId) {
        if let Some(handover) = &mut self.slot_handover {
            handover.successor_last_seen_at_ms.remove(&node);
        }
    }

    pub(super) fn on_held_slots_query(&mut self, from: NodeId, is_leaving: bool) {
        // Gossip may go from `ready` to `left` without showing the draining state in between.
        if let Some(boot) = self
            .node_context
            .cluster_view
            .boot_number_by_node
            .get(&from)
        {
            self.draining_nodes.insert(from, *boot);
        }
        self.dismiss_successor(from);
        if is_leaving {
            self.roster_change_planner
                .record_removal_request(from, &self.node_context);
        }
        // Only a successor's holdings matter.
        let is_ready = self
            .node_context
            .cluster_view
            .ready_nodes
            .contains(&self.node_context.node_id);
        let held = self.replicas.iter().filter(|_| is_ready);
        let report = HeldSlotsReport {
            roster_id: self.node_context.membership.roster_id(),
            cluster_size: self.node_context.settings.cluster_size,
            held_slots: held.filter_map(SlotReplica::to_held_slot).collect(),
        };
        self.node_context
            .send_message(from, 0, SlotMessage::HeldSlotsResponse { report });
    }

    pub(super) fn on_held_slots_report(&mut self, from: NodeId, report: HeldSlotsReport) {
        if let Some(handover) = &mut self.slot_handover {
            handover.held_slots_by_successor.insert(from, report);
            handover.query_timers.on_answered(from);
        }
    }

    pub(super) fn advance_handover(&mut self) {
        let context = &mut self.node_context;
        let handover = self.slot_handover.as_mut();
        let ready = handover.map(|it| {
            (
                it.update_ready_successors(&self.draining_nodes, context),
                it,
            )
        });
        self.draining_nodes
            .retain(|node, boot| context.is_boot_alive(*node, *boot));
        let Some((ready, handover)) = ready else {
            return;
        };
        handover.progress = handover.compute_progress(&ready, &self.replicas, context);
        let now_ms = context.now.monotonic_ms;
        if self
            .requests
            .has_retried_emit_up_to(handover.last_request_id)
        {
            // Retries that cannot finish in time must become gaps while this node can still report them.
            self.requests.gives_up_retries |= now_ms >= handover.forced_leave_at_ms
                || (ready.is_empty() && handover.progress.is_finished);
            handover.progress.is_finished = false;
        }
        if (handover.last_query_at_ms).is_some_and(|at| now_ms < at + HELD_SLOTS_QUERY_INTERVAL_MS)
        {
            return;
        }
        handover.last_query_at_ms = Some(now_ms);
        let ready_voters = ready.iter().filter(|node| context.is_voter(**node));
        let breaks_quorum = ready_voters.count() as u64 <= context.cluster_size() / 2;
        let requests_roster_removal = !ready.is_empty()
            && (handover.progress.pending_slots.is_empty()
                || (now_ms >= handover.forced_leave_at_ms && breaks_quorum));
        for node in context.live_nodes() {
            if !handover.query_timers.poll(node, context) {
                continue;
            }
            context.send_message(
                node,
                0,
                SlotMessage::HeldSlotsQuery {
                    requests_roster_removal,
                },
            );
        }
    }
}

impl SlotHandover {
    /// Updates the successors, and returns those that are ready now.
    fn update_ready_successors(
        &mut self,
        draining: &BTreeMap<NodeId, u64>,
        context: &NodeContext,
    ) -> BTreeSet<NodeId> {
        let stays = |node: &NodeId| *node != context.node_id && !draining.contains_key(node);
        let is_ready = |node: &NodeId| context.cluster_view.ready_nodes.contains(node);
        // The only voter has the only copies, so it also waits for nodes that are still starting.
        let is_only_voter = context.membership.voters.iter().eq([&context.node_id]);
        let mut successors = context.live_nodes();
        successors.retain(|node| stays(node) && (is_ready(node) || is_only_voter));
        self.successor_last_seen_at_ms
            .retain(|node, _| stays(node) && !context.is_node_alive(*node));
        let now_ms = context.now.monotonic_ms;
        self.successor_last_seen_at_ms
            .extend(successors.iter().map(|it| (*it, now_ms)));
        let ready: BTreeSet<NodeId> = successors.into_iter().filter(is_ready).collect();
        self.held_slots_by_successor
            .retain(|node, _| ready.contains(node));
        ready
    }

    /// Computes what remains to be done before this draining node can stop (rule *hand-over*).
    fn compute_progress(
        &self,
        ready: &BTreeSet<NodeId>,
        replicas: &[SlotReplica],
        context: &NodeContext,
    ) -> HandoverProgress {
        let unconfirmed_room_count = replicas.iter().map(|it| it.unconfirmed_events.len()).sum();
        // If all nodes are draining, none takes over, and each keeps its history on its own disk.
        let has_successors = !self.successor_last_seen_at_ms.is_empty();
        // The first voters of a new cluster stay until they have promoted their successors.
        let is_about_to_have_quorum = context.is_roster_filling()
            && context.has_live_majority()
            && ready.len() as u64 >= context.cluster_size() / 2;
        let can_reach_quorum = (context.has_quorum() || is_about_to_have_quorum) && ready.len() > 1;
        let pending = replicas.iter().filter(|replica| {
            has_successors && !self.is_slot_handed_over(replica, ready, can_reach_quorum, context)
        });
        let pending: Vec<&SlotReplica> = pending.collect();
        let pending_event_count = pending
            .iter()
            .map(|replica| replica.log.readable_event_count())
            .sum();
        let awaits_roster_removal = !ready.is_empty() && self.awaits_roster_removal(ready, context);
        let is_finished = if ready.is_empty() {
            let mut last_seen = self.successor_last_seen_at_ms.values();
            pending_event_count == 0
                || last_seen.all(|ms| context.now.monotonic_ms >= ms + SILENT_SUCCESSOR_TIMEOUT_MS)
        } else {
            pending.is_empty()
                && !awaits_roster_removal
                && (unconfirmed_room_count == 0 || !can_reach_quorum)
        };
        HandoverProgress {
            pending_slots: pending.iter().map(|replica| replica.slot).collect(),
            pending_event_count,
            unconfirmed_room_count,
            awaits_roster_removal,
            is_finished,
        }
    }

    /// Returns whether the nodes that take over from this one own and follow the slot, with all of
    /// its history.
    fn is_slot_handed_over(
        &self,
        replica: &SlotReplica,
        ready: &BTreeSet<NodeId>,
        can_reach_quorum: bool,
        context: &NodeContext,
    ) -> bool {
        let Some((epoch, owner)) = replica
            .presumed_owner(context)
            .filter(|it| ready.contains(&it.1))
        else {
            return false;
        };
        if !context
            .enabled_rules
            .is_enabled(Rule::DrainAwaitsSuccessorCatchUp)
        {
            return true;
        }
        let report_of = |node: NodeId| {
            let slots = &self.held_slots_by_successor.get(&node)?.held_slots;
            let at = slots.binary_search_by_key(&replica.slot, |it| it.slot);
            slots.get(at.ok()?).filter(|held| held.epoch == epoch)
        };
        let Some(held) = report_of(owner) else {
            return false;
        };
        let is_replicated = match held.follower {
            Some(follower) => ready.contains(&follower) && report_of(follower).is_some(),
            None => ready.len() == 1,
        };
        // Without the latest assignment's epoch in its log, this node cannot help the slot regain a
        // quorum.
        is_replicated && (held.quorum_committed || !can_reach_quorum || !replica.has_assigned_log())
    }

    /// Returns whether this draining node must still wait for its removal from the roster: it can
    /// be removed, or it has been and a successor does not know yet.
    fn awaits_roster_removal(&self, ready: &BTreeSet<NodeId>, context: &NodeContext) -> bool {
        if !context.has_live_majority() {
            return false;
        }
        let own = context.membership.roster_id();
        if !context.is_voter(context.node_id) {
            let knows = |node| {
                let report = self.held_slots_by_successor.get(node);
                report.is_some_and(|report| !own.supersedes(report.roster_id))
            };
            return !ready.iter().all(knows);
        }
        let sizes = self
            .held_slots_by_successor
            .values()
            .map(|report| report.cluster_size);
        let size = sizes.fold(context.settings.cluster_size, u64::max);
        // Successors that are not voters yet are about to be promoted.
        let voters = context.membership.voters.union(ready).count() as u64;
        // The wait is limited, because dead voters can make the removal impossible.
        let takes_majority =
            context.is_minority(ready) && context.now.monotonic_ms < self.forced_leave_at_ms;
        (voters > size || takes_majority)
            && context
                .enabled_rules
                .is_enabled(Rule::DrainAwaitsRosterRemoval)
    }
}

impl SlotReplica {
    /// Returns this node's role in the slot, if it has one and its backfill is complete.
    fn to_held_slot(&self) -> Option<HeldSlot> {
        let (epoch, follower, quorum_committed) = match &self.role {
            ReplicaRole::Owner(owner_state) => (
                owner_state.epoch,
                owner_state.follower(),
                owner_state.quorum_committed,
            ),
            ReplicaRole::Following(epoch) => (*epoch, None, false),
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
