//! The simulated cluster: its nodes, the network between them, and the event queue.

mod check;
mod clients;
mod convergence;
mod driver;
mod elastic;
mod fault_rates;
mod gateway;
mod host;
mod operations;
mod recovery;
mod roster;
mod script;
mod sockets;
mod stats;

use std::collections::{BTreeMap, BTreeSet};

use super::client::Client;
use super::oracle::Oracle;
use crate::slots::{
    AgreedRoster, LogLimits, NodeId, Position, Room, RoomLimits, RoomLimitsFn, Rules, SlotMessage,
    SlotNo, SlotSettings, WriteToken,
};
pub(super) use fault_rates::FaultRates;
use host::Host;
pub(super) use stats::{SimStats, elastic::SimStats as ElasticStats};
use tidings_test_support::sim::SimRng;

/// Duration of fault injection.
const FAULT_PHASE_MS: u64 = 15_000;
/// Duration of fault injection with automatic membership, whose timeouts are longer.
const ELASTIC_FAULT_PHASE_MS: u64 = 30_000;
/// Maximum time for the cluster to become healthy after the faults stop.
const CONVERGENCE_TIMEOUT_MS: u64 = 60_000;
/// Time for which the cluster must stay healthy.
const STABLE_PERIOD_MS: u64 = 3000;
const CLIENT_COUNT: usize = 4;
pub(super) const SLOT_COUNT: u16 = 2;
pub(super) const RECOVERY_WINDOW_MS: u64 = 20_000;
pub(super) const ID_TTL_MS: u64 = 60_000;

/// Room limits that force frequent trimming: few entries, or few bytes and a short retention.
const TIGHT_ROOM_LIMITS: [RoomLimits; 2] = [
    RoomLimits {
        max_entries: 4,
        retention_ms: 4000,
        ..RoomLimits::UNLIMITED
    },
    RoomLimits {
        max_bytes: 20,
        retention_ms: 2000,
        ..RoomLimits::UNLIMITED
    },
];

/// The kinds of fault that a world injects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FaultProfile {
    /// Any fault can occur at any time.
    ConcurrentFaults,
    /// One fault occurs at a time, and replication recovers before the next.
    SingleFault,
    /// Wall clocks jump, in addition to the other faults.
    ClockSkew,
    /// Logs are trimmed constantly and transferred in small chunks.
    TightLimits,
}

impl FaultProfile {
    pub(super) const ALL: [Self; 4] = [
        Self::ConcurrentFaults,
        Self::SingleFault,
        Self::ClockSkew,
        Self::TightLimits,
    ];
}

/// A scheduled simulation event. Processes are identified by host and boot; events for a process
/// that has ended are ignored.
#[derive(Clone, Debug)]
enum Event {
    Tick(usize, u64),
    /// A process executes the actions for the inputs that it has batched.
    EndTurn(usize, u64),
    /// A process reads its gossip state.
    PollGossip(usize, u64),
    MessageArrives {
        /// Sending and receiving host.
        link: (usize, usize),
        /// The sender's id and boot when it sent the message.
        sender: (NodeId, u64),
        slot: SlotNo,
        message: Box<SlotMessage>,
    },
    /// A flush completes up to a write number. `Synced` is the equivalent for an fsync.
    Flushed {
        process: (usize, u64),
        up_to: u64,
        token: WriteToken,
    },
    Synced {
        process: (usize, u64),
        up_to: u64,
        token: WriteToken,
    },
    /// A blocked link is restored.
    HealLink(usize, usize),
    StartHost(usize),
    AddHost,
    /// A client takes its next step.
    ClientStep(usize),
    /// A node notices that a client's connection has broken.
    DetectDisconnect(usize, u64, u64),
    /// A backend or operator acts, or a fault is injected.
    RandomOperation,
}

pub(super) struct World {
    rng: SimRng,
    profile: FaultProfile,
    rates: FaultRates,
    rules: Rules,
    now_ms: u64,
    events: BTreeMap<(u64, u64), Event>,
    hosts: Vec<Host>,
    /// Blocked links, as (sender, receiver).
    blocked_links: BTreeSet<(usize, usize)>,
    /// Arrival time of the last message on each link.
    last_arrival_ms: BTreeMap<(usize, usize), u64>,
    next_id: u64,
    /// Maximum regular delay of a message.
    delay_ms: u64,
    /// Percentage of the drawn faults that are actually injected.
    fault_percent: u64,
    /// Messages that a scenario holds back or duplicates.
    interceptor: script::MessageInterceptor,
    /// Hosts whose fsyncs never complete. The next field lists those that receive no gossip.
    stalled_disks: BTreeSet<usize>,
    gossip_blocked: BTreeSet<usize>,
    faults_stopped: bool,
    /// Whether to print every step; set by `TIDINGS_SIM_TRACE`.
    is_tracing: bool,
    oracles: Vec<Oracle>,
    clients: Vec<Client>,
    /// Emits whose outcome is unknown.
    unresolved_emits: Vec<host::Emit>,
    /// Emits that were acknowledged without a quorum, each with its position.
    emits_without_quorum: Vec<(host::Emit, Position)>,
    /// Time at which each client's join of a room at a position was last acknowledged.
    joined_at_ms: BTreeMap<(usize, Room, Position), u64>,
    /// Time at which each node last lost flushed writes.
    lost_writes_at_ms: BTreeMap<NodeId, u64>,
    /// Every roster that was agreed, by version.
    rosters: BTreeMap<u32, AgreedRoster>,
    /// Ids that an operator has forgotten.
    forgotten: BTreeSet<NodeId>,
    pub(super) stats: SimStats,
    pub(super) elastic_stats: ElasticStats,
}

