//! Failover, on the side of the node that opens a new epoch of a slot.
//!
//! The opener collects promises (seal), chooses and fetches the base log, recruits a follower, has
//! a quorum store the assignment (install), and then owns the slot.

mod base;
mod install;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use base::BaseLogChoice;
use tidings_util::backoff::Backoff;

use super::{
    Action, EpochId, NodeId, OwnershipClaim, SealedLogReport, SlotMessage, SlotNo,
    context::{NodeContext, WriteContinuation},
    fetch::{FetchProgress, FetchedChunk, LogFetch},
    log::{LogWrite, SnapshotCursor},
    replica::{ReplicaRole, SlotReplica},
    resend::ResendTimers,
    rules::Rule,
};

/// Upper bounds of the random delays between attempts to open an epoch.
const OPEN_BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_millis(6400));

/// Time to wait for the promises of all live nodes.
const COLLECT_PROMISES_TIMEOUT_MS: u64 = 3000;
/// Minimum timeout of each step after the promises.
const MIN_STEP_TIMEOUT_MS: u64 = 1000;
/// Timeout of each later step as a multiple of the time that the promises took, up to
/// [`COLLECT_PROMISES_TIMEOUT_MS`]. With a fixed timeout, nodes that are short of CPU would time
/// out and start over forever.
const STEP_TIMEOUT_ROUND_TRIPS: u64 = 4;

/// The current step of an `EpochOpenAttempt`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum EpochOpenStage {
    /// Collecting promises.
    #[default]
    CollectingPromises,
    /// Fetching the base log.
    FetchingBaseLog,
    /// Storing the base log here and at the follower.
    ReplicatingBaseLog,
    /// Waiting for a quorum to store the assignment.
    StoringAssignment,
}

/// State of one attempt to open an epoch.
#[derive(Clone, Debug, Default)]
pub(super) struct EpochOpenAttempt {
    pub(super) epoch: EpochId,
    started_at_ms: u64,
    stage: EpochOpenStage,
    stage_started_at_ms: u64,
    /// Timeout of each stage that follows the collection of promises.
    step_timeout_ms: u64,
    /// Timers of the current stage's requests.
    resend_timers: ResendTimers,
    log_reports_by_node: BTreeMap<NodeId, SealedLogReport>,
    base_log_fetch: Option<LogFetch>,
    /// Highest sequence number of the base log.
    base_log_end_seq: u64,
    resets_history: bool,
    /// Whether the base log needs a loss marker (rules *stale* and *absence*).
    needs_loss_marker: bool,
    /// Whether the assignment may be stored, as decided together with the base log.
    may_store_assignment: bool,
    /// Whether the opener has flushed the base log.
    is_base_log_stored: bool,
    follower: Option<NodeId>,
    /// Cursor of the follower's latest fetch, if it has begun, to detect its progress.
    follower_fetch_cursor: Option<Option<SnapshotCursor>>,
    is_follower_ready: bool,
    nodes_that_stored_assignment: BTreeSet<NodeId>,
}

fn has_quorum_committed_claim(claims: &BTreeMap<NodeId, OwnershipClaim>) -> bool {
    claims.values().any(|it| it.quorum_committed)
}

impl SlotReplica {
    /// Starts opening the slot with an epoch above all known ones.
    pub(super) fn start_opening_epoch(&mut self, context: &mut NodeContext) {
        self.give_up_role(context);
        let agreed = context.membership.agreed_roster.as_ref();
        let floor = agreed.filter(|_| {
            context
                .enabled_rules
                .is_enabled(Rule::EpochsExceedEarlierPromises)
        });
        let floor = floor.map_or(0, |roster| roster.epoch_counter_floor);
        let epoch = EpochId {
            counter: self
                .max_epoch_counter
                .max(self.promised_epoch.counter)
                .max(floor)
                + 1,
            random_tiebreaker: context.epoch_tiebreaker(),
        };
        self.raise_max_epoch_counter(epoch);
        context.queued_actions.push(Action::SlotOpenStarted {
            slot: self.slot,
            epoch,
        });
        self.role = ReplicaRole::OpeningEpoch(Box::new(EpochOpenAttempt {
            epoch,
            started_at_ms: context.now.monotonic_ms,
            stage_started_at_ms: context.now.monotonic_ms,

            ..EpochOpenAttempt::default()
        }));
        self.send_seal_log_requests(context);
    }

