//! Agreement on the next roster, by the two phases that also open a slot: a majority promises a
//! ballot, then stores a value (Lamport, "Paxos Made Simple", 2001).
//!
//! The voters of one version agree on the next, which differs by at most one voter, so majorities
//! of neighbouring versions intersect (Ongaro, "Consensus: Bridging Theory and Practice", 2014,
//! section 4.1). Raft commits a change together with all earlier log entries. The equivalent here
//! is that the first phase reads the latest reign of each slot from a majority, and the second
//! writes it to one. Every kept reign is thus on a majority of this version or the previous one.
//!
//! The first roster has no predecessor. All live nodes must agree on it.

use std::collections::{BTreeMap, BTreeSet};

use super::super::context::Then;
use super::super::message::RosterPromise;
use super::super::rules::Rule;
use super::super::{Eid, Message, NodeId, Reign, SlotNo, Slots};
use super::{AgreedRoster, RosterId};

/// Interval at which unanswered requests are sent again.
const RESEND_INTERVAL_MS: u64 = 250;
/// Time after which a proposal is abandoned.
const PROPOSAL_TIMEOUT_MS: u64 = 5000;
/// Maximum random delay after a rejected proposal.
const MAX_BACKOFF_MS: u64 = 500;
/// Delay after the first phase has shown that no change is allowed yet.
const RECHECK_DELAY_MS: u64 = 1000;

/// The proposing side of the agreement.
#[derive(Clone, Debug, Default)]
pub(in super::super) struct Proposer {
    round: Option<Round>,
    /// The highest ballot counter that an acceptor has reported.
    highest_counter: u64,
    retry_at_ms: u64,
}

impl Proposer {
    pub(super) fn is_active(&self) -> bool {
        self.round.is_some()
    }

    fn round(&mut self, ballot: Eid) -> Option<&mut Round> {
        self.round.as_mut().filter(|round| round.ballot == ballot)
    }
}

/// One attempt to agree on the next roster.
#[derive(Clone, Debug)]
struct Round {
    ballot: Eid,
    acceptors: BTreeSet<NodeId>,
    /// Number of acceptors that must respond in each phase.
    needed: usize,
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
        if context.now.ms < self.proposer.retry_at_ms {
            return;
        }
        let membership = &context.membership;
        let (acceptors, needed) = if membership.agreed.is_none() {
            let alive = context.live_nodes();
            let needed = alive.len();
            (alive, needed)
        } else if context.rules.keep(Rule::RosterMajority) {
            (membership.counted.clone(), membership.counted.len() / 2 + 1)
        } else {
            (membership.counted.clone(), 1)
        };
        let counter = membership.promised.counter;
        let ballot = Eid {
            counter: counter.max(self.proposer.highest_counter) + 1,
            random: context.random(),
        };
        self.proposer.round = Some(Round {
            ballot,
            acceptors,
            needed,
            started_at_ms: context.now.ms,
            sent_at_ms: context.now.ms,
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
        let now_ms = self.context.now.ms;
        if now_ms >= round.started_at_ms + PROPOSAL_TIMEOUT_MS {
            self.abandon_round(0);
        } else if now_ms >= round.sent_at_ms + RESEND_INTERVAL_MS {
            self.send_round();
        }
    }

    fn abandon_round(&mut self, delay_ms: u64) {
        let jitter_ms = self.context.random() % MAX_BACKOFF_MS;
        self.proposer.round = None;
        self.proposer.retry_at_ms = self.context.now.ms + delay_ms + jitter_ms;
    }

    /// Sends the request of the current phase to the acceptors that have not responded.
    fn send_round(&mut self) {
        let reigns = self.reigns();
        let (Some(round), context) = (&mut self.proposer.round, &mut self.context) else {
            return;
        };
        round.sent_at_ms = context.now.ms;
        let ballot = round.ballot;
        for node in &round.acceptors {
            let message = match &round.proposal {
                None if !round.promises.contains_key(node) => Message::Prepare {
                    current: context.membership.agreed.clone(),
                    ballot,
                },
                Some(proposal) if !round.accepted_by.contains(node) => Message::Accept {
                    ballot,
                    proposal: proposal.clone(),
                    reigns: reigns.clone(),
                },
                _ => continue,
            };
            context.send(*node, 0, message);
        }
    }

    /// The latest reign of each slot that this node knows.
    fn reigns(&self) -> Vec<(SlotNo, Reign)> {
        let machines = self.machines.iter();
        let reigns = machines.filter_map(|machine| Some((machine.slot, machine.record.clone()?)));
        reigns.collect()
    }

    /// Rule *transfer*: stores the reigns that are later than this node's own.
    fn merge_reigns(&mut self, reigns: Vec<(SlotNo, Reign)>) {
        if !self.context.rules.keep(Rule::TransferReigns) {
            return;
        }
        for (slot, reign) in reigns {
            if let Some(machine) = self.machines.get_mut(usize::from(slot)) {
                machine.merge_reign(reign, &mut self.context);
            }
        }
    }

    /// Promises `ballot` unless a higher one was promised; then rejects it.
    fn promise(&mut self, from: NodeId, ballot: Eid) -> bool {
        let promised = self.context.membership.promised;
        if ballot < promised && self.context.rules.keep(Rule::RosterPromise) {
            let rejection = Message::Rejected { ballot, promised };
            self.context.send(from, 0, rejection);
            return false;
        }
        self.context.membership.promised = ballot;
        true
    }

    fn respond_when_stored(&mut self, to: NodeId, response: Message) {
        let then = Then::Send(to, 0, Box::new(response));
        self.context.store_membership(Some(then));
    }

    pub(in super::super) fn on_prepare(
        &mut self,
        from: NodeId,
        current: Option<AgreedRoster>,
        ballot: Eid,
    ) {
        let id = current.as_ref().map(|it| it.id).unwrap_or_default();
        if let Some(current) = current {
            self.on_roster(current);
        }
        if id != self.context.membership.roster_id() {
            return self.context.send_roster(from);
        }
        if !self.promise(from, ballot) {
            return;
        }
        let counters = self.machines.iter().map(|it| it.promise.counter);
        let promise = RosterPromise {
            accepted: self.context.membership.accepted.clone(),
            counted: self.context.membership.counted.clone(),
            reigns: self.reigns(),
            highest_epoch: counters.max().unwrap_or(0),
        };
        self.respond_when_stored(from, Message::Promised { ballot, promise });
    }

    pub(in super::super) fn on_promised(
        &mut self,
        from: NodeId,
        ballot: Eid,
        promise: RosterPromise,
    ) {
        let Some(round) = self.proposer.round(ballot) else {
            return;
        };
        if round.proposal.is_some() || !round.acceptors.contains(&from) {
            return;
        }
        round.promises.insert(from, promise);
        if round.promises.len() < round.needed {
            return;
        }
        let mut promises = std::mem::take(&mut round.promises);
        for promise in promises.values_mut() {
            self.merge_reigns(std::mem::take(&mut promise.reigns));
        }
        let accepted = promises.values().filter_map(|it| it.accepted.as_ref());
        let accepted = accepted.max_by_key(|(ballot, _)| *ballot);
        let proposal = match accepted.filter(|_| self.context.rules.keep(Rule::RosterValue)) {
            // It may have been agreed already.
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
            voters: self.autopilot.next_voters(&self.context, &self.machines)?,
            epoch_floor: current.epoch_floor.max(highest_epoch),
        })
    }

