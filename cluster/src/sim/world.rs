//! The simulated world: hosts, the network between them, and the event queue.

mod check;
mod convergence;
mod gossip;
mod host;
mod link;
mod operations;
mod stats;

use std::collections::{BTreeMap, BTreeSet};

use tidings_test_support::sim::SimRng;

use crate::proto::{EnabledRules, LinkId};
use host::Host;
use link::SimLink;
pub(super) use stats::SimStats;

/// Duration of the fault injection phase.
const FAULT_PHASE_MS: u64 = 12_000;
/// Time within which the cluster must converge after the faults stop.
const CONVERGENCE_TIMEOUT_MS: u64 = 60_000;

/// Frame-level faults that a world injects, which the real transport never has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FrameFaultMode {
    NoFrameFaults,
    /// Frames are lost on links that stay up.
    DropFrames,
    /// Room keys in frames are corrupted. The invariants may break, but the cluster must converge
    /// afterwards.
    CorruptFrames,
}

impl FrameFaultMode {
    pub(super) const ALL: [Self; 4] = [
        Self::NoFrameFaults,
        Self::NoFrameFaults,
        Self::DropFrames,
        Self::CorruptFrames,
    ];
}

/// A scheduled event. Processes are identified by host and boot number; events for a process that
/// is gone are ignored.
#[derive(Clone, Debug)]
enum Event {
    Tick(usize, u64),
    /// A process runs a gossip round.
    GossipRound(usize, u64),
    GossipArrived(usize, u64, gossip::GossipMessage),
    /// A connection attempt arrives at its target host.
    DialArrived(LinkId),
    /// The dialer learns the result of its dial.
    DialCompleted(LinkId, link::DialResult),
    LinkWritable(LinkId),
    FrameArrived(LinkId),
    /// Periodic check of a link's idle timeout.
    CheckLinkIdleTimeout(LinkId),
    /// One end notices that the link is lost.
    OutboundLinkLost(LinkId),
    InboundLinkLost(LinkId),
    /// A cut route is restored.
    HealPartition(usize, usize),
    ResumeProcess(usize, u64),
    StartProcess(usize),
    /// A client operation or an injected fault.
    RandomOperation,
}

pub(super) struct SimWorld {
    rng: SimRng,
    frame_fault_mode: FrameFaultMode,
    enabled_rules: EnabledRules,
    now_ms: u64,
    event_queue: BTreeMap<(u64, u64), Event>,
    hosts: Vec<Host>,
    links: BTreeMap<LinkId, SimLink>,
    /// Routes that are currently cut, as pairs of source and destination host.
    partitioned_host_pairs: BTreeSet<(usize, usize)>,
    /// Source of unique ids for events, links and boots.
    next_id: u64,
    /// Usual maximum network delay.
    max_network_delay_ms: u64,
    /// Time without a heartbeat after which a node is considered dead.
    failure_detection_timeout_ms: u64,
    /// Percentage of the randomly drawn faults that are injected.
    fault_injection_percent: u64,
    /// Whether the seeds lead to each node by two addresses, as names with A and AAAA records do.
    has_two_addresses_per_seed: bool,
    have_faults_stopped: bool,
    pub(super) stats: SimStats,
}

type CheckResult = Result<(), String>;

impl SimWorld {
    pub(super) fn new(
        mut rng: SimRng,
        frame_fault_mode: FrameFaultMode,
        enabled_rules: EnabledRules,
    ) -> Self {
        let hosts = match rng.next_below(50) {
            0 => 9,
            few => 2 + few as usize % 4,
        };
        let mut world = Self {
            frame_fault_mode,
            enabled_rules,
            now_ms: 1_000_000,
            event_queue: BTreeMap::new(),
            hosts: (0..hosts).map(Host::new).collect(),
            links: BTreeMap::new(),
            partitioned_host_pairs: BTreeSet::new(),
            next_id: 0,
            max_network_delay_ms: *rng.pick(&[2, 20, 200]),
            failure_detection_timeout_ms: 1500 + rng.next_below(2000),
            fault_injection_percent: *rng.pick(&[50, 25, 10]),
            has_two_addresses_per_seed: rng.true_with_percent_chance(30),
            have_faults_stopped: false,
            stats: SimStats::default(),
            rng,
        };
        for host in 0..hosts {
            // Some hosts start immediately, others later.
            let delay_ms = world.rng.next_below(4) * world.rng.next_below(1500);
            world.schedule_event(delay_ms, Event::StartProcess(host));
        }
        world.schedule_event(100, Event::RandomOperation);
        world
    }

    /// Runs the fault phase, then checks that the cluster converges.
    pub(super) fn run(&mut self) -> CheckResult {
        let faults_end_ms = self.now_ms + FAULT_PHASE_MS;
        self.run_until(faults_end_ms)?;
        self.stop_faults_and_converge()
    }

