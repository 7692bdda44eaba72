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
    Action, Input, Lease, LeaseRenewal, LeaseTiming, LeaseVersion, Millis, Reader, WriteOutcome,
};

/// Time at which fault injection stops. The simulation continues until `SIMULATION_END_MS`.
const FAULTS_END_MS: Millis = 60_000;
const SIMULATION_END_MS: Millis = 95_000;
const NODE_COUNT: usize = 3;

const REQUEST_TIMEOUT_MS: Millis = 2000;

/// A condition on lease writes that a test can disable.
#[derive(Clone, Copy, PartialEq)]
enum WriteCondition {
    Version,
    Fence,
    AcceptedCount,
}

enum Event {
    /// An input reaches a node, unless the node has restarted since.
    Deliver(usize, u64, Input<u64>),
    /// A request reaches the lease document. The flag says whether the response is delivered.
    LeaseRequest(usize, u64, Action<u64>, bool),
    /// A node reads its next change.
    Read(usize, u64, u64),
    /// An emitted change is accepted.
    Accept(usize, u64, u64, u64),
    Fault,
    Change,
}

struct Node {
    incarnation: u64,
    alive: bool,
    reader: Reader<u64>,
    /// Amount by which the node's clock lags behind simulated time.
    clock_lag_ms: Millis,
    /// Time until which the node is paused.
    paused_until: Millis,
    /// Generation of the open stream, and the last change read from it.
    open: Option<(u64, u64)>,
}

struct World {
    rng: u64,
    now: Millis,
    next_event_id: u64,
    queue: BinaryHeap<Reverse<(Millis, u64)>>,
    events: std::collections::HashMap<u64, Event>,
    nodes: Vec<Node>,
    lease: Lease<u64>,
    disabled_condition: Option<WriteCondition>,
    /// Number of changes so far. Those up to `trimmed` have dropped out of the oplog.
    head: u64,
    trimmed: u64,
    emitted: std::collections::BTreeSet<u64>,
    missed: std::collections::BTreeSet<u64>,
    pauses_clocks: bool,
}

impl World {
    fn new(seed: u64, disabled_condition: Option<WriteCondition>) -> Self {
        let node = |n: usize| Node {
            incarnation: 0,
            alive: true,
            reader: Reader::new(format!("{n}/0"), LeaseTiming::default(), 0),
            clock_lag_ms: 0,
            paused_until: 0,
            open: None,
        };
        let mut world = World {
            rng: seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1,
            now: 0,
            next_event_id: 0,
            queue: BinaryHeap::new(),
            events: Default::default(),
            nodes: (0..NODE_COUNT).map(node).collect(),
            lease: Lease {
                version: LeaseVersion {
                    fence: 0,
                    renewals: 0,
                },
                holder: String::new(),
                is_released: true,
                token: Some(0),
                accepted_count: 0,
            },
            disabled_condition,
            head: 0,
            trimmed: 0,
            emitted: Default::default(),
            missed: Default::default(),
            pauses_clocks: seed % 2 == 1,
        };
        for n in 0..NODE_COUNT {
            world.schedule(0, Event::Deliver(n, 0, Input::Tick));
        }
        world.schedule(0, Event::Change);
        world.schedule(1000, Event::Fault);
        world
    }

    /// Returns a pseudo-random number below `bound`.
    fn random_below(&mut self, bound: u64) -> u64 {
        self.rng ^= self.rng << 13;
        self.rng ^= self.rng >> 7;
        self.rng ^= self.rng << 17;
        (self.rng >> 11) % bound
    }

    fn faults_enabled(&self) -> bool {
        self.now < FAULTS_END_MS
    }

    fn schedule(&mut self, time: Millis, event: Event) {
        self.next_event_id += 1;
        self.events.insert(self.next_event_id, event);
        self.queue.push(Reverse((time, self.next_event_id)));
    }

    fn run(mut self) -> Result<(), String> {
        while let Some(Reverse((time, next_event_id))) = self.queue.pop() {
            if time > SIMULATION_END_MS {
                break;
            }
            self.now = time;
            if let Some(event) = self.events.remove(&next_event_id) {
                self.handle_event(event)?;
            }
        }
        let is_lost = |n: &u64| !self.emitted.contains(n) && !self.missed.contains(n);
        match (1..=self.head).find(is_lost) {
            Some(lost) => Err(format!("{lost} of {} was never emitted", self.head)),
            None => Ok(()),
        }
    }