pub(super) type CheckResult = Result<(), String>;

impl World {
    pub(super) fn new(
        mut rng: SimRng,
        profile: FaultProfile,
        rates: FaultRates,
        rules: Rules,
    ) -> Self {
        // A single replica cannot survive a power loss.
        let min_hosts = if profile == FaultProfile::SingleFault {
            2
        } else {
            1
        };
        let hosts = min_hosts + rng.below(6 - min_hosts as u64) as usize;
        let hosts = rates.hosts.unwrap_or(hosts);
        let mut world = Self {
            profile,
            rates,
            rules,
            now_ms: 1_000_000,
            events: BTreeMap::new(),
            hosts: (0..hosts).map(|host| Host::new(host, hosts)).collect(),
            blocked_links: BTreeSet::new(),
            last_arrival_ms: BTreeMap::new(),
            next_id: 0,
            delay_ms: *rng.pick(&[2, 20, 100]),
            fault_percent: *rng.pick(&[100, 40, 10]),
            interceptor: script::MessageInterceptor::default(),
            stalled_disks: BTreeSet::new(),
            gossip_blocked: BTreeSet::new(),
            faults_stopped: false,
            is_tracing: std::env::var_os("TIDINGS_SIM_TRACE").is_some(),
            oracles: (0..SLOT_COUNT).map(|_| Oracle::default()).collect(),
            clients: (0..CLIENT_COUNT).map(|_| Client::default()).collect(),
            unresolved_emits: Vec::new(),
            emits_without_quorum: Vec::new(),
            joined_at_ms: BTreeMap::new(),
            lost_writes_at_ms: BTreeMap::new(),
            rosters: BTreeMap::new(),
            forgotten: BTreeSet::new(),
            stats: SimStats::default(),
            elastic_stats: ElasticStats::default(),
            rng,
        };
        for host in 0..hosts {
            // Some hosts start immediately, others later.
            let after = world.rng.below(4) * world.rng.below(800);
            world.schedule(after, Event::StartHost(host));
        }
        for client in 0..CLIENT_COUNT {
            let after = world.rng.below(3000);
            world.schedule(after, Event::ClientStep(client));
        }
        world.schedule(100, Event::RandomOperation);
        world
    }

    fn settings(&self, host: usize) -> SlotSettings {
        let tight = self.profile == FaultProfile::TightLimits;
        SlotSettings {
            slot_count: SLOT_COUNT,
            cluster_size: self.hosts[host].cluster_size as u64,
            remove_after_ms: self.rates.remove_after_ms,
            requires_quorum: false,
            recovery_window_ms: RECOVERY_WINDOW_MS,
            limits: LogLimits {
                id_ttl_ms: if tight { 3000 } else { ID_TTL_MS },
                max_watermarks: if tight { 2 } else { 1000 },
                max_memory_bytes: u64::MAX,
            },
            room_limits: RoomLimitsFn::new(move |room| match (tight, &room[..]) {
                (true, b"b:0" | b"b:1") => TIGHT_ROOM_LIMITS[1],
                (true, _) => TIGHT_ROOM_LIMITS[0],
                _ => RoomLimits {
                    retention_ms: 10 * RECOVERY_WINDOW_MS,
                    ..RoomLimits::UNLIMITED
                },
            }),
            max_chunk_entries: if tight { 3 } else { 20 },
            max_chunk_bytes: if tight { 400 } else { 4000 },
        }
    }

    /// Injects faults, then checks that the cluster converges.
    pub(super) fn run(&mut self) -> CheckResult {
        let fault_phase_ms = match self.rates.is_elastic {
            true => ELASTIC_FAULT_PHASE_MS,
            false => FAULT_PHASE_MS,
        };
        self.run_until(self.now_ms + fault_phase_ms)?;
        self.converge()
    }