    /// Makes a host of a converged cluster undialable. Checks that the others consider it dead
    /// throughout, that only the host reports a fault, and that it returns afterwards.
    pub(super) fn run_with_undialable_host(&mut self) -> CheckResult {
        self.stop_faults_and_converge()?;
        let victim = self.rng.next_below(self.hosts.len() as u64) as usize;
        self.make_undialable(victim, 120_000);
        self.run_until(self.now_ms + 40_000)?;
        while self.now_ms < self.hosts[victim].undialable_until_ms {
            self.check_only_host_is_excluded(victim)?;
            self.run_until(self.now_ms + 250)?;
        }
        self.stop_faults_and_converge()
    }

    fn stop_faults_and_converge(&mut self) -> CheckResult {
        self.stop_faults()?;
        let deadline_ms = self.now_ms + CONVERGENCE_TIMEOUT_MS;
        while let Err(why) = self.check_converged() {
            if self.now_ms >= deadline_ms {
                return Err(format!("did not converge after the faults stopped: {why}"));
            }
            self.run_until(self.now_ms + 250)?;
        }
        self.stats.max_convergence_ms = self
            .stats
            .max_convergence_ms
            .max(CONVERGENCE_TIMEOUT_MS - (deadline_ms - self.now_ms));
        // The cluster must stay converged.
        self.run_until(self.now_ms + 1500)?;
        self.check_converged()
            .map_err(|why| format!("diverged after converging: {why}"))
    }

    fn run_until(&mut self, until_ms: u64) -> CheckResult {
        while let Some(entry) = self.event_queue.first_entry() {
            if entry.key().0 > until_ms {
                break;
            }
            let ((at_ms, _), event) = entry.remove_entry();
            self.now_ms = at_ms;
            self.dispatch_event(event)?;
        }
        self.now_ms = until_ms;
        Ok(())
    }

    fn schedule_event(&mut self, ms: u64, event: Event) {
        self.next_id += 1;
        self.event_queue
            .insert((self.now_ms + ms, self.next_id), event);
    }

    fn dispatch_event(&mut self, event: Event) -> CheckResult {
        let affected_host = self.host_handling_event(&event);
        if let Some(host) = affected_host
            && self.hosts[host].is_paused
            && !matches!(event, Event::ResumeProcess(..))
        {
            self.hosts[host].events_while_paused.push(event);
            return Ok(());
        }
        match event {
            Event::Tick(host, boot) => self.tick_process(host, boot)?,
            Event::GossipRound(host, boot) => self.run_gossip_round(host, boot)?,
            Event::GossipArrived(host, boot, digest) => self.on_gossip(host, boot, &digest)?,
            Event::DialArrived(link) => self.on_dial_arrived(link)?,
            Event::DialCompleted(link, answer) => self.on_dial_completed(link, answer)?,
            Event::LinkWritable(link) => self.write_frames(link)?,
            Event::FrameArrived(link) => self.deliver_frame(link)?,
            Event::CheckLinkIdleTimeout(link) => self.check_idle_timeout(link),
            Event::OutboundLinkLost(link) => self.on_outbound_link_lost(link)?,
            Event::InboundLinkLost(link) => self.on_inbound_link_lost(link)?,
            Event::HealPartition(from, to) => {
                self.partitioned_host_pairs.remove(&(from, to));
            }
            Event::ResumeProcess(host, boot) => self.resume_process(host, boot)?,
            Event::StartProcess(host) => self.start_process(host)?,
            Event::RandomOperation => self.run_random_operation()?,
        }
        match affected_host {
            Some(host) => self.check_invariants(host),
            None => Ok(()),
        }
    }

    /// Returns the host whose process handles `event`.
    fn host_handling_event(&self, event: &Event) -> Option<usize> {
        match event {
            Event::Tick(host, ..)
            | Event::GossipRound(host, ..)
            | Event::GossipArrived(host, ..)
            | Event::ResumeProcess(host, ..) => Some(*host),
            Event::DialCompleted(link, _)
            | Event::LinkWritable(link)
            | Event::OutboundLinkLost(link) => {
                self.links.get(link).map(|wire| wire.dialer_host_and_boot.0)
            }
            Event::DialArrived(link) | Event::FrameArrived(link) | Event::InboundLinkLost(link) => {
                self.links.get(link).map(|wire| wire.target_host_and_boot.0)
            }
            Event::CheckLinkIdleTimeout(_)
            | Event::HealPartition(..)
            | Event::StartProcess(_)
            | Event::RandomOperation => None,
        }
    }

    /// Returns a random network delay for one message, in milliseconds.
    fn random_network_delay_ms(&mut self) -> u64 {
        let usual = self.rng.next_below(self.max_network_delay_ms + 1);
        if self.rng.true_with_percent_chance(2) && !self.have_faults_stopped {
            usual + self.rng.next_below(1500)
        } else {
            usual
        }
    }

    /// Returns whether packets currently get from one host to another.
    fn can_reach(&self, from: usize, to: usize) -> bool {
        !self.partitioned_host_pairs.contains(&(from, to))
    }
}
