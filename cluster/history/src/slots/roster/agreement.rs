//! Agreement on the next roster, by the two phases that also open a slot: a majority promises a
//! ballot, then stores a value (Lamport, "Paxos Made Simple", 2001).
//!
//! The voters of one version agree on the next, which differs by at most one voter, so majorities
//! of neighbouring versions intersect (Ongaro, "Consensus: Bridging Theory and Practice", 2014,
//! section 4.1). Raft commits a change together with all earlier log entries. The equivalent here
//! is that the first phase reads each slot's latest assignment from a majority, and the second
//! writes it to one. Every quorum-committed assignment is thus on a majority of this version or the
//! previous one.

use std::collections::{BTreeMap, BTreeSet};

use super::super::context::WriteContinuation;
use super::super::message::RosterPaxosPromise;
use super::super::resend::ResendTimers;
use super::super::rules::Rule;
use super::super::{EpochId, NodeId, ReplicaAssignment, SlotMessage, SlotNo, SlotProtocol};
use super::AgreedRoster;

/// Time after which a proposal is abandoned.
const PROPOSAL_TIMEOUT_MS: u64 = 5000;
/// Number of times that the timeout doubles, so that a round can also end on slow disks.
const MAX_TIMEOUT_DOUBLINGS: u32 = 3;
/// Maximum random backoff after a rejected proposal.
const MAX_BACKOFF_MS: u64 = 500;
/// Delay after the first phase has shown that no change is allowed yet.
const ROSTER_RECHECK_DELAY_MS: u64 = 1000;

/// The proposing side of the agreement.
#[derive(Clone, Debug, Default)]
pub(in super::super) struct RosterProposer {
    current_round: Option<ProposalRound>,
    /// The highest ballot counter that an acceptor has reported.
    highest_ballot_counter: u64,
    retry_at_ms: u64,
    /// A roster version, and the number of rounds to change it that a live majority has let time out.
    timeouts: (u32, u32),
}

impl RosterProposer {
    pub(super) fn is_active(&self) -> bool {
        self.current_round.is_some()
    }

    fn current_round(&mut self, ballot: EpochId) -> Option<&mut ProposalRound> {
        self.current_round
            .as_mut()
            .filter(|round| round.ballot == ballot)
    }
}

/// One attempt to agree on the next roster.
#[derive(Clone, Debug)]
struct ProposalRound {
    ballot: EpochId,
    acceptors: BTreeSet<NodeId>,
    /// Number of acceptors that must respond in each phase.
    quorum_size: usize,
    started_at_ms: u64,
    /// Timers of the requests of each phase.
    resend_timers: [ResendTimers; 2],
    promises: BTreeMap<NodeId, RosterPaxosPromise>,
    /// The roster that is proposed in the second Paxos phase, once that phase has begun.
    proposal: Option<AgreedRoster>,
    accepted_by: BTreeSet<NodeId>,
}

impl SlotProtocol {
    pub(super) fn start_roster_proposal(&mut self) {
        let context = &mut self.node_context;
        if context.now.monotonic_ms < self.roster_proposer.retry_at_ms {
            return;
        }
        let membership = &context.membership;
        let (acceptors, quorum_size) = if membership.agreed_roster.is_none() {
            let alive = context.migration_acceptors();
            let needed = alive.len();
            (alive, needed)
        } else if context
            .enabled_rules
            .is_enabled(Rule::RosterChangeNeedsMajority)
        {
            (membership.voters.clone(), membership.voters.len() / 2 + 1)
        } else {
            (membership.voters.clone(), 1)
        };
        let counter = membership.promised_ballot.counter;
        let ballot = EpochId {
            counter: counter.max(self.roster_proposer.highest_ballot_counter) + 1,
            random_tiebreaker: context.next_random(),
        };
        self.roster_proposer.current_round = Some(ProposalRound {
            ballot,
            acceptors,
            quorum_size,
            started_at_ms: context.now.monotonic_ms,
            resend_timers: Default::default(),
            promises: BTreeMap::new(),
            proposal: None,
            accepted_by: BTreeSet::new(),
        });
        self.send_paxos_requests();
    }