    /// Stops all faults and checks that the cluster becomes healthy in time and has lost nothing.
    fn converge(&mut self) -> CheckResult {
        self.stop_faults()?;
        let deadline_ms = self.now_ms + CONVERGENCE_TIMEOUT_MS;
        let mut since_ms = self.now_ms;
        // Slots are rebalanced once more after all nodes are back, so wait for a stable period.
        while self.now_ms < since_ms + STABLE_PERIOD_MS {
            if let Err(error) = self
                .check_healthy()
                .and_then(|()| self.check_clients_caught_up())
            {
                if self.now_ms >= deadline_ms {
                    return Err(format!(
                        "9: the cluster did not converge after the faults stopped: {error}"
                    ));
                }
                since_ms = self.now_ms;
            }
            self.run_until(self.now_ms + 250)?;
        }
        let took_ms = since_ms + CONVERGENCE_TIMEOUT_MS - deadline_ms;
        self.stats.max_convergence_ms = self.stats.max_convergence_ms.max(took_ms);
        self.check_committed_readable()?;
        self.check_losses_reported()
    }

    fn run_until(&mut self, until_ms: u64) -> CheckResult {
        while let Some(entry) = self.events.first_entry() {
            if entry.key().0 > until_ms {
                break;
            }
            let ((at_ms, _), event) = entry.remove_entry();
            self.now_ms = at_ms;
            if self.interceptor.intercept(&event) {
                continue;
            }
            self.handle_event(event)
                .map_err(|error| format!("at {at_ms}: {error}"))?;
        }
        self.now_ms = until_ms;
        Ok(())
    }

    fn schedule(&mut self, ms: u64, event: Event) {
        self.next_id += 1;
        self.events.insert((self.now_ms + ms, self.next_id), event);
    }

    fn handle_event(&mut self, event: Event) -> CheckResult {
        match event {
            Event::Tick(host, boot) => self.tick(host, boot),
            Event::EndTurn(host, boot) => self.on_turn_end(host, boot),
            Event::PollGossip(host, boot) => self.poll_gossip(host, boot),
            Event::MessageArrives {
                link: (_, to),
                sender,
                slot,
                message,
            } => self.receive_message(sender, to, slot, *message),
            Event::Flushed {
                process: (host, boot),
                up_to,
                token,
            } => self.on_persisted(host, boot, token, |disk| disk.flush(up_to)),
            Event::Synced {
                process: (host, boot),
                up_to,
                token,
            } => self.on_persisted(host, boot, token, |disk| disk.sync(up_to)),
            Event::HealLink(from, to) => {
                self.blocked_links.remove(&(from, to));
                Ok(())
            }
            Event::StartHost(host) => self.start(host),
            Event::AddHost => self.grow(),
            Event::ClientStep(client) => self.step_client(client),
            Event::DetectDisconnect(host, boot, conn) => self.detect_disconnect(host, boot, conn),
            Event::RandomOperation => self.random_operation(),
        }
    }

    /// Prints a line if tracing is enabled.
    fn trace(&self, describe: impl FnOnce() -> String) {
        if self.is_tracing {
            println!("{} {}", self.now_ms, describe());
        }
    }

    /// Returns whether messages currently get from one host to another.
    fn is_link_up(&self, from: usize, to: usize) -> bool {
        !self.blocked_links.contains(&(from, to))
    }

    /// Sends a message, which may be delayed, duplicated or lost.
    fn send(&mut self, from: usize, to: usize, slot: SlotNo, message: SlotMessage) {
        self.stats.messages += 1;
        if !self.is_link_up(from, to)
            || (self.rng.percent(self.rates.loss_percent) && !self.faults_stopped)
        {
            self.stats.messages_lost += 1;
            return;
        }
        let opens_feed = matches!(message, SlotMessage::FeedOpen { .. });
        let is_lost = opens_feed
            && self.rates.feed_loss_percent > 0
            && !self.faults_stopped
            && self.rng.percent(self.rates.feed_loss_percent);
        if is_lost {
            self.stats.messages_lost += 1;
            return;
        }
        let (link, sender) = ((from, to), (self.hosts[from].id, self.hosts[from].boot));
        let arrival = |message| Event::MessageArrives {
            link,
            sender,
            slot,
            message: Box::new(message),
        };
        let last = self.last_arrival_ms.get(&link).copied().unwrap_or(0);
        let mut at_ms = last.max(self.now_ms + self.rng.below(self.delay_ms + 1));
        self.last_arrival_ms.insert(link, at_ms);
        let duplicate_percent = match message {
            SlotMessage::Seal { .. } | SlotMessage::Follow { .. } | SlotMessage::Install { .. } => {
                self.rates.duplicate_percent[0]
            }
            SlotMessage::FeedOpen { .. } => self.rates.duplicate_percent[1],
            _ => self.rates.duplicate_percent[2],
        };
        let is_duplicated = self.rng.percent(duplicate_percent) && !self.faults_stopped;
        if is_duplicated {
            let after = at_ms - self.now_ms + self.rng.below(self.rates.duplicate_delay_ms);
            self.schedule(after, arrival(message.clone()));
        }
        if self.rng.percent(self.rates.delay_percent) && !self.faults_stopped {
            at_ms += self.rng.below(1500);
        }
        self.schedule(at_ms - self.now_ms, arrival(message));
    }
}
