//! A simulated host: its disk, its process, and the process's inputs (ticks, gossip, messages).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::gateway::{RequestPurpose, Socket};
use super::{CheckResult, Event, SLOT_COUNT, World};
use crate::identity::{CloneDetector, Identities};
use crate::sim::disk::SimDisk;
use crate::slots::{
    Action, ClockReading, ClusterView, EpochId, NodeId, OwnershipClaim, ResetCause, Room,
    SlotMessage, SlotNo, Slots, WriteToken,
};

const TICK_INTERVAL_MS: u64 = 100;

/// A backend's emit, which it retries until it knows the outcome.
#[derive(Clone, Debug)]
pub(super) struct Emit {
    pub(super) slot: SlotNo,
    pub(super) room: Room,
    pub(super) id: Bytes,
}

#[derive(Default)]
pub(super) struct Host {
    pub(super) id: NodeId,
    pub(super) disk: SimDisk,
    /// Number of the current or latest boot.
    pub(super) boot: u64,
    /// The previous boot that used the same disk.
    pub(super) previous_boot: Option<u64>,
    pub(super) process: Option<Process>,
    /// The configured cluster size.
    pub(super) cluster_size: usize,
    /// Error of the host's wall clock.
    pub(super) clock_offset_ms: u64,
    /// Whether the machine has lost power since its last start.
    pub(super) is_unclean: bool,
    pub(super) is_draining: bool,
    /// Whether the host has left permanently.
    pub(super) is_gone: bool,
    /// Whether the host stays away after its handover, however that ends.
    pub(super) never_returns: bool,
    /// Whether the host was added to a running cluster.
    pub(super) is_joiner: bool,
    /// Whether the host was added to a running cluster and has not met it yet.
    pub(super) awaits_first_contact: bool,
}

pub(super) struct Process {
    pub(super) boot: u64,
    pub(super) core: Slots,
    pub(super) started_at_ms: u64,
    /// Ownership claims that the process gossips.
    pub(super) claims: BTreeMap<SlotNo, OwnershipClaim>,
    /// Hosts that the process wrongly considers dead, and until when.
    pub(super) suspected_until_ms: BTreeMap<usize, u64>,
    pub(super) emits: BTreeMap<u64, Emit>,
    pub(super) last_id: u64,
    /// Client sockets by connection number.
    pub(super) sockets: BTreeMap<u64, Socket>,
    /// Connection and room of each pending join, by request id.
    pub(super) joins: BTreeMap<u64, (u64, Room)>,
    /// Purpose of each pending request, by request id.
    pub(super) request_purposes: BTreeMap<u64, RequestPurpose>,
    /// Whether the process has handled inputs whose actions are not executed yet.
    pub(super) has_pending_turn: bool,
    /// The latest epoch of each slot's log.
    pub(super) latest_epochs: Vec<Option<EpochId>>,
    /// The highest promise observed for each slot.
    pub(super) promised: Vec<EpochId>,
    pub(super) clone_detector: CloneDetector,
    pub(super) identities: Identities,
    /// The host of each live peer.
    pub(super) routes: BTreeMap<NodeId, usize>,
    /// Set when the process must take a new identity.
    pub(super) pending_reset: Option<ResetCause>,
    /// Deadline of the handover, once the process is draining.
    pub(super) handover_deadline_ms: Option<u64>,
}

impl Process {
    pub(super) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }
}

impl Host {
    pub(super) fn new(host: usize, cluster_size: usize) -> Self {
        Self {
            id: NodeId(host as u64 + 1),
            disk: SimDisk::new(SLOT_COUNT),
            cluster_size,
            ..Self::default()
        }
    }
}