    fn handle_event(&mut self, event: Event) -> Result<(), String> {
        match event {
            Event::Deliver(n, incarnation, _)
            | Event::Read(n, incarnation, _)
            | Event::Accept(n, incarnation, _, _)
                if self.nodes[n].incarnation != incarnation || !self.nodes[n].alive => {}
            Event::Deliver(n, ..) | Event::Read(n, ..) | Event::Accept(n, ..)
                if self.nodes[n].paused_until > self.now =>
            {
                let paused_until = self.nodes[n].paused_until;
                self.schedule(paused_until, event);
            }
            Event::Deliver(n, incarnation, input) => self.deliver(n, incarnation, input),
            Event::LeaseRequest(n, incarnation, action, is_replied) => {
                let reply = self.apply_request(action)?;
                if is_replied {
                    self.schedule(self.now + 1, Event::Deliver(n, incarnation, reply));
                }
            }
            Event::Read(n, incarnation, generation) => self.read(n, incarnation, generation)?,
            Event::Accept(n, incarnation, generation, change) => {
                let accepted = Input::Accepted {
                    generation,
                    token: change,
                    count: 1,
                };
                self.deliver(n, incarnation, accepted);
            }
            Event::Fault => self.fault(),
            Event::Change => {
                self.head += 1;
                let delay = 20 + self.random_below(150);
                if self.now < SIMULATION_END_MS - 15_000 {
                    self.schedule(self.now + delay, Event::Change);
                }
            }
        }
        Ok(())
    }