    /// Retries or abandons the current round, as time requires.
    pub(super) fn advance_roster_proposal(&mut self) {
        let Some(round) = &self.roster_proposer.current_round else {
            return;
        };
        let acceptors = Vec::from_iter(round.acceptors.iter().copied());
        let context = &mut self.node_context;
        let version = context.membership.roster_id().version;
        let doublings = match self.roster_proposer.timeouts {
            (of_version, count) if of_version == version => count.min(MAX_TIMEOUT_DOUBLINGS),
            _ => 0,
        };
        let timeout_ms = PROPOSAL_TIMEOUT_MS << doublings;
        if context.have_all_timed_out(&acceptors, round.started_at_ms, timeout_ms) {
            if context.has_live_majority()
                && context
                    .enabled_rules
                    .is_enabled(Rule::ExtendProposalTimeout)
            {
                self.roster_proposer.timeouts = (version, doublings + 1);
            }
            self.abandon_paxos_round(0);
        } else {
            self.send_paxos_requests();
        }
    }

    fn abandon_paxos_round(&mut self, delay_ms: u64) {
        let jitter_ms = self.node_context.next_random() % MAX_BACKOFF_MS;
        self.roster_proposer.current_round = None;
        self.roster_proposer.retry_at_ms =
            self.node_context.now.monotonic_ms + delay_ms + jitter_ms;
    }

    /// Sends the request of the current phase to the acceptors that have not responded.
    fn send_paxos_requests(&mut self) {
        let assignments = self.latest_assignments();
        let (Some(round), context) = (
            &mut self.roster_proposer.current_round,
            &mut self.node_context,
        ) else {
            return;
        };
        let timers = &mut round.resend_timers[usize::from(round.proposal.is_some())];
        let ballot = round.ballot;
        for node in &round.acceptors {
            let message = match &round.proposal {
                None if !round.promises.contains_key(node) => SlotMessage::PaxosPrepare {
                    current_roster: context.membership.agreed_roster.clone(),
                    ballot,
                },
                Some(proposal) if !round.accepted_by.contains(node) => SlotMessage::PaxosAccept {
                    ballot,
                    proposal: proposal.clone(),
                    replica_assignments: assignments.clone(),
                },
                _ => continue,
            };
            if timers.poll(*node, context) {
                context.send_message(*node, 0, message);
            }
        }
    }

    /// Returns this node's latest assignment of each slot.
    fn latest_assignments(&self) -> Vec<(SlotNo, ReplicaAssignment)> {
        let replicas = self.replicas.iter();
        let latest_assignments = replicas
            .filter_map(|replica| Some((replica.slot, replica.replica_assignment.clone()?)));
        latest_assignments.collect()
    }

    /// Stores those of `assignments` that are later than this node's own (rule *transfer*).
    fn store_newer_assignments(&mut self, assignments: Vec<(SlotNo, ReplicaAssignment)>) {
        if !self
            .node_context
            .enabled_rules
            .is_enabled(Rule::RosterChangeCopiesAssignments)
        {
            return;
        }
        for (slot, assignment) in assignments {
            if let Some(replica) = self.replicas.get_mut(usize::from(slot)) {
                replica.store_assignment_if_newer(assignment, &mut self.node_context);
            }
        }
    }

    /// Promises `ballot` and returns true, or rejects it if a higher one was promised.
    fn try_promise_ballot(&mut self, from: NodeId, ballot: EpochId) -> bool {
        let promised_ballot = self.node_context.membership.promised_ballot;
        if ballot < promised_ballot
            && self
                .node_context
                .enabled_rules
                .is_enabled(Rule::RejectLowerBallot)
        {
            let rejection = SlotMessage::BallotRejected {
                ballot,
                promised_ballot,
            };
            self.node_context.send_message(from, 0, rejection);
            return false;
        }
        self.node_context.membership.promised_ballot = ballot;
        true
    }

    fn respond_after_membership_fsync(&mut self, to: NodeId, response: SlotMessage) {
        let after_write = WriteContinuation::SendMessage(to, 0, Box::new(response));
        self.node_context.store_membership(Some(after_write));
    }

    pub(in super::super) fn on_paxos_prepare(
        &mut self,
        from: NodeId,
        current: Option<AgreedRoster>,
        ballot: EpochId,
    ) {
        let id = current.as_ref().map(|it| it.id).unwrap_or_default();
        if let Some(current) = current {
            self.on_roster_announcement(current);
        }
        if id != self.node_context.membership.roster_id() {
            return self.node_context.send_roster(from);
        }
        if !self.try_promise_ballot(from, ballot) {
            return;
        }
        let counters = self.replicas.iter().map(|it| it.promised_epoch.counter);
        let promise = RosterPaxosPromise {
            accepted_proposal: self.node_context.membership.accepted_proposal.clone(),
            voters: self.node_context.membership.voters.clone(),
            replica_assignments: self.latest_assignments(),
            highest_epoch_counter: counters.max().unwrap_or(0),
        };
        self.respond_after_membership_fsync(from, SlotMessage::PaxosPromise { ballot, promise });
    }

