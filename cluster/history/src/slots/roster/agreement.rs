//! Agreement on the next roster, by the two phases that also open a slot: a majority promises a
//! ballot, then stores a value (Lamport, "Paxos Made Simple", 2001).
//!
//! The voters of one version agree on the next, which differs by at most one voter, so majorities
//! of neighbouring versions intersect (Ongaro, "Consensus: Bridging Theory and Practice", 2014,
//! section 4.1). Raft commits a change together with all earlier log entries. The equivalent here
//! is that the first phase reads each slot's latest assignment from a majority, and the second
//! writes it to one. Every quorum-committed assignment is thus on a majority of this version or the
//! previous one.
//!
//! The first roster has no predecessor. All live nodes must agree on it.

use std::collections::{BTreeMap, BTreeSet};

use super::super::context::AfterWrite;
use super::super::message::RosterPromise;
use super::super::rules::Rule;
use super::super::{EpochAssignment, EpochId, NodeId, SlotMessage, SlotNo, Slots};
use super::{AgreedRoster, RosterId};

/// Interval at which unanswered requests are sent again.
const RESEND_INTERVAL_MS: u64 = 250;
/// Time after which a proposal is abandoned.
const PROPOSAL_TIMEOUT_MS: u64 = 5000;
/// Maximum random backoff after a rejected proposal.
const MAX_BACKOFF_MS: u64 = 500;
/// Delay after the first phase has shown that no change is allowed yet.
const RECHECK_DELAY_MS: u64 = 1000;

/// The proposing side of the agreement.
#[derive(Clone, Debug, Default)]
pub(in super::super) struct Proposer {
    round: Option<ProposalRound>,
    /// The highest ballot counter that an acceptor has reported.
    highest_counter: u64,
    retry_at_ms: u64,
}

impl Proposer {
    pub(super) fn is_active(&self) -> bool {
        self.round.is_some()
    }

    fn round(&mut self, ballot: EpochId) -> Option<&mut ProposalRound> {
        self.round.as_mut().filter(|round| round.ballot == ballot)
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
    sent_at_ms: u64,
    promises: BTreeMap<NodeId, RosterPromise>,
    /// The value of the second phase, once that has begun.
    proposal: Option<AgreedRoster>,
    accepted_by: BTreeSet<NodeId>,
}

impl Slots {
    pub(super) fn start_proposal(&mut self) {
        let context = &mut self.context;
        if context.now.monotonic_ms < self.proposer.retry_at_ms {
            return;
        }
        let membership = &context.membership;
        let (acceptors, quorum_size) = if membership.agreed.is_none() {
            let alive = context.live_nodes();
            let needed = alive.len();
            (alive, needed)
        } else if context.rules.is_enabled(Rule::RosterMajority) {
            (membership.voters.clone(), membership.voters.len() / 2 + 1)
        } else {
            (membership.voters.clone(), 1)
        };
        let counter = membership.promised.counter;
        let ballot = EpochId {
            counter: counter.max(self.proposer.highest_counter) + 1,
            random: context.next_random(),
        };
        self.proposer.round = Some(ProposalRound {
            ballot,
            acceptors,
            quorum_size,
            started_at_ms: context.now.monotonic_ms,
            sent_at_ms: context.now.monotonic_ms,
            promises: BTreeMap::new(),
            proposal: None,
            accepted_by: BTreeSet::new(),
        });
        self.send_round();
    }

    /// Retries or abandons the current round, as time requires.
    pub(super) fn advance_proposal(&mut self) {
        let Some(round) = &self.proposer.round else {
            return;
        };
        let now_ms = self.context.now.monotonic_ms;
        if now_ms >= round.started_at_ms + PROPOSAL_TIMEOUT_MS {
            self.abandon_round(0);
        } else if now_ms >= round.sent_at_ms + RESEND_INTERVAL_MS {
            self.send_round();
        }
    }

