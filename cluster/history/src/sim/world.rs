//! The simulated cluster: its nodes, the network between them, and the event queue.

mod absences;
mod age;
mod check;
mod clients;
mod convergence;
mod deletions;
mod driver;
mod elastic;
mod fault_rates;
mod founding;
mod gateway;
mod gossip;
mod host;
mod lineages;
mod machines;
mod operations;
mod operator;
mod outages;
mod progress;
mod recovery;
mod roster;
mod script;
mod sockets;
mod stats;

use std::collections::{BTreeMap, BTreeSet};

use super::client::Client;
use super::oracle::Oracle;
use crate::slots::{
    AgreedRoster, EnabledRules, LogLimits, NodeId, Position, Room, RoomLimits, RoomLimitsFn,
    SlotMessage, SlotNo, SlotSettings, WriteToken,
};
pub(super) use fault_rates::FaultRates;
use host::Host;
pub(super) use stats::{SimStats, elastic::SimStats as ElasticStats};
use tidings_test_support::sim::SimRng;

/// Maximum time for the cluster to become healthy after the faults stop.
const CONVERGENCE_TIMEOUT_MS: u64 = 60_000;
/// Time for which the cluster must stay healthy.
const REQUIRED_HEALTHY_PERIOD_MS: u64 = 3000;
const CLIENT_COUNT: usize = 4;
pub(super) const SLOT_COUNT: u16 = 2;
pub(super) const RECOVERY_WINDOW_MS: u64 = 20_000;
pub(super) const EMIT_ID_TTL_MS: u64 = 60_000;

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
    TightLogLimits,
}

impl FaultProfile {
    pub(super) const ALL: [Self; 4] = [
        Self::ConcurrentFaults,
        Self::SingleFault,
        Self::ClockSkew,
        Self::TightLogLimits,
    ];
}

/// A scheduled simulation event. Processes are identified by host and boot; events for a process
/// that has ended are ignored.
#[derive(Clone, Debug)]
enum Event {
    Tick(usize, u64),
    /// A process executes the actions for the inputs that it has batched.
    RunBatchedActions(usize, u64),
    /// A process reads its gossip state.
    PollGossip(usize, u64),
    /// A host receives a claim over a link, with the sender's id and boot.
    ClaimArrives(usize, (NodeId, u64), gossip::ClaimUpdate),
    MessageArrives {
        /// Sending and receiving host.
        from_and_to_hosts: (usize, usize),
        /// The sender's id and boot when it sent the message.
        sender_id_and_boot: (NodeId, u64),
        slot: SlotNo,
        message: Box<SlotMessage>,
    },
    /// A disk flush completes for all write batches up to the number `up_to`.
    FlushCompletes {
        host_and_boot: (usize, u64),
        up_to_batch_no: u64,
        write_token: WriteToken,
    },
    FsyncCompletes {
        host_and_boot: (usize, u64),
        up_to_fsync_no: u64,
        write_token: WriteToken,
    },
    /// A blocked link is restored.
    HealLink(usize, usize),
    StartHost(usize),
    /// A process takes a step towards its cluster.
    FoundingStep(usize, u64, founding::Step),
    /// A client takes its next step.
    ClientStep(usize),
    /// A node notices that a client's connection has broken.
    DetectDisconnect(usize, u64, u64),
    /// A backend or operator acts, or a fault is injected.
    RandomOperation,
}

