//! Deterministic simulation of several nodes competing for one lease.
//!
//! Requests and responses are lost or delayed, and nodes crash, restart and pause together with
//! their clocks. The invariants are:
//!
//! - Every change before the checkpoint was emitted or reported as missed.
//! - The checkpoint never moves backwards.
//! - Unless clocks pause, two nodes never emit at the same time.
//! - After faults stop, every change is eventually emitted or reported as missed.
//!
//! A second test disables each write condition in turn and expects a violation.

use std::{cmp::Reverse, collections::BinaryHeap};

use super::reader::{
    Lease, LeaseAction, LeaseInput, LeaseRenewal, LeaseStateMachine, LeaseTiming, LeaseVersion,
    MonotonicMillis, WriteOutcome,
};

/// Time at which fault injection stops. The simulation continues until `SIMULATION_END_MS`.
const FAULTS_END_MS: MonotonicMillis = 60_000;
const SIMULATION_END_MS: MonotonicMillis = 95_000;
const NODE_COUNT: usize = 3;

const REQUEST_TIMEOUT_MS: MonotonicMillis = 2000;

/// A condition on lease writes that a test can disable.
#[derive(Clone, Copy, PartialEq)]
enum WriteCondition {
    VersionMatches,
    FencingTokenMatches,
    ProcessedCountNotDecreased,
}

enum SimEvent {
    /// An input reaches a node, unless the node has restarted since.
    DeliverInput(usize, u64, LeaseInput<u64>),
    /// A request reaches the lease document. The flag says whether the response is delivered.
    LeaseRequest(usize, u64, LeaseAction<u64>, bool),
    /// A node reads its next change.
    ReadChange(usize, u64, u64),
    /// An emitted change is accepted.
    ConfirmChangeEmitted(usize, u64, u64, u64),
    InjectFault,
    AppendChangeToOplog,
}

struct SimNode {
    restart_count: u64,
    is_alive: bool,
    state_machine: LeaseStateMachine<u64>,
    /// Amount by which the node's clock lags behind simulated time.
    clock_lag_ms: MonotonicMillis,
    /// Time until which the node is paused.
    paused_until: MonotonicMillis,
    /// Generation of the open stream, and the last change read from it.
    open_stream: Option<(u64, u64)>,
}

struct LeaseSimulation {
    rng_state: u64,
    now_ms: MonotonicMillis,
    next_event_id: u64,
    event_queue: BinaryHeap<Reverse<(MonotonicMillis, u64)>>,
    events_by_id: std::collections::HashMap<u64, SimEvent>,
    nodes: Vec<SimNode>,
    lease: Lease<u64>,
    disabled_write_condition: Option<WriteCondition>,
    /// Number of the latest change. Changes are numbered from 1; old ones may have dropped out of
    /// the simulated oplog.
    latest_change_number: u64,
    last_trimmed_change_number: u64,
    emitted_changes: std::collections::BTreeSet<u64>,
    missed_changes: std::collections::BTreeSet<u64>,
    injects_clock_pauses: bool,
}

impl LeaseSimulation {
    fn new(seed: u64, disabled_write_condition: Option<WriteCondition>) -> Self {
        let node = |n: usize| SimNode {
            restart_count: 0,
            is_alive: true,
            state_machine: LeaseStateMachine::new(format!("{n}/0"), LeaseTiming::default(), 0),
            clock_lag_ms: 0,
            paused_until: 0,
            open_stream: None,
        };
        let mut world = LeaseSimulation {
            rng_state: seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1,
            now_ms: 0,
            next_event_id: 0,
            event_queue: BinaryHeap::new(),
            events_by_id: Default::default(),
            nodes: (0..NODE_COUNT).map(node).collect(),
            lease: Lease {
                version: LeaseVersion {
                    fencing_token: 0,
                    renewal_count: 0,
                },
                holder_claim_id: String::new(),
                is_released: true,
                resume_token: Some(0),
                processed_change_count: 0,
            },
            disabled_write_condition,
            latest_change_number: 0,
            last_trimmed_change_number: 0,
            emitted_changes: Default::default(),
            missed_changes: Default::default(),
            injects_clock_pauses: seed % 2 == 1,
        };
        for n in 0..NODE_COUNT {
            world.schedule_event(0, SimEvent::DeliverInput(n, 0, LeaseInput::Tick));
        }
        world.schedule_event(0, SimEvent::AppendChangeToOplog);
        world.schedule_event(1000, SimEvent::InjectFault);
        world
    }