    fn abandon_round(&mut self, delay_ms: u64) {
        let jitter_ms = self.context.next_random() % MAX_BACKOFF_MS;
        self.proposer.round = None;
        self.proposer.retry_at_ms = self.context.now.monotonic_ms + delay_ms + jitter_ms;
    }

    /// Sends the request of the current phase to the acceptors that have not responded.
    fn send_round(&mut self) {
        let assignments = self.assignments();
        let (Some(round), context) = (&mut self.proposer.round, &mut self.context) else {
            return;
        };
        round.sent_at_ms = context.now.monotonic_ms;
        let ballot = round.ballot;
        for node in &round.acceptors {
            let message = match &round.proposal {
                None if !round.promises.contains_key(node) => SlotMessage::Prepare {
                    current: context.membership.agreed.clone(),
                    ballot,
                },
                Some(proposal) if !round.accepted_by.contains(node) => SlotMessage::Accept {
                    ballot,
                    proposal: proposal.clone(),
                    assignments: assignments.clone(),
                },
                _ => continue,
            };
            context.send(*node, 0, message);
        }
    }

    /// Returns this node's latest assignment of each slot.
    fn assignments(&self) -> Vec<(SlotNo, EpochAssignment)> {
        let replicas = self.replicas.iter();
        let latest_assignments =
            replicas.filter_map(|replica| Some((replica.slot, replica.assignment.clone()?)));
        latest_assignments.collect()
    }

    /// Rule *transfer*: stores the assignments that are later than this node's own.
    fn merge_assignments(&mut self, assignments: Vec<(SlotNo, EpochAssignment)>) {
        if !self.context.rules.is_enabled(Rule::TransferAssignments) {
            return;
        }
        for (slot, assignment) in assignments {
            if let Some(replica) = self.replicas.get_mut(usize::from(slot)) {
                replica.merge_assignment(assignment, &mut self.context);
            }
        }
    }

    /// Promises `ballot` and returns true, or rejects it if a higher one was promised.
    fn try_promise(&mut self, from: NodeId, ballot: EpochId) -> bool {
        let promised = self.context.membership.promised;
        if ballot < promised && self.context.rules.is_enabled(Rule::RejectLowerBallot) {
            let rejection = SlotMessage::BallotRejected { ballot, promised };
            self.context.send(from, 0, rejection);
            return false;
        }
        self.context.membership.promised = ballot;
        true
    }

    fn respond_when_stored(&mut self, to: NodeId, response: SlotMessage) {
        let after_write = AfterWrite::Send(to, 0, Box::new(response));
        self.context.store_membership(Some(after_write));
    }

    pub(in super::super) fn on_prepare(
        &mut self,
        from: NodeId,
        current: Option<AgreedRoster>,
        ballot: EpochId,
    ) {
        let id = current.as_ref().map(|it| it.id).unwrap_or_default();
        if let Some(current) = current {
            self.on_roster(current);
        }
        if id != self.context.membership.roster_id() {
            return self.context.send_roster(from);
        }
        if !self.try_promise(from, ballot) {
            return;
        }
        let counters = self.replicas.iter().map(|it| it.promise.counter);
        let promise = RosterPromise {
            accepted: self.context.membership.accepted.clone(),
            voters: self.context.membership.voters.clone(),
            assignments: self.assignments(),
            highest_epoch: counters.max().unwrap_or(0),
        };
        self.respond_when_stored(from, SlotMessage::Promised { ballot, promise });
    }

