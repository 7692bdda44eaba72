//! Failover, on the side of the node that opens a new epoch of a slot.
//!
//! The opener collects promises (seal), chooses and fetches the base log, recruits a follower, has
//! a quorum store the assignment (install), and then owns the slot.

mod base;
mod install;

use std::collections::{BTreeMap, BTreeSet};

use super::context::{AfterWrite, Context};
use super::fetch::{FetchProgress, FetchedChunk, LogFetch};
use super::log::{LogSnapshot, SnapshotCursor};
use super::replica::{Role, SlotReplica};
use super::rules::Rule;
use super::{Action, EpochId, NodeId, SealReport, SlotMessage};
use base::BaseChoice;

/// Time to wait for the promises of all live nodes.
const SEAL_TIMEOUT_MS: u64 = 3000;
/// Minimum timeout of each step after the promises.
const MIN_STEP_TIMEOUT_MS: u64 = 1000;
/// Timeout of each later step as a multiple of the time that the promises took, up to
/// [`SEAL_TIMEOUT_MS`]. With a fixed timeout, nodes that are short of CPU would time out and start
/// over forever.
const STEP_ROUND_TRIPS: u64 = 4;
/// Interval at which a missing promise is requested again.
const RESEND_INTERVAL_MS: u64 = 250;

/// The current step of an `OpenAttempt`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum OpenStage {
    /// Collecting promises.
    #[default]
    Sealing,
    /// Fetching the base log.
    Fetching,
    /// Storing the base log here and at the follower.
    Replicating,
    /// Waiting for a quorum to store the assignment.
    Installing,
}

/// State of one attempt to open an epoch.
#[derive(Clone, Debug, Default)]
pub(super) struct OpenAttempt {
    pub(super) epoch: EpochId,
    started_at_ms: u64,
    stage: OpenStage,
    stage_since_ms: u64,
    /// The timeout of each step after the promises.
    step_timeout_ms: u64,
    requested_at_ms: u64,
    seal_reports: BTreeMap<NodeId, SealReport>,
    fetch: Option<LogFetch>,
    /// Highest sequence number of the base log.
    base_end: u64,
    resets_history: bool,
    /// Whether the opener has flushed the base log.
    is_base_stored: bool,
    follower: Option<NodeId>,
    /// Cursor of the follower's latest fetch, to detect its progress.
    follower_cursor: Option<SnapshotCursor>,
    is_follower_ready: bool,
    installed_by: BTreeSet<NodeId>,
}

impl SlotReplica {
    /// Starts opening the slot with an epoch above all known ones.
    pub(super) fn start_open(&mut self, context: &mut Context) {
        self.close(context);
        let agreed = context.membership.agreed.as_ref();
        let floor = agreed.filter(|_| context.rules.is_enabled(Rule::EpochFloor));
        let floor = floor.map_or(0, |roster| roster.epoch_floor);
        let epoch = EpochId {
            counter: self.max_epoch_counter.max(self.promise.counter).max(floor) + 1,
            random: context.next_random(),
        };
        self.observe_epoch(epoch);
        context.actions.push(Action::OpenStarted {
            slot: self.slot,
            epoch,
        });
        self.role = Role::Opening(Box::new(OpenAttempt {
            epoch,
            started_at_ms: context.now.monotonic_ms,
            stage_since_ms: context.now.monotonic_ms,
            requested_at_ms: context.now.monotonic_ms,
            ..OpenAttempt::default()
        }));
        self.send_seal_requests(context);
    }

    fn opening(&mut self, epoch: EpochId) -> Option<&mut OpenAttempt> {
        match &mut self.role {
            Role::Opening(opening) if opening.epoch == epoch => Some(opening),
            _ => None,
        }
    }

    fn send_seal_requests(&mut self, context: &mut Context) {
        let Role::Opening(opening) = &self.role else {
            return;
        };
        let mut missing = context.live_nodes();
        missing.retain(|node| !opening.seal_reports.contains_key(node));
        for node in missing {
            context.send(
                node,
                self.slot,
                SlotMessage::Seal {
                    epoch: opening.epoch,
                },
            );
        }
    }

    pub(super) fn on_sealed(
        &mut self,
        from: NodeId,
        epoch: EpochId,
        mut report: SealReport,
        context: &mut Context,
    ) {
        if context.membership.forgotten.contains(&from) {
            return;
        }
        let Some(opening) = self.opening(epoch) else {
            return;
        };
        if opening.stage != OpenStage::Sealing {
            return;
        }
        let (own, theirs) = (
            context.membership.roster_id(),
            report.quorum_basis.roster_id(),
        );
        if theirs != own && context.rules.is_enabled(Rule::FenceSeal) {
            let is_behind = own.supersedes(theirs) && context.supports_rosters(from);
            if theirs.supersedes(own) || (is_behind && context.is_voter(from)) {
                // Rule *fence*: try again once both have the same roster.
                context.send_roster(from);
                return self.abort_open(context);
            }
            if theirs.is_foreign_to(own) || (is_behind && !theirs.is_agreed()) {
                // The node's history belongs to another cluster.
                report = SealReport {
                    suspect: true,
                    quorum_basis: report.quorum_basis,
                    ..SealReport::default()
                };
            }
        }
        opening.seal_reports.insert(from, report);
        self.advance_open(context);
    }