    fn open_attempt_mut(&mut self, epoch: EpochId) -> Option<&mut EpochOpenAttempt> {
        match &mut self.role {
            ReplicaRole::OpeningEpoch(opening) if opening.epoch == epoch => Some(opening),
            _ => None,
        }
    }

    fn send_seal_log_requests(&mut self, context: &mut NodeContext) {
        let ReplicaRole::OpeningEpoch(opening) = &mut self.role else {
            return;
        };
        let mut missing = opening.nodes_without_promise(context);
        missing.retain(|node| opening.resend_timers.poll(*node, context));
        for node in missing {
            context.send_message(
                node,
                self.slot,
                SlotMessage::SealLogRequest {
                    epoch: opening.epoch,
                },
            );
        }
    }

    pub(super) fn on_seal_log_ack(
        &mut self,
        from: NodeId,
        epoch: EpochId,
        mut report: SealedLogReport,
        context: &mut NodeContext,
    ) {
        if context.membership.forgotten_nodes.contains(&from) {
            return;
        }
        let Some(opening) = self.open_attempt_mut(epoch) else {
            return;
        };
        if opening.stage != EpochOpenStage::CollectingPromises {
            return;
        }
        let (own, theirs) = (
            context.membership.roster_id(),
            report.quorum_basis.roster_id(),
        );
        if theirs != own
            && context
                .enabled_rules
                .is_enabled(Rule::IgnoreOtherRosterPromises)
        {
            let is_behind = own.supersedes(theirs);
            if theirs.supersedes(own) || (is_behind && context.is_voter(from)) {
                // Rule *fence*: try again once both have the same roster.
                context.send_roster(from);
                return self.abort_open_attempt(context);
            }
            if theirs.is_from_other_cluster_than(own) || (is_behind && !theirs.is_agreed()) {
                // The node's history belongs to another cluster.
                report = SealedLogReport {
                    quorum_basis: report.quorum_basis,
                    ..SealedLogReport::default()
                };
            }
        }
        opening.log_reports_by_node.insert(from, report);
        self.advance_open_attempt(context);
    }

    /// Handles the rejection of an epoch by aborting the open attempt or the catch-up. Another node
    /// opens the slot, or this one retries later.
    pub(super) fn on_epoch_rejected(
        &mut self,
        epoch: EpochId,
        promise: EpochId,
        context: &mut NodeContext,
    ) {
        self.raise_max_epoch_counter(promise);
        if self.open_attempt_mut(epoch).is_some() {
            self.abort_open_attempt(context);
        } else {
            self.abort_catch_up(epoch);
        }
    }

    fn abort_open_attempt(&mut self, context: &mut NodeContext) {
        self.role = ReplicaRole::None;
        self.start_open_backoff(context);
        context
            .queued_actions
            .push(Action::SlotOpenAborted { slot: self.slot });
    }

    /// Delays the next attempt by a randomized exponential backoff.
    pub(super) fn start_open_backoff(&mut self, context: &mut NodeContext) {
        self.failed_open_attempts += 1;
        let max_backoff_ms = OPEN_BACKOFF
            .nth_delay(self.failed_open_attempts)
            .as_millis() as u64;
        self.open_backoff_until_ms =
            context.now.monotonic_ms + 50 + context.next_random() % max_backoff_ms;
    }

