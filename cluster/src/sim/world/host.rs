//! A simulated host, and the process that may run on it.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;

use super::gossip::GossipEntry;
use super::{CheckResult, Event, World};
use crate::proto::{Action, GossipMember, Lifecycle, LinkId, Node, NodeSettings, TtlAmount};

const LINGER_MS: u64 = 700;

pub(super) struct Host {
    pub(super) name: Arc<str>,
    pub(super) address: SocketAddr,
    /// Generation of the last run, as persisted on disk.
    generation: u64,
    /// Offset of the wall clock.
    pub(super) clock_offset_ms: u64,
    pub(super) process: Option<Process>,
    pub(super) is_stopped: bool,
    /// Events that arrived while the process was paused.
    pub(super) backlog: Vec<Event>,
    /// The application's counts with their expiry times; they survive restarts.
    pub(super) counts: BTreeMap<Bytes, Vec<(u64, u32)>>,
}

pub(super) struct Process {
    pub(super) node: Node,
    pub(super) boot: u64,
    pub(super) generation: u64,
    /// World time at which the process's clock showed 0.
    clock_origin_ms: u64,
    /// Gossip state of all nodes, including this one, by host and generation.
    pub(super) gossip: BTreeMap<(usize, u64), GossipEntry>,
    /// The view last passed to the node.
    pub(super) last_view: Vec<GossipMember>,
    /// Peers by slot, according to the node's actions.
    pub(super) slots: BTreeMap<u8, Arc<str>>,
    /// Outbound links by slot, according to the node's actions.
    pub(super) linked: BTreeMap<u8, LinkId>,
    pub(super) lifecycle: Lifecycle,
    /// Rooms that have members, with the sequence numbers of their joins.
    pub(super) rooms: BTreeMap<u64, u64>,
    /// Highest join that the ack watermark has covered.
    pub(super) watermark: u64,
    /// The other nodes' counts, with the time at which they were reported.
    pub(super) remote_counts: BTreeMap<Bytes, (u64, Vec<TtlAmount>)>,
}

impl Host {
    pub(super) fn new(number: usize) -> Self {
        Self {
            name: format!("host{number}").into(),
            address: address(number),
            generation: 0,
            clock_offset_ms: 500_000,
            process: None,
            is_stopped: false,
            backlog: Vec::new(),
            counts: BTreeMap::new(),
        }
    }
}

pub(super) fn address(host: usize) -> SocketAddr {
    (Ipv4Addr::new(10, 0, 0, 1 + host as u8), 7946).into()
}

impl Process {
    /// Updates this process's own gossip entry.
    fn publish(&mut self, host: usize, change: impl FnOnce(&mut GossipEntry)) {
        if let Some(own) = self.gossip.get_mut(&(host, self.generation)) {
            change(own);
            own.version += 1;
        }
    }
}

impl World {
    pub(super) fn start(&mut self, host: usize) -> CheckResult {
        if self.hosts[host].process.is_some() {
            return Ok(());
        }
        self.next_id += 1;
        let boot = self.next_id;
        let clock_origin_ms = self.now_ms - self.rng.below(900_000);
        let it = &mut self.hosts[host];
        // The last generation is persisted, so that a clock stepped back cannot repeat it.
        it.generation = (self.now_ms + it.clock_offset_ms).max(it.generation + 1);
        let settings = NodeSettings {
            name: it.name.clone(),
            cluster: "sim".into(),
            generation: it.generation,
            address: it.address,
            linger_ms: LINGER_MS,
            has_seeds: true,
            may_be_alone: true,
        };
        let own = ((host, it.generation), GossipEntry::new(self.now_ms));
        it.process = Some(Process {
            node: Node::with_rules(settings, self.now_ms - clock_origin_ms, self.rules),
            boot,
            generation: it.generation,
            clock_origin_ms,
            gossip: BTreeMap::from([own]),
            last_view: Vec::new(),
            slots: BTreeMap::new(),
            linked: BTreeMap::new(),
            lifecycle: Lifecycle::Joining,
            rooms: BTreeMap::new(),
            watermark: 0,
            remote_counts: BTreeMap::new(),
        });
        self.stats.starts += 1;
        // After a restart the application sets its counts again.
        for key in self.hosts[host].counts.keys().cloned().collect::<Vec<_>>() {
            self.report_count(host, key)?;
        }
        self.schedule(1, Event::Tick(host, boot));
        self.schedule(2, Event::Gossip(host, boot));
        Ok(())
    }