pub(super) struct World {
    rng: SimRng,
    fault_profile: FaultProfile,
    fault_rates: FaultRates,
    enabled_rules: EnabledRules,
    now_ms: u64,
    scheduled_events: BTreeMap<(u64, u64), Event>,
    hosts: Vec<Host>,
    /// Blocked links, as (sender, receiver).
    blocked_links: BTreeSet<(usize, usize)>,
    /// Arrival time of the last message on each link.
    last_arrival_ms_by_link: BTreeMap<(usize, usize), u64>,
    next_id: u64,
    /// Maximum regular delay of a message.
    max_message_delay_ms: u64,
    /// Percentage of the drawn faults that are actually injected.
    fault_injection_percent: u64,
    /// Messages that a scenario holds back or duplicates.
    message_interceptor: script::MessageInterceptor,
    /// Hosts whose fsyncs never complete.
    hosts_with_stalled_disk: BTreeSet<usize>,
    gossip_blocked_hosts: BTreeSet<usize>,
    faults_stopped: bool,
    has_had_handover: bool,
    /// Whether to print every step; set by `TIDINGS_SIM_TRACE`.
    is_tracing: bool,
    slot_oracles: Vec<Oracle>,
    clients: Vec<Client>,
    deletions: deletions::Deletions,
    /// Emits whose outcome is unknown.
    emits_with_unknown_outcome: Vec<host::Emit>,
    /// Emits that were acknowledged, each with its position and whether it was quorum-committed.
    acknowledged_emits: Vec<(host::Emit, Position, bool)>,
    seeds: founding::Seeds,
    /// The oracle of a world with several clusters. It replaces the checks of rosters and quorums.
    lineages: Option<Vec<lineages::Lineage>>,
    /// Nodes on the smaller side of the latest random partition.
    minority_nodes: BTreeSet<NodeId>,
    /// Time at which each voter was last considered overdue by any node.
    overdue_at_ms_by_node: BTreeMap<NodeId, u64>,
    /// Time at which each client's join of a room at a position was last acknowledged.
    room_joined_at_ms: BTreeMap<(usize, Room, Position), u64>,
    /// Time at which each node last lost flushed writes.
    last_write_loss_ms_by_node: BTreeMap<NodeId, u64>,
    /// Every roster that was agreed, by version.
    agreed_rosters: BTreeMap<u32, AgreedRoster>,
    /// Ids that an operator has forgotten.
    forgotten_nodes: BTreeSet<NodeId>,
    pub(super) stats: SimStats,
    pub(super) membership_stats: ElasticStats,
}

pub(super) type CheckResult = Result<(), String>;

impl World {
    pub(super) fn new(
        mut rng: SimRng,
        fault_profile: FaultProfile,
        fault_rates: FaultRates,
        enabled_rules: EnabledRules,
    ) -> Self {
        // A single replica cannot survive a power loss.
        let min_hosts = if fault_profile == FaultProfile::SingleFault {
            2
        } else {
            1
        };
        let hosts = min_hosts + rng.next_below(6 - min_hosts as u64) as usize;
        let hosts = fault_rates.initial_host_count.unwrap_or(hosts);
        let mut world = Self {
            fault_profile,
            fault_rates,
            enabled_rules,
            now_ms: 1_000_000,
            scheduled_events: BTreeMap::new(),
            hosts: (0..hosts).map(|host| Host::new(host, hosts)).collect(),
            blocked_links: BTreeSet::new(),
            last_arrival_ms_by_link: BTreeMap::new(),
            next_id: 0,
            max_message_delay_ms: *rng.pick(&[2, 20, 100]),
            fault_injection_percent: *rng.pick(&[100, 40, 10]),
            message_interceptor: script::MessageInterceptor::default(),
            hosts_with_stalled_disk: BTreeSet::new(),
            gossip_blocked_hosts: BTreeSet::new(),
            faults_stopped: false,
            has_had_handover: false,
            is_tracing: std::env::var_os("TIDINGS_SIM_TRACE").is_some(),
            slot_oracles: (0..SLOT_COUNT).map(|_| Oracle::default()).collect(),
            clients: (0..CLIENT_COUNT).map(|_| Client::default()).collect(),
            deletions: deletions::Deletions::default(),
            emits_with_unknown_outcome: Vec::new(),
            acknowledged_emits: Vec::new(),
            seeds: founding::Seeds::All,
            lineages: None,
            minority_nodes: BTreeSet::new(),
            overdue_at_ms_by_node: BTreeMap::new(),
            room_joined_at_ms: BTreeMap::new(),
            last_write_loss_ms_by_node: BTreeMap::new(),
            agreed_rosters: BTreeMap::new(),
            forgotten_nodes: BTreeSet::new(),
            stats: SimStats::default(),
            membership_stats: ElasticStats::default(),
            rng,
        };
        for host in 0..hosts {
            // Some hosts start immediately, others later.
            let after = world.rng.next_below(4) * world.rng.next_below(800);
            world.schedule_event(after, Event::StartHost(host));
        }
        for client in 0..CLIENT_COUNT {
            let after = world.rng.next_below(3000);
            world.schedule_event(after, Event::ClientStep(client));
        }
        world
    }