    pub(in super::super) fn on_promised(
        &mut self,
        from: NodeId,
        ballot: EpochId,
        promise: RosterPromise,
    ) {
        let Some(round) = self.proposer.round(ballot) else {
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
            self.merge_assignments(std::mem::take(&mut promise.assignments));
        }
        let accepted = promises.values().filter_map(|it| it.accepted.as_ref());
        let accepted = accepted.max_by_key(|(ballot, _)| *ballot);
        let proposal = match accepted
            .filter(|_| self.context.rules.is_enabled(Rule::ReproposeAcceptedRoster))
        {
            // That proposal may have been agreed already.
            Some((_, roster)) => Some(roster.clone()),
            None => self.next_roster(&promises),
        };
        match (proposal, self.proposer.round(ballot)) {
            (Some(proposal), Some(round)) => {
                round.proposal = Some(proposal);
                self.send_round();
            }
            _ => self.abandon_round(RECHECK_DELAY_MS),
        }
    }

    /// The roster to propose, if the promises allow a change.
    fn next_roster(&mut self, promises: &BTreeMap<NodeId, RosterPromise>) -> Option<AgreedRoster> {
        let epochs = promises.values().map(|promise| promise.highest_epoch);
        let highest_epoch = epochs.max().unwrap_or(0);
        let Some(current) = &self.context.membership.agreed else {
            return self.first_roster(promises, highest_epoch);
        };
        Some(AgreedRoster {
            id: RosterId {
                version: current.id.version + 1,
                ..current.id
            },
            founded_at_ms: current.founded_at_ms,
            voters: self.autopilot.next_voters(&self.context, &self.replicas)?,
            epoch_floor: current.epoch_floor.max(highest_epoch),
        })
    }

    /// Rule *found*: builds the first roster from every node that is in any provisional roster or
    /// holds a slot.
    fn first_roster(
        &mut self,
        promises: &BTreeMap<NodeId, RosterPromise>,
        epoch_floor: u64,
    ) -> Option<AgreedRoster> {
        let counted = promises.values().flat_map(|promise| &promise.voters);
        let assignments = self.replicas.iter().filter_map(|it| it.assignment.as_ref());
        let holders = assignments.flat_map(|assignment| &assignment.replica_set);
        let voters: BTreeSet<NodeId> = counted.chain(holders).copied().collect();
        let voters = &voters - &self.context.membership.forgotten;
        let present = voters.iter().filter(|node| promises.contains_key(node));
        if present.count() <= voters.len() / 2 {
            return None;
        }
        Some(AgreedRoster {
            id: RosterId {
                lineage: self.context.next_random() as u32 % RosterId::LINEAGE_LIMIT,
                version: 1,
            },
            founded_at_ms: self.context.now.wall_ms,
            voters,
            epoch_floor,
        })
    }

    pub(in super::super) fn on_accept(
        &mut self,
        from: NodeId,
        ballot: EpochId,
        proposal: AgreedRoster,
        assignments: Vec<(SlotNo, EpochAssignment)>,
    ) {
        let own = self.context.membership.roster_id();
        let is_next = proposal.id.supersedes(own) && proposal.id.version - own.version == 1;
        if !is_next {
            return self.context.send_roster(from);
        }
        if self.try_promise(from, ballot) {
            self.merge_assignments(assignments);
            self.context.membership.accepted = Some((ballot, proposal));
            self.respond_when_stored(from, SlotMessage::Accepted { ballot });
        }
    }

    pub(in super::super) fn on_accepted(&mut self, from: NodeId, ballot: EpochId) {
        let Some(round) = self.proposer.round(ballot) else {
            return;
        };
        if round.acceptors.contains(&from) {
            round.accepted_by.insert(from);
        }
        let is_agreed = round.accepted_by.len() >= round.quorum_size;
        let Some(roster) = round.proposal.take_if(|_| is_agreed) else {
            return;
        };
        self.proposer.round = None;
        for peer in self.context.live_nodes() {
            let roster = roster.clone();
            self.context.send(peer, 0, SlotMessage::Roster { roster });
        }
    }

    pub(in super::super) fn on_rejected(&mut self, ballot: EpochId, promised: EpochId) {
        if self.proposer.round(ballot).is_some() {
            self.proposer.highest_counter = promised.counter;
            self.abandon_round(0);
        }
    }
}