    /// Returns a pseudo-random number below `bound`.
    fn random_below(&mut self, bound: u64) -> u64 {
        self.rng_state ^= self.rng_state << 13;
        self.rng_state ^= self.rng_state >> 7;
        self.rng_state ^= self.rng_state << 17;
        (self.rng_state >> 11) % bound
    }

    fn faults_enabled(&self) -> bool {
        self.now_ms < FAULTS_END_MS
    }

    fn schedule_event(&mut self, time: MonotonicMillis, event: SimEvent) {
        self.next_event_id += 1;
        self.events_by_id.insert(self.next_event_id, event);
        self.event_queue.push(Reverse((time, self.next_event_id)));
    }

    fn run(mut self) -> Result<(), String> {
        while let Some(Reverse((time, next_event_id))) = self.event_queue.pop() {
            if time > SIMULATION_END_MS {
                break;
            }
            self.now_ms = time;
            if let Some(event) = self.events_by_id.remove(&next_event_id) {
                self.handle_event(event)?;
            }
        }
        let is_lost =
            |n: &u64| !self.emitted_changes.contains(n) && !self.missed_changes.contains(n);
        match (1..=self.latest_change_number).find(is_lost) {
            Some(lost) => Err(format!(
                "{lost} of {} was never emitted",
                self.latest_change_number
            )),
            None => Ok(()),
        }
    }

    fn handle_event(&mut self, event: SimEvent) -> Result<(), String> {
        match event {
            SimEvent::DeliverInput(n, incarnation, _)
            | SimEvent::ReadChange(n, incarnation, _)
            | SimEvent::ConfirmChangeEmitted(n, incarnation, _, _)
                if self.nodes[n].restart_count != incarnation || !self.nodes[n].is_alive => {}
            SimEvent::DeliverInput(n, ..)
            | SimEvent::ReadChange(n, ..)
            | SimEvent::ConfirmChangeEmitted(n, ..)
                if self.nodes[n].paused_until > self.now_ms =>
            {
                let paused_until = self.nodes[n].paused_until;
                self.schedule_event(paused_until, event);
            }
            SimEvent::DeliverInput(n, incarnation, input) => {
                self.deliver_input(n, incarnation, input)
            }
            SimEvent::LeaseRequest(n, incarnation, action, is_replied) => {
                let reply = self.apply_lease_request(action)?;
                if is_replied {
                    self.schedule_event(
                        self.now_ms + 1,
                        SimEvent::DeliverInput(n, incarnation, reply),
                    );
                }
            }
            SimEvent::ReadChange(n, incarnation, generation) => {
                self.read_next_change(n, incarnation, generation)?
            }
            SimEvent::ConfirmChangeEmitted(n, incarnation, stream_generation, change) => {
                let accepted = LeaseInput::ChangesProcessed {
                    stream_generation,
                    resume_token: change,
                    change_count: 1,
                };
                self.deliver_input(n, incarnation, accepted);
            }
            SimEvent::InjectFault => self.inject_fault(),
            SimEvent::AppendChangeToOplog => {
                self.latest_change_number += 1;
                let delay = 20 + self.random_below(150);
                if self.now_ms < SIMULATION_END_MS - 15_000 {
                    self.schedule_event(self.now_ms + delay, SimEvent::AppendChangeToOplog);
                }
            }
        }
        Ok(())
    }