impl World {
    pub(super) fn start(&mut self, host: usize) -> CheckResult {
        if self.hosts[host].process.is_some() || self.hosts[host].is_gone {
            return Ok(());
        }
        self.stats.starts += 1;
        let (settings, seed, now) = (self.settings(host), self.rng.next(), self.now(host));
        let rules = self.rules;
        // Boot numbers must increase across hosts, because clone detection compares them.
        let latest = self.hosts.iter().map(|it| it.boot).max();
        let latest = latest.filter(|_| self.rates.is_elastic);
        let it = &mut self.hosts[host];
        it.awaits_first_contact = it.is_joiner && !it.disk.membership.has_had_peers();
        it.previous_boot = Some(it.boot);
        it.boot = latest.unwrap_or(it.boot) + 1;
        it.is_draining = false;
        let (boot, stored) = (it.boot, it.disk.load().map_err(|error| error.to_string())?);
        let unclean = std::mem::take(&mut it.is_unclean);
        let mut core = Slots::new(it.id, boot, settings, stored, unclean, seed, rules);
        core.load_membership(it.disk.membership.clone());
        core.tick(now);
        if unclean {
            // Persist the suspect flags before anything else, as the driver does.
            for action in core.take_actions() {
                if let Action::StoreLog { slot, writes, .. } = action {
                    it.disk.write(slot, writes);
                }
            }
            it.disk.shut_down_cleanly();
        }
        let slots = 0..SLOT_COUNT as SlotNo;
        let latest_epochs = slots
            .map(|slot| core.snapshot(slot).chain.last_epoch())
            .collect();
        it.process = Some(Process {
            boot,
            core,
            started_at_ms: self.now_ms,
            claims: BTreeMap::new(),
            suspected_until_ms: BTreeMap::new(),
            emits: BTreeMap::new(),
            last_id: 0,
            sockets: BTreeMap::new(),
            joins: BTreeMap::new(),
            request_purposes: BTreeMap::new(),
            has_pending_turn: false,
            latest_epochs,
            promised: vec![EpochId::default(); SLOT_COUNT.into()],
            clone_detector: CloneDetector::default(),
            identities: Identities::default(),
            routes: BTreeMap::new(),
            pending_reset: None,
            handover_deadline_ms: None,
        });
        self.poll_gossip(host, boot)?;
        let after = self.rng.below(TICK_INTERVAL_MS);
        self.schedule(after, Event::Tick(host, boot));
        self.run_actions(host)
    }

    pub(super) fn now(&self, host: usize) -> ClockReading {
        let it = &self.hosts[host];
        let started_at_ms = it
            .process
            .as_ref()
            .map_or(self.now_ms, |it| it.started_at_ms);
        ClockReading {
            // The monotonic clock starts with the process.
            monotonic_ms: self.now_ms - started_at_ms,
            wall_ms: self.now_ms + it.clock_offset_ms,
        }
    }

    pub(super) fn is_current_boot(&self, host: usize, boot: u64) -> bool {
        self.hosts[host]
            .process
            .as_ref()
            .is_some_and(|it| it.boot == boot)
    }

    pub(super) fn core(&mut self, host: usize) -> Option<&mut Slots> {
        self.hosts[host].process.as_mut().map(|it| &mut it.core)
    }

    pub(super) fn tick(&mut self, host: usize, boot: u64) -> CheckResult {
        if !self.is_current_boot(host, boot) {
            return Ok(());
        }
        self.end_turn(host)?;
        let now = self.now(host);
        if let Some(core) = self.core(host) {
            core.tick(now);
        }
        // A process may stall.
        let late = if self.rng.percent(self.rates.stall_percent) && !self.faults_stopped {
            self.rng.below(2500)
        } else {
            0
        };
        self.schedule(TICK_INTERVAL_MS + late, Event::Tick(host, boot));
        self.run_actions(host)?;
        self.finish_leaving(host);
        Ok(())
    }

    fn end_turn(&mut self, host: usize) -> CheckResult {
        let process = self.hosts[host].process.as_ref();
        if process.is_some_and(|process| process.has_pending_turn) {
            self.run_actions(host)?;
        }
        Ok(())
    }