    /// Moves to the next stage if the current one is complete or has timed out, and resends
    /// requests otherwise.
    pub(super) fn advance_open_attempt(&mut self, context: &mut NodeContext) {
        let ReplicaRole::OpeningEpoch(opening) = &mut self.role else {
            return;
        };
        let had_owner = has_quorum_committed_claim(&self.peer_ownership_claims);
        if context.was_paused_since(opening.started_at_ms) || context.outage.awaits_quorum {
            // Meanwhile, other nodes have opened the slot without this one, or are about to.
            return self.abort_open_attempt(context);
        }
        let (since_ms, step_timeout_ms) = (opening.stage_started_at_ms, opening.step_timeout_ms);
        match opening.stage {
            EpochOpenStage::CollectingPromises
                if base::awaits_log_of_voters(&opening.log_reports_by_node, had_owner, context) =>
            {
                // When a voter arrives, it gets the full time for its promise.
                opening.stage_started_at_ms = context.now.monotonic_ms;
                self.send_seal_log_requests(context);
            }
            EpochOpenStage::CollectingPromises => {
                let missing = opening.nodes_without_promise(context);
                let all = missing.is_empty();
                let own = opening.log_reports_by_node.contains_key(&context.node_id);
                let enough = install::has_quorum_promised(&opening.log_reports_by_node, context)
                    || !(context.has_recently_resumed() || context.is_in_grace_period());
                let is_late = context.now.monotonic_ms >= since_ms + COLLECT_PROMISES_TIMEOUT_MS;
                if is_late && opening.needs_slow_promise(self.slot, &missing, context) {
                    self.send_seal_log_requests(context);
                } else if own
                    && enough
                    && (all
                        || context.have_all_timed_out(
                            &missing,
                            since_ms,
                            COLLECT_PROMISES_TIMEOUT_MS,
                        ))
                {
                    let is_measured = all
                        && context
                            .enabled_rules
                            .is_enabled(Rule::AdaptEpochOpenTimeout);
                    let waited = context.now.monotonic_ms.saturating_sub(since_ms);
                    let round_trip_ms = if is_measured { waited } else { 0 };
                    opening.step_timeout_ms = (STEP_TIMEOUT_ROUND_TRIPS * round_trip_ms)
                        .clamp(MIN_STEP_TIMEOUT_MS, COLLECT_PROMISES_TIMEOUT_MS);
                    self.choose_base_log(context);
                } else if context.have_all_timed_out(
                    &missing,
                    since_ms,
                    2 * COLLECT_PROMISES_TIMEOUT_MS,
                ) {
                    self.abort_open_attempt(context);
                } else {
                    self.send_seal_log_requests(context);
                }
            }
            EpochOpenStage::FetchingBaseLog => match &mut opening.base_log_fetch {
                Some(it) if !it.has_timed_out(step_timeout_ms, context) => {
                    it.resend_if_due(self.slot, &self.log, context);
                }
                _ => self.abort_open_attempt(context),
            },
            EpochOpenStage::ReplicatingBaseLog if opening.is_base_log_stored => {
                if opening.is_follower_ready
                    || opening
                        .follower
                        .is_none_or(|it| context.has_timed_out(it, since_ms, step_timeout_ms))
                {
                    self.start_storing_assignment(context);
                } else {
                    self.send_follow_request(context);
                }
            }
            EpochOpenStage::StoringAssignment => {
                let stored = opening.nodes_that_stored_assignment.iter();
                let stored_count = stored.filter(|it| context.is_voter(**it)).count();
                let quorum = install::quorum_size(&opening.log_reports_by_node, context) as usize;
                let enough = stored_count >= quorum
                    || !context
                        .enabled_rules
                        .is_enabled(Rule::CommitNeedsAssignmentQuorum);
                let missing = opening.nodes_without_assignment(context);
                if enough
                    || context.have_all_timed_out(&missing, since_ms, step_timeout_ms)
                        && stored_count + slow_voters(&missing, since_ms, context).len() < quorum
                {
                    self.finish_opening_epoch(enough, context);
                } else {
                    self.send_store_assignment_requests(context);
                }
            }
            EpochOpenStage::ReplicatingBaseLog => {}
        }
    }

    fn enter_open_stage(&mut self, stage: EpochOpenStage, context: &NodeContext) {
        if let ReplicaRole::OpeningEpoch(opening) = &mut self.role {
            opening.stage = stage;
            opening.stage_started_at_ms = context.now.monotonic_ms;
            opening.resend_timers = ResendTimers::default();
        }
    }