    fn slot_settings(&self, host: usize) -> SlotSettings {
        let tight = self.fault_profile == FaultProfile::TightLogLimits;
        let is_aged = self.fault_rates.is_aged;
        SlotSettings {
            slot_count: SLOT_COUNT,
            cluster_size: self.hosts[host].configured_size() as u64,
            remove_dead_voter_after_ms: self.fault_rates.remove_dead_voter_after_ms,
            requires_quorum: Some(self.fault_rates.requires_quorum),
            grace_period_ms: self.fault_rates.grace_period_ms,
            recovery_window_ms: RECOVERY_WINDOW_MS,
            log_limits: LogLimits {
                emit_id_ttl_ms: if tight { 3000 } else { EMIT_ID_TTL_MS },
                max_trim_watermarks: if tight || is_aged { 2 } else { 1000 },
                // A single node that is short of memory forgets ids early.
                max_memory_bytes: if tight && self.hosts[host].configured_size() > 1 {
                    6000
                } else {
                    u64::MAX
                },
            },
            room_limits: RoomLimitsFn::new(move |room| match (tight, &room[..]) {
                _ if is_aged => age::room_limits(room),
                (true, b"b:0" | b"b:1") => TIGHT_ROOM_LIMITS[1],
                (true, _) => TIGHT_ROOM_LIMITS[0],
                _ => RoomLimits {
                    retention_ms: 10 * RECOVERY_WINDOW_MS,
                    ..RoomLimits::UNLIMITED
                },
            }),
            is_same_event: <[u8]>::eq,
            max_chunk_entries: if tight || is_aged { 3 } else { 20 },
            max_chunk_bytes: if tight { 400 } else { 4000 },
        }
    }

    /// Injects faults, then checks that the cluster converges.
    pub(super) fn run(&mut self) -> CheckResult {
        if !self.fault_rates.disturbs_founding {
            self.run_without_faults(|it| it.run_until_healthy_within(CONVERGENCE_TIMEOUT_MS))?;
        }
        self.schedule_event(100, Event::RandomOperation);
        self.run_for(self.fault_rates.fault_phase_ms)?;
        self.stop_faults_and_converge()
    }

    /// Starts all hosts, and runs `prepare` on a fast network without faults.
    fn run_without_faults(&mut self, prepare: fn(&mut Self) -> CheckResult) -> CheckResult {
        let delay_ms = std::mem::replace(&mut self.max_message_delay_ms, 2);
        self.stop_faults()?;
        prepare(self)?;
        (self.faults_stopped, self.max_message_delay_ms) = (false, delay_ms);
        Ok(())
    }