    /// Returns whether one host considers another alive.
    pub(super) fn sees_alive(&self, host: usize, other: usize) -> bool {
        let Some(process) = &self.hosts[host].process else {
            return false;
        };
        let is_suspected = process
            .suspected_until_ms
            .get(&other)
            .is_some_and(|it| *it > self.now_ms);
        let up = self.hosts[other].process.is_some();
        host == other
            || (up && self.is_link_up(other, host) && (!is_suspected || self.faults_stopped))
    }

    pub(super) fn poll_gossip(&mut self, host: usize, boot: u64) -> CheckResult {
        if !self.is_current_boot(host, boot) {
            return Ok(());
        }
        if self.gossip_blocked.contains(&host) {
            self.schedule(self.rates.gossip_poll_ms, Event::PollGossip(host, boot));
            return Ok(());
        }
        self.end_turn(host)?;
        let mut view = ClusterView::default();
        let mut claims = Vec::new();
        let mut forgotten = BTreeSet::new();
        let visible = (0..self.hosts.len()).filter(|other| self.sees_alive(host, *other));
        let visible = match (visible.collect(), self.rates.is_elastic) {
            (visible, true) => self.filter_by_identity(host, visible),
            (visible, false) => visible,
        };
        for other in visible {
            let it = &self.hosts[other];
            if let Some(process) = it.process.as_ref().filter(|_| self.rates.is_elastic) {
                let roster = process.core.membership().roster_id();
                view.rosters.insert(it.id, roster);
            }
            view.alive.insert(it.id);
            view.boots.insert(it.id, it.boot);
            // Every fourth node runs an earlier version.
            if !it.id.0.is_multiple_of(4) {
                view.early_notify_peers.insert(it.id);
            }
            if self.is_ready(other) && !(other == host && self.is_contested(host)) {
                view.ready.insert(it.id);
            }
            if other != host
                && let Some(process) = &it.process
            {
                for slot in 0..SLOT_COUNT as u8 {
                    claims.push((it.id, slot, process.claims.get(&slot).copied()));
                }
            }
            forgotten.extend(it.disk.membership.forgotten.iter().copied());
        }
        let now = self.now(host);
        if let Some(core) = self.core(host) {
            core.update_view(view, now);
            claims
                .into_iter()
                .for_each(|(node, slot, claim)| core.on_claim(node, slot, claim));
            forgotten.into_iter().for_each(|node| core.forget(node));
        }
        let after = self.rng.below(self.rates.gossip_poll_ms);
        self.schedule(after, Event::PollGossip(host, boot));
        self.run_actions(host)
    }

    fn is_contested(&self, host: usize) -> bool {
        let process = self.hosts[host].process.as_ref();
        process.is_some_and(|process| process.identities.is_contested)
    }

    /// Returns the host to which a message for a node is sent, if any.
    pub(super) fn route(&self, host: usize, to: NodeId) -> Option<usize> {
        if !self.rates.is_elastic {
            return Some((to.0 - 1) as usize);
        }
        let routes = &self.hosts[host].process.as_ref()?.routes;
        routes
            .get(&to)
            .copied()
            .filter(|_| !self.is_contested(host))
    }

    pub(super) fn receive_message(
        &mut self,
        (from, boot): (NodeId, u64),
        to: usize,
        slot: SlotNo,
        message: SlotMessage,
    ) -> CheckResult {
        let (own, now) = (self.hosts[to].id, self.now(to));
        if let Some(process) = &mut self.hosts[to].process
            && from != own
            && process.identities.accepts(from, boot)
        {
            process.core.on_message(from, slot, message, now);
        }
        self.schedule_actions(to)
    }

    pub(super) fn on_persisted(
        &mut self,
        host: usize,
        boot: u64,
        token: WriteToken,
        change: impl FnOnce(&mut SimDisk),
    ) -> CheckResult {
        if !self.is_current_boot(host, boot) {
            return Ok(());
        }
        self.end_turn(host)?;
        change(&mut self.hosts[host].disk);
        let now = self.now(host);
        if let Some(core) = self.core(host) {
            core.on_persisted(token, now);
        }
        self.run_actions(host)
    }
}
