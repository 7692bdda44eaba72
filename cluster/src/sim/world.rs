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

use crate::proto::{LinkId, Rules};
use host::Host;
use link::SimLink;
pub(super) use stats::SimStats;

/// Duration of the fault injection phase.
const FAULT_PHASE_MS: u64 = 12_000;
/// Time within which the cluster must converge after the faults stop.
const CONVERGENCE_TIMEOUT_MS: u64 = 60_000;

/// Frame-level faults that a world injects, which the real transport never has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FaultMode {
    Reliable,
    /// Frames are lost on links that stay up.
    Dropping,
    /// Room keys in frames are corrupted. The invariants may break, but the cluster must converge
    /// afterwards.
    Corrupting,
}

impl FaultMode {
    pub(super) const ALL: [Self; 4] = [
        Self::Reliable,
        Self::Reliable,
        Self::Dropping,
        Self::Corrupting,
    ];
}

/// A scheduled event. Processes are identified by host and boot number; events for a process that
/// is gone are ignored.
#[derive(Clone, Debug)]
enum Event {
    Tick(usize, u64),
    /// A process runs a gossip round.
    Gossip(usize, u64),
    GossipArrived(usize, u64, gossip::GossipMessage),
    /// A dial arrives at its target.
    DialArrived(LinkId),
    /// The dialer learns the result of its dial.
    DialCompleted(LinkId, link::DialResult),
    LinkWritable(LinkId),
    FrameArrived(LinkId),
    /// Periodic check of a link's idle timeout.
    LinkCheck(LinkId),
    /// One end notices that the link is lost.
    OutboundLost(LinkId),
    InboundLost(LinkId),
    /// A cut route is restored.
    Heal(usize, usize),
    Resume(usize, u64),
    Start(usize),
    /// A client operation or an injected fault.
    RandomOperation,
}

pub(super) struct World {
    rng: SimRng,
    kind: FaultMode,
    rules: Rules,
    now_ms: u64,
    events: BTreeMap<(u64, u64), Event>,
    hosts: Vec<Host>,
    links: BTreeMap<LinkId, SimLink>,
    /// Routes that are currently cut, as pairs of source and destination host.
    partitions: BTreeSet<(usize, usize)>,
    /// Source of unique ids for events, links and boots.
    next_id: u64,
    /// Usual maximum network delay.
    delay_ms: u64,
    /// Time without a heartbeat after which a node is considered dead.
    failure_timeout_ms: u64,
    /// Percentage of the randomly drawn faults that are injected.
    fault_percent: u64,
    faults_stopped: bool,
    pub(super) stats: SimStats,
}

type CheckResult = Result<(), String>;

impl World {
    pub(super) fn new(mut rng: SimRng, kind: FaultMode, rules: Rules) -> Self {
        let hosts = match rng.below(50) {
            0 => 9,
            few => 2 + few as usize % 4,
        };
        let mut world = Self {
            kind,
            rules,
            now_ms: 1_000_000,
            events: BTreeMap::new(),
            hosts: (0..hosts).map(Host::new).collect(),
            links: BTreeMap::new(),
            partitions: BTreeSet::new(),
            next_id: 0,
            delay_ms: *rng.pick(&[2, 20, 200]),
            failure_timeout_ms: 1500 + rng.below(2000),
            fault_percent: *rng.pick(&[50, 25, 10]),
            faults_stopped: false,
            stats: SimStats::default(),
            rng,
        };
        for host in 0..hosts {
            // Some hosts start immediately, others later.
            let delay_ms = world.rng.below(4) * world.rng.below(1500);
            world.schedule(delay_ms, Event::Start(host));
        }
        world.schedule(100, Event::RandomOperation);
        world
    }

    /// Runs the fault phase, then checks that the cluster converges.
    pub(super) fn run(&mut self) -> CheckResult {
        let faults_end_ms = self.now_ms + FAULT_PHASE_MS;
        self.run_until(faults_end_ms)?;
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
        while let Some(entry) = self.events.first_entry() {
            if entry.key().0 > until_ms {
                break;
            }
            let ((at_ms, _), event) = entry.remove_entry();
            self.now_ms = at_ms;
            self.dispatch(event)?;
        }
        self.now_ms = until_ms;
        Ok(())
    }

    fn schedule(&mut self, ms: u64, event: Event) {
        self.next_id += 1;
        self.events.insert((self.now_ms + ms, self.next_id), event);
    }

    fn dispatch(&mut self, event: Event) -> CheckResult {
        let affected_host = self.affected_host(&event);
        if let Some(host) = affected_host
            && self.hosts[host].is_stopped
            && !matches!(event, Event::Resume(..))
        {
            self.hosts[host].backlog.push(event);
            return Ok(());
        }
        match event {
            Event::Tick(host, boot) => self.tick(host, boot)?,
            Event::Gossip(host, boot) => self.gossip_round(host, boot)?,
            Event::GossipArrived(host, boot, digest) => self.on_gossip(host, boot, &digest)?,
            Event::DialArrived(link) => self.on_dial_arrived(link)?,
            Event::DialCompleted(link, answer) => self.on_dial_completed(link, answer)?,
            Event::LinkWritable(link) => self.write_frames(link)?,
            Event::FrameArrived(link) => self.deliver_frame(link)?,
            Event::LinkCheck(link) => self.check_idle_timeout(link),
            Event::OutboundLost(link) => self.on_outbound_lost(link)?,
            Event::InboundLost(link) => self.on_inbound_lost(link)?,
            Event::Heal(from, to) => {
                self.partitions.remove(&(from, to));
            }
            Event::Resume(host, boot) => self.resume(host, boot)?,
            Event::Start(host) => self.start(host)?,
            Event::RandomOperation => self.run_random_operation()?,
        }
        match affected_host {
            Some(host) => self.check(host),
            None => Ok(()),
        }
    }

    /// Returns the host whose process handles `event`.
    fn affected_host(&self, event: &Event) -> Option<usize> {
        match event {
            Event::Tick(host, ..)
            | Event::Gossip(host, ..)
            | Event::GossipArrived(host, ..)
            | Event::Resume(host, ..) => Some(*host),
            Event::DialCompleted(link, _)
            | Event::LinkWritable(link)
            | Event::OutboundLost(link) => self.links.get(link).map(|wire| wire.from.0),
            Event::DialArrived(link) | Event::FrameArrived(link) | Event::InboundLost(link) => {
                self.links.get(link).map(|wire| wire.to.0)
            }
            Event::LinkCheck(_) | Event::Heal(..) | Event::Start(_) | Event::RandomOperation => {
                None
            }
        }
    }

    /// Draws the network delay of one message.
    fn random_delay(&mut self) -> u64 {
        let usual = self.rng.below(self.delay_ms + 1);
        if self.rng.percent(2) && !self.faults_stopped {
            usual + self.rng.below(1500)
        } else {
            usual
        }
    }

    /// Returns whether packets currently get from one host to another.
    fn can_reach(&self, from: usize, to: usize) -> bool {
        !self.partitions.contains(&(from, to))
    }
}