    pub(in super::super) fn on_paxos_promise(
        &mut self,
        from: NodeId,
        ballot: EpochId,
        promise: RosterPaxosPromise,
    ) {
        let Some(round) = self.roster_proposer.current_round(ballot) else {
            return;
        };
        if round.proposal.is_some() || !round.acceptors.contains(&from) {
            return;
        }
        round.promises.insert(from, promise);
        if round.promises.len() < round.quorum_size {
            return;
        }
        let mut promises = std::mem::take(&mut round.promises);
        for promise in promises.values_mut() {
            self.store_newer_assignments(std::mem::take(&mut promise.replica_assignments));
        }
        let accepted = promises
            .values()
            .filter_map(|it| it.accepted_proposal.as_ref());
        let accepted = accepted.max_by_key(|(ballot, _)| *ballot);
        let proposal = match accepted.filter(|_| {
            self.node_context
                .enabled_rules
                .is_enabled(Rule::ReproposeAcceptedRoster)
        }) {
            // That proposal may have been agreed already.
            Some((_, roster)) => Some(roster.clone()),
            None => self.build_next_roster(&promises),
        };
        match (proposal, self.roster_proposer.current_round(ballot)) {
            (Some(proposal), Some(round)) => {
                round.proposal = Some(proposal);
                self.send_paxos_requests();
            }
            _ => self.abandon_paxos_round(ROSTER_RECHECK_DELAY_MS),
        }
    }

    /// Builds the roster to propose, or returns `None` if the acceptors' promises allow no change
    /// yet.
    fn build_next_roster(
        &mut self,
        promises: &BTreeMap<NodeId, RosterPaxosPromise>,
    ) -> Option<AgreedRoster> {
        let epochs = promises
            .values()
            .map(|promise| promise.highest_epoch_counter);
        let highest_epoch = epochs.max().unwrap_or(0);
        let Some(current) = &self.node_context.membership.agreed_roster else {
            return self.build_migrated_roster(promises, highest_epoch);
        };
        Some(AgreedRoster {
            id: current.id.next_version(),
            cluster_created_at_ms: current.cluster_created_at_ms,
            voters: self
                .roster_change_planner
                .voters_after_due_change(&self.node_context, &self.replicas)?,
            epoch_counter_floor: current.epoch_counter_floor.max(highest_epoch),
        })
    }

    pub(in super::super) fn on_paxos_accept(
        &mut self,
        from: NodeId,
        ballot: EpochId,
        proposal: AgreedRoster,
        assignments: Vec<(SlotNo, ReplicaAssignment)>,
    ) {
        let own = self.node_context.membership.roster_id();
        let is_next = proposal.id.supersedes(own) && proposal.id.version - own.version == 1;
        if !is_next {
            return self.node_context.send_roster(from);
        }
        if self.try_promise_ballot(from, ballot) {
            self.store_newer_assignments(assignments);
            self.node_context.membership.accepted_proposal = Some((ballot, proposal));
            self.respond_after_membership_fsync(from, SlotMessage::PaxosAccepted { ballot });
        }
    }

    pub(in super::super) fn on_paxos_accepted(&mut self, from: NodeId, ballot: EpochId) {
        let Some(round) = self.roster_proposer.current_round(ballot) else {
            return;
        };
        if round.acceptors.contains(&from) {
            round.accepted_by.insert(from);
        }
        let is_agreed = round.accepted_by.len() >= round.quorum_size;
        let Some(roster) = round.proposal.take_if(|_| is_agreed) else {
            return;
        };
        self.roster_proposer.current_round = None;
        for peer in self.node_context.live_nodes() {
            let roster = roster.clone();
            self.node_context
                .send_message(peer, 0, SlotMessage::RosterAnnouncement { roster });
        }
    }

    pub(in super::super) fn on_ballot_rejected(&mut self, ballot: EpochId, promised: EpochId) {
        if self.roster_proposer.current_round(ballot).is_some() {
            self.roster_proposer.highest_ballot_counter = promised.counter;
            self.abandon_paxos_round(0);
        }
    }
}