    /// Terminates a host's process and breaks its links.
    pub(super) fn terminate(&mut self, host: usize) {
        self.hosts[host].process = None;
        self.hosts[host].is_stopped = false;
        self.hosts[host].backlog.clear();
        for link in self.links_of(host) {
            self.break_link(link);
            self.drop_end(host, link);
        }
    }

    /// Resumes a paused process and delivers its backlog.
    pub(super) fn resume(&mut self, host: usize, boot: u64) -> CheckResult {
        if self.process(host, boot).is_none() || !self.hosts[host].is_stopped {
            return Ok(());
        }
        self.hosts[host].is_stopped = false;
        for event in std::mem::take(&mut self.hosts[host].backlog) {
            self.dispatch(event)?;
        }
        Ok(())
    }

    /// Returns a host's process and its clock, if its boot number is still `boot`.
    pub(super) fn process(&mut self, host: usize, boot: u64) -> Option<(&mut Process, u64)> {
        self.any_process(host).filter(|(it, _)| it.boot == boot)
    }

    /// Returns a host's current process and its clock.
    pub(super) fn any_process(&mut self, host: usize) -> Option<(&mut Process, u64)> {
        let process = self.hosts[host].process.as_mut()?;
        let now_ms = self.now_ms - process.clock_origin_ms;
        Some((process, now_ms))
    }

    pub(super) fn tick(&mut self, host: usize, boot: u64) -> CheckResult {
        let random = self.rng.next();
        // Sometimes the process is busy and ticks late.
        let late = self.rng.below(10) * self.rng.below(10);
        let Some((process, now_ms)) = self.process(host, boot) else {
            return Ok(());
        };
        let next_ms = process.node.tick(now_ms, random);
        if next_ms <= now_ms || next_ms > now_ms + 100 {
            return Err(format!(
                "next tick at {next_ms} is out of range at {now_ms}"
            ));
        }
        self.schedule(next_ms - now_ms + late, Event::Tick(host, boot));
        self.run_actions(host)
    }

    /// Executes the pending actions of a host's node.
    pub(super) fn run_actions(&mut self, host: usize) -> CheckResult {
        let Some((process, _)) = self.any_process(host) else {
            return Ok(());
        };
        for action in process.node.actions() {
            let result = self.execute(host, action);
            result.map_err(|why| format!("host{host} at {}: {why}", self.now_ms))?;
        }
        Ok(())
    }

    fn execute(&mut self, host: usize, action: Action) -> CheckResult {
        let world_ms = self.now_ms;
        let Some((process, _)) = self.any_process(host) else {
            return Ok(());
        };
        let is_consistent = match action {
            Action::PeerUp { slot, name, .. } => process.slots.insert(slot, name).is_none(),
            Action::PeerDown { slot, name } => {
                let is_consistent = !process.linked.contains_key(&slot)
                    && process.slots.remove(&slot).is_some_and(|had| had == name);
                self.stats.peers_down += 1;
                is_consistent
            }
            Action::PeerState { slot, .. } => process.slots.contains_key(&slot),
            Action::Linked { slot, link } => {
                process.linked.insert(slot, link).is_none() && process.slots.contains_key(&slot)
            }
            Action::Unlinked { slot } => process.linked.remove(&slot).is_some(),
            Action::AckWatermark(watermark) => watermark >= process.watermark,
            Action::Conflict { .. } => false,
            Action::Lifecycle(lifecycle) => {
                let is_forward = lifecycle > process.lifecycle;
                process.lifecycle = lifecycle;
                process.publish(host, |own| own.lifecycle = lifecycle);
                is_forward
            }
            Action::InterestChanged(summary) => {
                process.publish(host, |own| own.interest = Some(summary));
                true
            }
            Action::RemoteCounts { key, parts } => {
                process.remote_counts.insert(key, (world_ms, parts));
                self.stats.remote_counts += 1;
                true
            }
            Action::Dial { address } => {
                self.begin_dial(host, address);
                true
            }
            Action::WakeWriter(link) => {
                let after = self.rng.below(30);
                self.schedule(after, Event::LinkWritable(link));
                true
            }
            Action::CloseLink(link) => {
                self.close_link(host, link);
                true
            }
        };
        // The action has been moved, so the message cannot include it.
        is_consistent
            .then_some(())
            .ok_or_else(|| "an action is inconsistent with earlier ones".into())
    }
}
