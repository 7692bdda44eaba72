//! A host, and the process that may run on it.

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
    /// The generation of the last start, as it is kept on disk.
    generation: u64,
    /// How far the wall clock is off.
    pub(super) clock_offset_ms: u64,
    pub(super) process: Option<Process>,
    pub(super) is_stopped: bool,
    /// What happened while it was stopped.
    pub(super) backlog: Vec<Event>,
    /// What it counts, with the ends; kept over restarts.
    pub(super) counts: BTreeMap<Bytes, Vec<(u64, u32)>>,
}

pub(super) struct Process {
    pub(super) node: Node,
    pub(super) boot: u64,
    pub(super) generation: u64,
    /// When its clock showed 0.
    clock_origin_ms: u64,
    /// What gossip here knows of all, itself included, by host and generation.
    pub(super) gossip: BTreeMap<(usize, u64), GossipEntry>,
    /// The view of it that the node was given last.
    pub(super) last_view: Vec<GossipMember>,
    /// Peers as the edge was told, by slot.
    pub(super) slots: BTreeMap<u8, Arc<str>>,
    /// Links for forwards as the edge was told, by slot.
    pub(super) linked: BTreeMap<u8, LinkId>,
    pub(super) lifecycle: Lifecycle,
    /// Rooms that have members, with the numbers of their joins.
    pub(super) rooms: BTreeMap<u64, u64>,
    /// The highest join that was covered by the floor.
    pub(super) watermark: u64,
    /// What the others count, as told, and when.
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
    /// Changes what gossip tells of it.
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
        // The edge keeps the last generation, so that a clock set back cannot bring it again.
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
        // After a restart the program says again what it counts.
        for key in self.hosts[host].counts.keys().cloned().collect::<Vec<_>>() {
            self.report_count(host, key)?;
        }
        self.schedule(1, Event::Tick(host, boot));
        self.schedule(2, Event::Gossip(host, boot));
        Ok(())
    }

    /// The process ends, however that came.
    pub(super) fn terminate(&mut self, host: usize) {
        self.hosts[host].process = None;
        self.hosts[host].is_stopped = false;
        self.hosts[host].backlog.clear();
        for link in self.links_of(host) {
            self.break_link(link);
            self.drop_end(host, link);
        }
    }

    /// A stopped process goes on, and finds all that came meanwhile.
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

    /// The process of a host, if it is still that one, and what its clock shows.
    pub(super) fn process(&mut self, host: usize, boot: u64) -> Option<(&mut Process, u64)> {
        self.any_process(host).filter(|(it, _)| it.boot == boot)
    }

    /// The process of a host, whichever it is, and what its clock shows.
    pub(super) fn any_process(&mut self, host: usize) -> Option<(&mut Process, u64)> {
        let process = self.hosts[host].process.as_mut()?;
        let now_ms = self.now_ms - process.clock_origin_ms;
        Some((process, now_ms))
    }

    pub(super) fn tick(&mut self, host: usize, boot: u64) -> CheckResult {
        let random = self.rng.next();
        // Now and then the process is busy.
        let late = self.rng.below(10) * self.rng.below(10);
        let Some((process, now_ms)) = self.process(host, boot) else {
            return Ok(());
        };
        let next_ms = process.node.tick(now_ms, random);
        if next_ms <= now_ms || next_ms > now_ms + 100 {
            return Err(format!("a tick is due at {next_ms}, and it is {now_ms}"));
        }
        self.schedule(next_ms - now_ms + late, Event::Tick(host, boot));
        self.run_actions(host)
    }

    /// Carries out what a node decided.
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
                self.stats.downs += 1;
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
                self.stats.others += 1;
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
        // Nothing more can be said of it here, for the action has been used.
        is_consistent
            .then_some(())
            .ok_or_else(|| "an action does not fit those before".into())
    }
}