    /// Chooses the log from which the new epoch starts, and fetches it unless it is local (rule
    /// *base*).
    fn choose_base_log(&mut self, context: &mut NodeContext) {
        let ReplicaRole::OpeningEpoch(opening) = &mut self.role else {
            return;
        };
        opening.may_store_assignment =
            base::is_safe_to_store_assignment(&opening.log_reports_by_node, context);
        let had_owner = has_quorum_committed_claim(&self.peer_ownership_claims);
        let choice = base::choose_base_log(&opening.log_reports_by_node, had_owner, context);
        opening.resets_history = matches!(choice, BaseLogChoice::StaleLogOfNode(..));
        opening.needs_loss_marker =
            opening.resets_history || matches!(choice, BaseLogChoice::UnvouchedLogOfNode(..));
        match choice {
            BaseLogChoice::Empty { is_reset: true, .. }
            | BaseLogChoice::StaleLogOfNode(..)
            | BaseLogChoice::UnvouchedLogOfNode(..)
                if !opening.may_store_assignment && context.defers_resets() =>
            {
                self.abort_open_attempt(context)
            }
            BaseLogChoice::LogOfNode(base, end)
            | BaseLogChoice::StaleLogOfNode(base, end)
            | BaseLogChoice::UnvouchedLogOfNode(base, end) => {
                opening.base_log_end_seq = end;
                if base == context.node_id {
                    opening.resets_history |= self.log.epoch_chain.ends_with_loss();
                    self.start_epoch_on_base_log(Vec::new(), context);
                } else {
                    let fetch = LogFetch::start(self.slot, opening.epoch, base, &self.log, context);
                    opening.base_log_fetch = Some(fetch);
                    self.enter_open_stage(EpochOpenStage::FetchingBaseLog, context);
                }
            }
            BaseLogChoice::Empty {
                end_seq,
                is_reset,
                marker,
            } => {
                (opening.base_log_end_seq, opening.resets_history) = (end_seq, is_reset);
                let marker = marker.filter(|it| *it < opening.epoch);
                let mut writes = Vec::new();
                self.log.reset_history(end_seq, &mut writes);
                if let Some(marker) = marker {
                    self.log.epoch_chain.push_epoch(marker, end_seq + 1);
                }
                self.start_epoch_on_base_log(writes, context);
            }
        }
    }

    /// Handles a chunk of the base log, or of the opener's log if this node is becoming the
    /// follower.
    pub(super) fn on_fetched_log_chunk(
        &mut self,
        from: NodeId,
        epoch: EpochId,
        chunk: FetchedChunk,
        context: &mut NodeContext,
    ) {
        let opening = match &mut self.role {
            ReplicaRole::OpeningEpoch(opening) if opening.epoch == epoch => opening,
            _ => return self.on_catch_up_chunk(from, epoch, chunk, context),
        };
        let Some(fetch) = &mut opening.base_log_fetch else {
            return;
        };
        match fetch.on_chunk(self.slot, from, chunk, &self.log, context) {
            FetchProgress::DuplicateChunk | FetchProgress::Partial => {}
            FetchProgress::SourceLogChanged => self.abort_open_attempt(context),
            FetchProgress::Complete(snapshot) => {
                (opening.base_log_fetch, opening.base_log_end_seq) = (None, snapshot.end_seq);
                let writes = self.adopt_snapshot(snapshot, context);
                self.start_epoch_on_base_log(writes, context);
            }
        }
    }

    /// Returns whether this node's role allows it to serve a fetch, as the base or as the opener.
    /// Progress of the follower's fetch also extends the stage's timeout.
    pub(super) fn may_serve_log_fetch(
        &mut self,
        to: NodeId,
        epoch: EpochId,
        cursor: &Option<SnapshotCursor>,
        context: &NodeContext,
    ) -> bool {
        match &mut self.role {
            ReplicaRole::Owner(_) => !context
                .enabled_rules
                .is_enabled(Rule::ServeLogOnlyToPromisedEpoch),
            ReplicaRole::OpeningEpoch(opening) if opening.epoch == epoch => {
                let may_serve = opening.stage == EpochOpenStage::ReplicatingBaseLog
                    && opening.follower == Some(to);
                if may_serve && opening.follower_fetch_cursor.as_ref() != Some(cursor) {
                    opening.follower_fetch_cursor = Some(cursor.clone());
                    opening.stage_started_at_ms = context.now.monotonic_ms;
                }
                may_serve
            }
            _ => true,
        }
    }