    /// Stops all faults and checks that the cluster becomes healthy in time and has lost nothing.
    fn stop_faults_and_converge(&mut self) -> CheckResult {
        self.stop_faults()?;
        let deadline_ms = self.now_ms + CONVERGENCE_TIMEOUT_MS;
        let mut since_ms = self.now_ms;
        // Slots are rebalanced once more after all nodes are back, so wait for a stable period.
        while self.now_ms < since_ms + REQUIRED_HEALTHY_PERIOD_MS {
            if let Err(error) = self
                .check_cluster_healthy()
                .and_then(|()| self.check_nodes_agree())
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
        self.check_committed_events_readable()?;
        self.check_retained_events_served()?;
        self.check_lost_events_reported()
    }

    fn run_until(&mut self, until_ms: u64) -> CheckResult {
        while let Some(entry) = self.scheduled_events.first_entry() {
            if entry.key().0 > until_ms {
                break;
            }
            let ((at_ms, _), event) = entry.remove_entry();
            self.now_ms = at_ms;
            if self.message_interceptor.intercept(&event) {
                continue;
            }
            self.handle_event(event)
                .map_err(|error| format!("at {at_ms}: {error}"))?;
        }
        self.now_ms = until_ms;
        Ok(())
    }

    fn schedule_event(&mut self, ms: u64, event: Event) {
        self.next_id += 1;
        self.scheduled_events
            .insert((self.now_ms + ms, self.next_id), event);
    }

    fn handle_event(&mut self, event: Event) -> CheckResult {
        if let Event::Tick(host, _)
        | Event::PollGossip(host, _)
        | Event::ClaimArrives(host, ..)
        | Event::MessageArrives {
            from_and_to_hosts: (_, host),
            ..
        } = event
            && let pause_ms @ 1.. = self.remaining_pause_ms(host)
        {
            self.schedule_event(pause_ms, event);
            return Ok(());
        }
        match event {
            Event::Tick(host, boot) => self.tick_host(host, boot),
            Event::RunBatchedActions(host, boot) => self.on_input_batch_end(host, boot),
            Event::PollGossip(host, boot) => self.poll_gossip(host, boot),
            Event::ClaimArrives(host, sender, update) => self.receive_claim(host, sender, update),
            Event::MessageArrives {
                from_and_to_hosts,
                sender_id_and_boot,
                slot,
                message,
            } => self.receive_message(sender_id_and_boot, from_and_to_hosts, slot, *message),
            Event::FlushCompletes {
                host_and_boot: (host, boot),
                up_to_batch_no,
                write_token,
            } => {
                self.on_write_persisted(host, boot, write_token, |disk| disk.flush(up_to_batch_no))
            }
            Event::FsyncCompletes {
                host_and_boot: (host, _),
                ..
            } if self.hosts[host].is_disk_hung => {
                self.schedule_event(500, event);
                Ok(())
            }
            Event::FsyncCompletes {
                host_and_boot: (host, boot),
                up_to_fsync_no,
                write_token,
            } => self.on_write_persisted(host, boot, write_token, |disk| {
                disk.complete_fsyncs(up_to_fsync_no)
            }),
            Event::HealLink(from, to) => {
                self.blocked_links.remove(&(from, to));
                Ok(())
            }
            Event::StartHost(host) => self.start_host(host),
            Event::FoundingStep(host, boot, step) => self.take_founding_step(host, boot, step),
            Event::ClientStep(client) => self.step_client(client),
            Event::DetectDisconnect(host, boot, conn) => self.detect_disconnect(host, boot, conn),
            Event::RandomOperation => self.run_random_operation(),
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
        !self.blocked_links.contains(&(from, to)) && self.may_link(from, to)
    }

    fn is_message_lost(&mut self, from: usize, to: usize) -> bool {
        let percent = self.fault_rates.message_loss_percent;
        !self.is_link_up(from, to)
            || (self.rng.true_with_percent_chance(percent) && !self.faults_stopped)
    }

    fn random_extra_delay_ms(&mut self) -> u64 {
        let percent = self.fault_rates.message_delay_percent;
        match self.rng.true_with_percent_chance(percent) && !self.faults_stopped {
            true => self.rng.next_below(1500),
            false => 0,
        }
    }

    /// Sends a message, which may be delayed, duplicated or lost.
    fn send_message(&mut self, from: usize, to: usize, slot: SlotNo, message: SlotMessage) {
        self.stats.messages += 1;
        if self.is_message_lost(from, to) {
            self.stats.messages_lost += 1;
            return;
        }
        let opens_feed = matches!(message, SlotMessage::FeedOpen { .. });
        let is_lost = opens_feed
            && self.fault_rates.feed_open_loss_percent > 0
            && !self.faults_stopped
            && self
                .rng
                .true_with_percent_chance(self.fault_rates.feed_open_loss_percent);
        if is_lost {
            self.stats.messages_lost += 1;
            return;
        }
        let (from_and_to_hosts, sender_id_and_boot) = (
            (from, to),
            (self.hosts[from].id, self.hosts[from].boot_number),
        );
        let arrival = |message| Event::MessageArrives {
            from_and_to_hosts,
            sender_id_and_boot,
            slot,
            message: Box::new(message),
        };
        let last = self
            .last_arrival_ms_by_link
            .get(&from_and_to_hosts)
            .copied()
            .unwrap_or(0);
        let mut at_ms = last.max(self.now_ms + self.rng.next_below(self.max_message_delay_ms + 1));
        self.last_arrival_ms_by_link
            .insert(from_and_to_hosts, at_ms);
        let duplicate_percent = match message {
            SlotMessage::SealLogRequest { .. }
            | SlotMessage::FollowRequest { .. }
            | SlotMessage::StoreAssignment { .. } => {
                self.fault_rates.message_duplication_percents[0]
            }
            SlotMessage::FeedOpen { .. } => self.fault_rates.message_duplication_percents[1],
            _ => self.fault_rates.message_duplication_percents[2],
        };
        let is_duplicated =
            self.rng.true_with_percent_chance(duplicate_percent) && !self.faults_stopped;
        if is_duplicated {
            let after =
                at_ms - self.now_ms + self.rng.next_below(self.fault_rates.duplicate_delay_ms);
            self.schedule_event(after, arrival(message.clone()));
        }
        at_ms += self.random_extra_delay_ms();
        self.schedule_event(at_ms - self.now_ms, arrival(message));
    }
}