    /// Rule *found*: every node that anyone counts, or that holds a slot, becomes a voter.
    fn first_roster(
        &mut self,
        promises: &BTreeMap<NodeId, RosterPromise>,
        epoch_floor: u64,
    ) -> Option<AgreedRoster> {
        let counted = promises.values().flat_map(|promise| &promise.counted);
        let reigns = self.machines.iter().filter_map(|it| it.record.as_ref());
        let holders = reigns.flat_map(|reign| &reign.copies);
        let voters: BTreeSet<NodeId> = counted.chain(holders).copied().collect();
        let voters = &voters - &self.context.membership.forgotten;
        let present = voters.iter().filter(|node| promises.contains_key(node));
        if present.count() <= voters.len() / 2 {
            return None;
        }
        Some(AgreedRoster {
            id: RosterId {
                lineage: self.context.random() as u32 % RosterId::LINEAGES,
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
        ballot: Eid,
        proposal: AgreedRoster,
        reigns: Vec<(SlotNo, Reign)>,
    ) {
        let own = self.context.membership.roster_id();
        let is_next = proposal.id.supersedes(own) && proposal.id.version - own.version == 1;
        if !is_next {
            return self.context.send_roster(from);
        }
        if self.promise(from, ballot) {
            self.merge_reigns(reigns);
            self.context.membership.accepted = Some((ballot, proposal));
            self.respond_when_stored(from, Message::Accepted { ballot });
        }
    }

    pub(in super::super) fn on_accepted(&mut self, from: NodeId, ballot: Eid) {
        let Some(round) = self.proposer.round(ballot) else {
            return;
        };
        if round.acceptors.contains(&from) {
            round.accepted_by.insert(from);
        }
        let is_agreed = round.accepted_by.len() >= round.needed;
        let Some(roster) = round.proposal.take_if(|_| is_agreed) else {
            return;
        };
        self.proposer.round = None;
        for peer in self.context.live_nodes() {
            let roster = roster.clone();
            self.context.send(peer, 0, Message::Roster { roster });
        }
    }

    pub(in super::super) fn on_rejected(&mut self, ballot: Eid, promised: Eid) {
        if self.proposer.round(ballot).is_some() {
            self.proposer.highest_counter = promised.counter;
            self.abandon_round(0);
        }
    }
}