    /// Handles the rejection of an epoch by aborting the open attempt or the catch-up. Another node
    /// opens the slot, or this one retries later.
    pub(super) fn on_epoch_rejected(
        &mut self,
        epoch: EpochId,
        promise: EpochId,
        context: &mut Context,
    ) {
        self.observe_epoch(promise);
        if self.opening(epoch).is_some() {
            self.abort_open(context);
        } else {
            self.abort_catch_up(epoch);
        }
    }

    fn abort_open(&mut self, context: &mut Context) {
        self.role = Role::None;
        self.start_backoff(context);
        context
            .actions
            .push(Action::OpenAborted { slot: self.slot });
    }

    /// Delays the next attempt by a randomized exponential backoff.
    pub(super) fn start_backoff(&mut self, context: &mut Context) {
        self.failed_attempts += 1;
        let max_backoff_ms = 200 << self.failed_attempts.min(5);
        self.backoff_until_ms =
            context.now.monotonic_ms + 50 + context.next_random() % max_backoff_ms;
    }

    /// Moves to the next stage if the current one is complete or has timed out, and resends
    /// requests otherwise.
    pub(super) fn advance_open(&mut self, context: &mut Context) {
        let Role::Opening(opening) = &mut self.role else {
            return;
        };
        if context.was_paused_since(opening.started_at_ms) {
            // After a pause, other nodes have opened the slot without this one, or are about to.
            return self.abort_open(context);
        }
        let waited = context
            .now
            .monotonic_ms
            .saturating_sub(opening.stage_since_ms);
        match opening.stage {
            OpenStage::Sealing => {
                let mut alive = context
                    .view
                    .alive
                    .iter()
                    .filter(|it| context.is_alive(**it));
                let all = alive.all(|node| opening.seal_reports.contains_key(node));
                let own = opening.seal_reports.contains_key(&context.id);
                let enough = install::is_quorum_sealed(&opening.seal_reports, context)
                    || !context.in_resume_grace();
                if own && enough && (all || waited >= SEAL_TIMEOUT_MS) {
                    let is_measured = all && context.rules.is_enabled(Rule::AdaptTimeout);
                    let round_trip_ms = if is_measured { waited } else { 0 };
                    opening.step_timeout_ms = (STEP_ROUND_TRIPS * round_trip_ms)
                        .clamp(MIN_STEP_TIMEOUT_MS, SEAL_TIMEOUT_MS);
                    self.choose_base(context);
                } else if waited >= 2 * SEAL_TIMEOUT_MS {
                    self.abort_open(context);
                } else if context.now.monotonic_ms >= opening.requested_at_ms + RESEND_INTERVAL_MS {
                    opening.requested_at_ms = context.now.monotonic_ms;
                    self.send_seal_requests(context);
                }
            }
            OpenStage::Fetching => match &mut opening.fetch {
                Some(it)
                    if context.now.monotonic_ms < it.last_chunk_at_ms + opening.step_timeout_ms =>
                {
                    it.resend_if_due(self.slot, &self.log, context);
                }
                _ => self.abort_open(context),
            },
            OpenStage::Replicating if opening.is_base_stored => {
                if opening.is_follower_ready
                    || opening.follower.is_none()
                    || waited >= opening.step_timeout_ms
                {
                    self.start_install(context);
                } else if context.now.monotonic_ms >= opening.retry_at_ms() {
                    self.send_follow_request(context);
                }
            }
            OpenStage::Installing => {
                let voters = opening
                    .installed_by
                    .iter()
                    .filter(|it| context.is_voter(**it));
                let enough = voters.count() as u64
                    >= install::quorum_size(&opening.seal_reports, context)
                    || !context.rules.is_enabled(Rule::QuorumInstalled);
                if enough || waited >= opening.step_timeout_ms {
                    self.finish_open(enough, context);
                } else if context.now.monotonic_ms >= opening.retry_at_ms() {
                    self.send_install_requests(context);
                }
            }
            OpenStage::Replicating => {}
        }
    }

    fn enter_stage(&mut self, stage: OpenStage, context: &Context) {
        if let Role::Opening(opening) = &mut self.role {
            opening.stage = stage;
            opening.stage_since_ms = context.now.monotonic_ms;
            opening.requested_at_ms = context.now.monotonic_ms;
        }
    }

    /// Rule *base*: chooses the log from which the epoch starts, and fetches it unless it is local.
    fn choose_base(&mut self, context: &mut Context) {
        let Role::Opening(opening) = &mut self.role else {
            return;
        };
        match base::choose(&opening.seal_reports, context) {
            BaseChoice::Log(base, end) => {
                opening.base_end = end;
                if base == context.id {
                    self.adopt_base(None, context);
                } else {
                    let fetch = LogFetch::start(self.slot, opening.epoch, base, &self.log, context);
                    opening.fetch = Some(fetch);
                    self.enter_stage(OpenStage::Fetching, context);
                }
            }
            BaseChoice::Reset(end) => {
                opening.base_end = end;
                opening.resets_history = true;
                self.adopt_base(None, context);
            }
        }
    }