    fn deliver_input(&mut self, n: usize, incarnation: u64, input: LeaseInput<u64>) {
        let local = self.now_ms.saturating_sub(self.nodes[n].clock_lag_ms);
        let actions = self.nodes[n].state_machine.handle_input(input, local);
        for action in actions {
            match action {
                LeaseAction::ReadLease
                | LeaseAction::ClaimLease { .. }
                | LeaseAction::RenewLease(_) => {
                    let (lost, late) = match self.faults_enabled() {
                        true => (self.random_below(15) == 0, self.random_below(10) == 0),
                        false => (false, false),
                    };
                    let delay = match late {
                        true => self.random_below(9000),
                        false => 1 + self.random_below(30),
                    };
                    let reply_lost = lost || (self.faults_enabled() && self.random_below(15) == 0);
                    let is_replied = !reply_lost && delay < REQUEST_TIMEOUT_MS;
                    if !is_replied {
                        let timeout_input = match action {
                            LeaseAction::ReadLease => LeaseInput::LeaseRead(None),
                            LeaseAction::ClaimLease { .. } => {
                                LeaseInput::ClaimResult(WriteOutcome::Unknown)
                            }
                            _ => LeaseInput::RenewalResult(WriteOutcome::Unknown),
                        };
                        self.schedule_event(
                            self.now_ms + REQUEST_TIMEOUT_MS,
                            SimEvent::DeliverInput(n, incarnation, timeout_input),
                        );
                    }
                    if !lost {
                        self.schedule_event(
                            self.now_ms + delay,
                            SimEvent::LeaseRequest(n, incarnation, action, is_replied),
                        );
                    }
                }
                LeaseAction::OpenStream {
                    stream_generation,
                    resume_token,
                } => {
                    let from = resume_token.unwrap_or(self.latest_change_number);
                    if from < self.last_trimmed_change_number {
                        let gone = LeaseInput::HistoryLost { stream_generation };
                        self.schedule_event(
                            self.now_ms + 5,
                            SimEvent::DeliverInput(n, incarnation, gone),
                        );
                        continue;
                    }
                    if resume_token.is_none() {
                        let written = self.lease.resume_token.unwrap_or(0);
                        self.missed_changes
                            .extend(written + 1..=self.latest_change_number);
                    }
                    self.nodes[n].open_stream = Some((stream_generation, from));
                    self.schedule_event(
                        self.now_ms + 5,
                        SimEvent::ReadChange(n, incarnation, stream_generation),
                    );
                }
                LeaseAction::DrainStream => {
                    // Pending accepts take 2 ms, so they arrive first.
                    if let Some((stream_generation, _)) = self.nodes[n].open_stream.take() {
                        let finished = LeaseInput::StreamDrained { stream_generation };
                        self.schedule_event(
                            self.now_ms + 3,
                            SimEvent::DeliverInput(n, incarnation, finished),
                        );
                    }
                }
                LeaseAction::CloseStream => self.nodes[n].open_stream = None,
                LeaseAction::ReportMissedChanges => {}
            }
        }
        if let Some(next) = self.nodes[n].state_machine.next_deadline() {
            let due = (next + self.nodes[n].clock_lag_ms).max(self.now_ms + 1);
            self.schedule_event(
                due,
                SimEvent::DeliverInput(n, incarnation, LeaseInput::Tick),
            );
        }
    }

    /// Applies a request to the lease document and returns the response.
    fn apply_lease_request(&mut self, action: LeaseAction<u64>) -> Result<LeaseInput<u64>, String> {
        Ok(match action {
            LeaseAction::ClaimLease {
                expected_version,
                claim_id,
            } => {
                if expected_version == self.lease.version
                    || self.disabled_write_condition == Some(WriteCondition::VersionMatches)
                {
                    self.lease.version.fencing_token += 1;
                    self.lease.version.renewal_count += 1;
                    self.lease.holder_claim_id = claim_id;
                    self.lease.is_released = false;
                    LeaseInput::ClaimResult(WriteOutcome::Applied(self.lease.clone()))
                } else {
                    LeaseInput::ClaimResult(WriteOutcome::Rejected)
                }
            }
            LeaseAction::RenewLease(keep) => {
                LeaseInput::RenewalResult(match self.apply_renewal(&keep)? {
                    true => WriteOutcome::Applied(()),
                    false => WriteOutcome::Rejected,
                })
            }
            _ => LeaseInput::LeaseRead(Some(self.lease.clone())),
        })
    }

    fn apply_renewal(&mut self, keep: &LeaseRenewal<u64>) -> Result<bool, String> {
        let is_own = keep.fencing_token == self.lease.version.fencing_token
            || self.disabled_write_condition == Some(WriteCondition::FencingTokenMatches);
        let is_new = keep.processed_change_count >= self.lease.processed_change_count
            || self.disabled_write_condition == Some(WriteCondition::ProcessedCountNotDecreased);
        if !is_own || !is_new {
            return Ok(false);
        }
        self.lease.version.renewal_count += 1;
        self.lease.processed_change_count = keep.processed_change_count;
        self.lease.is_released = keep.releases_lease;
        if let Some(token) = keep.resume_token {
            let before = self.lease.resume_token.unwrap_or(0);
            if token < before {
                return Err(format!(
                    "the checkpoint moved back from {before} to {token}"
                ));
            }
            let is_owed =
                |n: &u64| !self.emitted_changes.contains(n) && !self.missed_changes.contains(n);
            if let Some(owed) = (before + 1..=token).find(is_owed) {
                return Err(format!(
                    "checkpoint {token} was written before {owed} was emitted"
                ));
            }
            self.lease.resume_token = Some(token);
        }
        Ok(true)
    }