    /// Starts the new epoch on the chosen base log, and asks another node to become the follower
    /// (rule *follow*). `writes` are the changes that turned the local log into the base.
    fn start_epoch_on_base_log(&mut self, mut writes: Vec<LogWrite>, context: &mut NodeContext) {
        self.enter_open_stage(EpochOpenStage::ReplicatingBaseLog, context);
        let ReplicaRole::OpeningEpoch(opening) = &mut self.role else {
            return;
        };
        if opening.needs_loss_marker {
            self.log.mark_loss(context.now.wall_clock_ms, &mut writes);
            opening.base_log_end_seq = self.log.end_seq;
        }
        let (epoch, end) = (opening.epoch, opening.base_log_end_seq);
        self.log.epoch_chain.push_epoch(epoch, end + 1);
        writes.push(LogWrite::SetEpochChain(self.log.epoch_chain.clone()));
        let candidates =
            super::rank_nodes_for_slot(self.slot, opening.log_reports_by_node.keys().copied());
        let mut eligible = context.eligible_slot_holders();
        if eligible.is_empty() {
            // All nodes are draining. Without a follower, this one would deliver events that only it
            // has, and the nodes that restart first would continue without them.
            eligible.extend(candidates.iter().filter(|node| context.is_voter(**node)));
        }
        opening.follower = candidates
            .into_iter()
            .find(|node| *node != context.node_id && eligible.contains(node));
        let sources = opening.log_reports_by_node.keys().copied();
        let sources: Vec<_> = sources.filter(|node| *node != context.node_id).collect();
        self.restart_backfill(sources, context);
        context.store_log_writes(
            self.slot,
            writes,
            Some(WriteContinuation::BaseLogStored(self.slot, epoch)),
        );
        self.send_follow_request(context);
    }

    fn send_follow_request(&mut self, context: &mut NodeContext) {
        let ReplicaRole::OpeningEpoch(opening) = &mut self.role else {
            return;
        };
        let Some(follower) = opening.follower else {
            return;
        };
        if !opening.resend_timers.poll(follower, context) {
            return;
        }
        let sources = opening.log_reports_by_node.keys().copied();
        let message = SlotMessage::FollowRequest {
            epoch: opening.epoch,
            backfill_sources: sources.filter(|node| *node != follower).collect(),
        };
        context.send_message(follower, self.slot, message);
    }

    pub(super) fn on_base_log_stored(&mut self, epoch: EpochId, context: &mut NodeContext) {
        if let Some(opening) = self.open_attempt_mut(epoch) {
            opening.is_base_log_stored = true;
            self.advance_open_attempt(context);
        }
    }

    pub(super) fn on_follow_ack(
        &mut self,
        from: NodeId,
        epoch: EpochId,
        context: &mut NodeContext,
    ) {
        if let Some(opening) = self.open_attempt_mut(epoch)
            && opening.stage == EpochOpenStage::ReplicatingBaseLog
            && opening.follower == Some(from)
        {
            opening.is_follower_ready = true;
            self.advance_open_attempt(context);
        }
    }
}

impl EpochOpenAttempt {
    fn nodes_without_promise(&self, context: &NodeContext) -> Vec<NodeId> {
        let live = context.live_nodes().into_iter();
        live.filter(|node| !self.log_reports_by_node.contains_key(node))
            .collect()
    }

    /// Returns whether an epoch without the promises that wait for slow disks would only be opened
    /// again, to get a quorum or its preferred replicas.
    fn needs_slow_promise(
        &self,
        slot: SlotNo,
        missing: &[NodeId],
        context: &mut NodeContext,
    ) -> bool {
        let slow = slow_voters(missing, self.stage_started_at_ms, context);
        let mut replicas = context.preferred_nodes_for_slot(slot).iter().take(2);
        replicas.any(|it| slow.contains(it))
            || !slow.is_empty()
                && context.has_quorum()
                && !base::is_safe_to_store_assignment(&self.log_reports_by_node, context)
    }

    fn nodes_without_assignment(&self, context: &NodeContext) -> Vec<NodeId> {
        let sealed = install::promisers_with_same_roster(&self.log_reports_by_node, context);
        sealed
            .filter(|node| !self.nodes_that_stored_assignment.contains(node))
            .collect()
    }

    fn replica_set(&self, own: NodeId) -> Vec<NodeId> {
        let follower = self.follower.filter(|_| self.is_follower_ready);
        [own].into_iter().chain(follower).collect()
    }
}

/// Returns the voters among `nodes` that may still be syncing a request from `since_ms`.
fn slow_voters(nodes: &[NodeId], since_ms: u64, context: &mut NodeContext) -> Vec<NodeId> {
    let is_slow = |it: &NodeId| context.is_voter(*it) && context.may_await_disk(*it, since_ms);
    nodes.iter().copied().filter(is_slow).collect()
}