    /// Handles a chunk of the base log, or of the opener's log if this node is becoming the
    /// follower.
    pub(super) fn on_fetched(
        &mut self,
        from: NodeId,
        epoch: EpochId,
        chunk: FetchedChunk,
        context: &mut Context,
    ) {
        let opening = match &mut self.role {
            Role::Opening(opening) if opening.epoch == epoch => opening,
            _ => return self.on_catch_up_chunk(from, epoch, chunk, context),
        };
        let Some(fetch) = &mut opening.fetch else {
            return;
        };
        match fetch.on_chunk(self.slot, from, chunk, &self.log, context) {
            FetchProgress::Duplicate | FetchProgress::Partial => {}
            FetchProgress::SourceChanged => self.abort_open(context),
            FetchProgress::Complete(snapshot) => {
                (opening.fetch, opening.base_end) = (None, snapshot.end_seq);
                self.adopt_base(Some(snapshot), context);
            }
        }
    }

    /// Returns whether this node's role allows it to serve a fetch, as the base or as the opener.
    /// Progress of the follower's fetch also extends the stage's timeout.
    pub(super) fn may_serve_fetch(
        &mut self,
        to: NodeId,
        epoch: EpochId,
        cursor: &Option<SnapshotCursor>,
        context: &Context,
    ) -> bool {
        match &mut self.role {
            Role::Owner(_) => !context.rules.is_enabled(Rule::FetchWhilePromised),
            Role::Opening(opening) if opening.epoch == epoch => {
                let may_serve =
                    opening.stage == OpenStage::Replicating && opening.follower == Some(to);
                if may_serve && opening.follower_cursor != *cursor {
                    opening.follower_cursor.clone_from(cursor);
                    opening.stage_since_ms = context.now.monotonic_ms;
                }
                may_serve
            }
            _ => true,
        }
    }

    /// Rule *follow*: starts the epoch on the base log and recruits a follower.
    fn adopt_base(&mut self, snapshot: Option<LogSnapshot>, context: &mut Context) {
        self.enter_stage(OpenStage::Replicating, context);
        let Role::Opening(opening) = &mut self.role else {
            return;
        };
        let (epoch, end) = (opening.epoch, opening.base_end);
        let mut writes = Vec::new();
        if opening.resets_history {
            self.log.reset_history(end, &mut writes);
        } else if let Some(mut snapshot) = snapshot {
            if !context.rules.is_enabled(Rule::TransferRecords) {
                snapshot.records = self.log.records.clone().into_iter().collect();
            }
            let truncate = context.rules.is_enabled(Rule::TruncateDivergent);
            self.log.adopt(snapshot, &mut writes, truncate);
        }
        self.suspect = false;
        self.log.chain.push_epoch(epoch, end + 1);
        writes.push(super::LogWrite::Chain(self.log.chain.clone()));
        writes.push(super::LogWrite::Suspect(false));
        let candidates = super::rendezvous(self.slot, opening.seal_reports.keys().copied());
        let eligible = context.eligible_nodes();
        let ready = |node: &NodeId| eligible.contains(node);
        opening.follower = candidates
            .into_iter()
            .find(|node| *node != context.id && ready(node));
        let sources = opening.seal_reports.keys().copied();
        self.backfill = super::backfill::Backfill::new(sources.filter(|node| *node != context.id));
        context.store(
            self.slot,
            writes,
            Some(AfterWrite::BaseAdopted(self.slot, epoch)),
        );
        self.send_follow_request(context);
    }

    fn send_follow_request(&mut self, context: &mut Context) {
        let Role::Opening(opening) = &mut self.role else {
            return;
        };
        let Some(follower) = opening.follower else {
            return;
        };
        opening.requested_at_ms = context.now.monotonic_ms;
        let sources = opening.seal_reports.keys().copied();
        let message = SlotMessage::Follow {
            epoch: opening.epoch,
            backfill_sources: sources.filter(|node| *node != follower).collect(),
        };
        context.send(follower, self.slot, message);
    }

    pub(super) fn on_base_stored(&mut self, epoch: EpochId, context: &mut Context) {
        if let Some(opening) = self.opening(epoch) {
            opening.is_base_stored = true;
            self.advance_open(context);
        }
    }

    pub(super) fn on_followed(&mut self, from: NodeId, epoch: EpochId, context: &mut Context) {
        if let Some(opening) = self.opening(epoch)
            && opening.stage == OpenStage::Replicating
            && opening.follower == Some(from)
        {
            opening.is_follower_ready = true;
            self.advance_open(context);
        }
    }
}

impl OpenAttempt {
    /// Returns the time at which the current step's request is resent.
    fn retry_at_ms(&self) -> u64 {
        self.requested_at_ms + self.step_timeout_ms / STEP_ROUND_TRIPS
    }

    fn replica_set(&self, own: NodeId) -> Vec<NodeId> {
        let follower = self.follower.filter(|_| self.is_follower_ready);
        [own].into_iter().chain(follower).collect()
    }
}