    fn read_next_change(
        &mut self,
        n: usize,
        incarnation: u64,
        generation: u64,
    ) -> Result<(), String> {
        let Some((open, last)) = self.nodes[n].open_stream else {
            return Ok(());
        };
        if open != generation {
            return Ok(());
        }
        let delay = 3 + self.random_below(40);
        self.schedule_event(
            self.now_ms + delay,
            SimEvent::ReadChange(n, incarnation, generation),
        );
        let local = self.now_ms.saturating_sub(self.nodes[n].clock_lag_ms);
        let may_emit = self.nodes[n]
            .state_machine
            .lease_expires_at()
            .is_some_and(|until| local < until);
        if last >= self.latest_change_number || !may_emit {
            return Ok(());
        }
        if !self.injects_clock_pauses {
            let others = self.nodes.iter().enumerate();
            let mut others = others.filter(|(other, node)| *other != n && node.is_alive);
            let emits = |(_, node): (usize, &SimNode)| {
                let until = node.state_machine.lease_expires_at();
                node.open_stream.is_some() && until.is_some_and(|until| self.now_ms < until)
            };
            if others.any(emits) {
                return Err("two nodes emit at the same time".to_owned());
            }
        }
        let change = last + 1;
        self.emitted_changes.insert(change);
        self.nodes[n].open_stream = Some((generation, change));
        // A constant delay keeps the accepts in order.
        self.schedule_event(
            self.now_ms + 2,
            SimEvent::ConfirmChangeEmitted(n, incarnation, generation, change),
        );
        Ok(())
    }

    fn inject_fault(&mut self) {
        if !self.faults_enabled() {
            for n in 0..NODE_COUNT {
                self.restart_node_if_down(n);
            }
            return;
        }
        let n = self.random_below(NODE_COUNT as u64) as usize;
        match self.random_below(5) {
            0 => self.nodes[n].is_alive = false,
            1 => self.restart_node_if_down(n),
            2 if self.injects_clock_pauses && self.nodes[n].paused_until <= self.now_ms => {
                let delay = self.random_below(15_000);
                self.nodes[n].paused_until = self.now_ms + delay;
                self.nodes[n].clock_lag_ms += delay;
            }
            3 if self.random_below(4) == 0 => {
                self.last_trimmed_change_number = self.latest_change_number
            }
            4 => {
                let incarnation = self.nodes[n].restart_count;
                self.schedule_event(
                    self.now_ms,
                    SimEvent::DeliverInput(n, incarnation, LeaseInput::Shutdown),
                );
            }
            _ => {}
        }
        let delay = 500 + self.random_below(6000);
        self.schedule_event(self.now_ms + delay, SimEvent::InjectFault);
    }

    /// Restarts node `n` if it has crashed or stopped.
    fn restart_node_if_down(&mut self, n: usize) {
        if self.nodes[n].is_alive && !self.nodes[n].state_machine.is_stopped() {
            return;
        }
        let incarnation = self.nodes[n].restart_count + 1;
        let local = self.now_ms.saturating_sub(self.nodes[n].clock_lag_ms);
        self.nodes[n].restart_count = incarnation;
        self.nodes[n].is_alive = true;
        self.nodes[n].open_stream = None;
        self.nodes[n].state_machine =
            LeaseStateMachine::new(format!("{n}/{incarnation}"), LeaseTiming::default(), local);
        self.schedule_event(
            self.now_ms,
            SimEvent::DeliverInput(n, incarnation, LeaseInput::Tick),
        );
    }
}

fn simulation_seeds() -> std::ops::Range<u64> {
    let named = std::env::var("TIDINGS_SIM_SEEDS").ok();
    0..named.and_then(|seeds| seeds.parse().ok()).unwrap_or(300)
}

#[test]
fn no_change_is_lost_under_faults() {
    for seed in simulation_seeds() {
        if let Err(error) = LeaseSimulation::new(seed, None).run() {
            panic!("seed {seed}: {error}");
        }
    }
}

#[test]
fn disabling_any_lease_write_condition_fails_the_simulation() {
    for (rule, name) in [
        (
            WriteCondition::VersionMatches,
            "the version check of a claim",
        ),
        (
            WriteCondition::FencingTokenMatches,
            "the fence check of a renewal",
        ),
        (
            WriteCondition::ProcessedCountNotDecreased,
            "the accepted count check of a renewal",
        ),
    ] {
        let misses = |seed| LeaseSimulation::new(seed, Some(rule)).run().is_err();
        assert!((0..2000).any(misses), "no seed fails without {name}");
    }
}