    fn deliver(&mut self, n: usize, incarnation: u64, input: Input<u64>) {
        let local = self.now.saturating_sub(self.nodes[n].clock_lag_ms);
        let actions = self.nodes[n].reader.handle(input, local);
        for action in actions {
            match action {
                Action::ReadLease | Action::Claim { .. } | Action::Renew(_) => {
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
                            Action::ReadLease => Input::LeaseRead(None),
                            Action::Claim { .. } => Input::ClaimResult(WriteOutcome::Unknown),
                            _ => Input::RenewalResult(WriteOutcome::Unknown),
                        };
                        self.schedule(
                            self.now + REQUEST_TIMEOUT_MS,
                            Event::Deliver(n, incarnation, timeout_input),
                        );
                    }
                    if !lost {
                        self.schedule(
                            self.now + delay,
                            Event::LeaseRequest(n, incarnation, action, is_replied),
                        );
                    }
                }
                Action::Open { generation, token } => {
                    let from = token.unwrap_or(self.head);
                    if from < self.trimmed {
                        let gone = Input::HistoryLost { generation };
                        self.schedule(self.now + 5, Event::Deliver(n, incarnation, gone));
                        continue;
                    }
                    if token.is_none() {
                        let written = self.lease.token.unwrap_or(0);
                        self.missed.extend(written + 1..=self.head);
                    }
                    self.nodes[n].open = Some((generation, from));
                    self.schedule(self.now + 5, Event::Read(n, incarnation, generation));
                }
                Action::Finish => {
                    // Pending accepts take 2 ms, so they arrive first.
                    if let Some((generation, _)) = self.nodes[n].open.take() {
                        let finished = Input::Finished { generation };
                        self.schedule(self.now + 3, Event::Deliver(n, incarnation, finished));
                    }
                }
                Action::Close => self.nodes[n].open = None,
                Action::ReportGap => {}
            }
        }
        if let Some(next) = self.nodes[n].reader.next_deadline() {
            let due = (next + self.nodes[n].clock_lag_ms).max(self.now + 1);
            self.schedule(due, Event::Deliver(n, incarnation, Input::Tick));
        }
    }

    /// Applies a request to the lease document and returns the response.
    fn apply_request(&mut self, action: Action<u64>) -> Result<Input<u64>, String> {
        Ok(match action {
            Action::Claim { from, claim } => {
                if from == self.lease.version
                    || self.disabled_condition == Some(WriteCondition::Version)
                {
                    self.lease.version.fence += 1;
                    self.lease.version.renewals += 1;
                    self.lease.holder = claim;
                    self.lease.is_released = false;
                    Input::ClaimResult(WriteOutcome::Applied(self.lease.clone()))
                } else {
                    Input::ClaimResult(WriteOutcome::Rejected)
                }
            }
            Action::Renew(keep) => Input::RenewalResult(match self.renewal(&keep)? {
                true => WriteOutcome::Applied(()),
                false => WriteOutcome::Rejected,
            }),
            _ => Input::LeaseRead(Some(self.lease.clone())),
        })
    }

    fn renewal(&mut self, keep: &LeaseRenewal<u64>) -> Result<bool, String> {
        let is_own = keep.fence == self.lease.version.fence
            || self.disabled_condition == Some(WriteCondition::Fence);
        let is_new = keep.accepted_count >= self.lease.accepted_count
            || self.disabled_condition == Some(WriteCondition::AcceptedCount);
        if !is_own || !is_new {
            return Ok(false);
        }
        self.lease.version.renewals += 1;
        self.lease.accepted_count = keep.accepted_count;
        self.lease.is_released = keep.is_released;
        if let Some(token) = keep.token {
            let before = self.lease.token.unwrap_or(0);
            if token < before {
                return Err(format!(
                    "the checkpoint moved back from {before} to {token}"
                ));
            }
            let is_owed = |n: &u64| !self.emitted.contains(n) && !self.missed.contains(n);
            if let Some(owed) = (before + 1..=token).find(is_owed) {
                return Err(format!(
                    "checkpoint {token} was written before {owed} was emitted"
                ));
            }
            self.lease.token = Some(token);
        }
        Ok(true)
    }

    fn read(&mut self, n: usize, incarnation: u64, generation: u64) -> Result<(), String> {
        let Some((open, last)) = self.nodes[n].open else {
            return Ok(());
        };
        if open != generation {
            return Ok(());
        }
        let delay = 3 + self.random_below(40);
        self.schedule(self.now + delay, Event::Read(n, incarnation, generation));
        let local = self.now.saturating_sub(self.nodes[n].clock_lag_ms);
        let may_emit = self.nodes[n]
            .reader
            .lease_expires_at()
            .is_some_and(|until| local < until);
        if last >= self.head || !may_emit {
            return Ok(());
        }
        if !self.pauses_clocks {
            let others = self.nodes.iter().enumerate();
            let mut others = others.filter(|(other, node)| *other != n && node.alive);
            let emits = |(_, node): (usize, &Node)| {
                let until = node.reader.lease_expires_at();
                node.open.is_some() && until.is_some_and(|until| self.now < until)
            };
            if others.any(emits) {
                return Err("two nodes emit at the same time".to_owned());
            }
        }
        let change = last + 1;
        self.emitted.insert(change);
        self.nodes[n].open = Some((generation, change));
        // A constant delay keeps the accepts in order.
        self.schedule(
            self.now + 2,
            Event::Accept(n, incarnation, generation, change),
        );
        Ok(())
    }

    fn fault(&mut self) {
        if !self.faults_enabled() {
            for n in 0..NODE_COUNT {
                self.revive(n);
            }
            return;
        }
        let n = self.random_below(NODE_COUNT as u64) as usize;
        match self.random_below(5) {
            0 => self.nodes[n].alive = false,
            1 => self.revive(n),
            2 if self.pauses_clocks && self.nodes[n].paused_until <= self.now => {
                let delay = self.random_below(15_000);
                self.nodes[n].paused_until = self.now + delay;
                self.nodes[n].clock_lag_ms += delay;
            }
            3 if self.random_below(4) == 0 => self.trimmed = self.head,
            4 => {
                let incarnation = self.nodes[n].incarnation;
                self.schedule(self.now, Event::Deliver(n, incarnation, Input::Leave));
            }
            _ => {}
        }
        let delay = 500 + self.random_below(6000);
        self.schedule(self.now + delay, Event::Fault);
    }

    /// Restarts node `n` if it has crashed or stopped.
    fn revive(&mut self, n: usize) {
        if self.nodes[n].alive && !self.nodes[n].reader.is_stopped() {
            return;
        }
        let incarnation = self.nodes[n].incarnation + 1;
        let local = self.now.saturating_sub(self.nodes[n].clock_lag_ms);
        self.nodes[n].incarnation = incarnation;
        self.nodes[n].alive = true;
        self.nodes[n].open = None;
        self.nodes[n].reader =
            Reader::new(format!("{n}/{incarnation}"), LeaseTiming::default(), local);
        self.schedule(self.now, Event::Deliver(n, incarnation, Input::Tick));
    }
}

fn seeds() -> std::ops::Range<u64> {
    let named = std::env::var("TIDINGS_SIM_SEEDS").ok();
    0..named.and_then(|seeds| seeds.parse().ok()).unwrap_or(300)
}

#[test]
fn no_change_is_lost_under_faults() {
    for seed in seeds() {
        if let Err(error) = World::new(seed, None).run() {
            panic!("seed {seed}: {error}");
        }
    }
}

#[test]
fn every_write_condition_is_necessary() {
    for (rule, name) in [
        (WriteCondition::Version, "the version check of a claim"),
        (WriteCondition::Fence, "the fence check of a renewal"),
        (
            WriteCondition::AcceptedCount,
            "the accepted count check of a renewal",
        ),
    ] {
        let misses = |seed| World::new(seed, Some(rule)).run().is_err();
        assert!((0..2000).any(misses), "no seed fails without {name}");
    }
}
