//! A simulated host: its disk, its process, and the process's inputs (ticks, gossip, messages).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::gateway::{RequestPurpose, Socket};
use super::{CheckResult, Event, SLOT_COUNT, World};
use crate::identity::{CloneCheckResult, CloneDetector};
use crate::sim::disk::SimDisk;
use crate::slots::{
    Action, ClockReading, ClusterView, EpochId, IdentityResetCause, NodeId, OwnershipClaim, Room,
    SlotMessage, SlotNo, SlotProtocol, WriteToken,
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
    pub(super) boot_number: u64,
    /// The previous boot that used the same disk.
    pub(super) previous_boot_number: Option<u64>,
    pub(super) process: Option<Process>,
    /// The configured cluster size.
    pub(super) cluster_size: usize,
    /// Error of the host's wall clock.
    pub(super) clock_offset_ms: u64,
    /// Whether the machine has lost power since its last start.
    pub(super) had_unclean_shutdown: bool,
    /// Whether fsyncs wait until the disk recovers.
    pub(super) is_disk_hung: bool,
    pub(super) is_draining: bool,
    /// Whether the host has left permanently.
    pub(super) has_left_permanently: bool,
    /// Whether the host stays away after its handover, however that ends.
    pub(super) stays_down_after_handover: bool,
    /// Whether the host was added to a running cluster.
    pub(super) joined_running_cluster: bool,
    /// Whether the host was added to a running cluster and has not met it yet.
    pub(super) is_waiting_to_meet_cluster: bool,
}

pub(super) struct Process {
    pub(super) boot_number: u64,
    pub(super) slot_protocol: SlotProtocol,
    pub(super) started_at_ms: u64,
    /// Ownership claims that the process gossips.
    pub(super) slot_claims: BTreeMap<SlotNo, OwnershipClaim>,
    /// Hosts that the process wrongly considers dead, and until when.
    pub(super) suspected_dead_until_ms: BTreeMap<usize, u64>,
    pub(super) pending_emits: BTreeMap<u64, Emit>,
    pub(super) last_id: u64,
    /// Client sockets by connection number.
    pub(super) sockets: BTreeMap<u64, Socket>,
    /// Connection and room of each pending join, by request id.
    pub(super) pending_joins: BTreeMap<u64, (u64, Room)>,
    /// Purpose of each pending request, by request id.
    pub(super) request_purposes: BTreeMap<u64, RequestPurpose>,
    /// Whether the process has handled inputs whose actions are not executed yet.
    pub(super) has_batched_actions: bool,
    /// The latest epoch of each slot's log.
    pub(super) latest_epochs: Vec<Option<EpochId>>,
    /// The highest promise observed for each slot.
    pub(super) highest_promised_epochs: Vec<EpochId>,
    pub(super) clone_detector: CloneDetector,
    pub(super) clone_check_result: CloneCheckResult,
    /// The host of each live peer.
    pub(super) host_by_peer: BTreeMap<NodeId, usize>,
    /// Set when the process must take a new identity.
    pub(super) pending_identity_reset: Option<IdentityResetCause>,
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
    /// Returns whether the host has noticed its hung disk, so that its peers treat it as dead.
    pub(super) fn is_withdrawn(&self) -> bool {
        self.is_disk_hung
            && self
                .process
                .as_ref()
                .is_some_and(|it| it.slot_protocol.is_disk_stalled())
    }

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
    pub(super) fn start_host(&mut self, host: usize) -> CheckResult {
        if self.hosts[host].process.is_some() || self.hosts[host].has_left_permanently {
            return Ok(());
        }
        self.stats.starts += 1;
        let (settings, seed, now) = (
            self.slot_settings(host),
            self.rng.next(),
            self.host_clock(host),
        );
        let rules = self.enabled_rules;
        // Boot numbers must increase across hosts, because clone detection compares them.
        let latest = self.hosts.iter().map(|it| it.boot_number).max();
        let latest = latest.filter(|_| self.fault_rates.has_automatic_membership);
        let it = &mut self.hosts[host];
        it.is_waiting_to_meet_cluster =
            it.joined_running_cluster && !it.disk.membership.has_had_peers();
        it.previous_boot_number = Some(it.boot_number);
        it.boot_number = latest.unwrap_or(it.boot_number) + 1;
        it.is_draining = false;
        let (boot_number, stored) = (
            it.boot_number,
            it.disk.load().map_err(|error| error.to_string())?,
        );
        let unclean = std::mem::take(&mut it.had_unclean_shutdown);
        let mut slot_protocol =
            SlotProtocol::new(it.id, boot_number, settings, stored, unclean, seed, rules);
        slot_protocol.load_membership(it.disk.membership.clone());
        slot_protocol.tick(now);
        if unclean {
            // Discard the logs before anything else, as the driver does.
            for action in slot_protocol.take_actions() {
                if let Action::StoreLogWrites { slot, writes, .. } = action {
                    it.disk.queue_batch(slot, writes);
                }
            }
            it.disk.shut_down_cleanly();
        }
        let slots = 0..SLOT_COUNT as SlotNo;
        let latest_epochs = slots
            .map(|slot| {
                slot_protocol
                    .replica_snapshot(slot)
                    .epoch_chain
                    .last_epoch()
            })
            .collect();
        it.process = Some(Process {
            boot_number,
            slot_protocol,
            started_at_ms: self.now_ms,
            slot_claims: BTreeMap::new(),
            suspected_dead_until_ms: BTreeMap::new(),
            pending_emits: BTreeMap::new(),
            last_id: 0,
            sockets: BTreeMap::new(),
            pending_joins: BTreeMap::new(),
            request_purposes: BTreeMap::new(),
            has_batched_actions: false,
            latest_epochs,
            highest_promised_epochs: vec![EpochId::default(); SLOT_COUNT.into()],
            clone_detector: CloneDetector::default(),
            clone_check_result: CloneCheckResult::default(),
            host_by_peer: BTreeMap::new(),
            pending_identity_reset: None,
            handover_deadline_ms: None,
        });
        self.poll_gossip(host, boot_number)?;
        let after = self.rng.next_below(TICK_INTERVAL_MS);
        self.schedule_event(after, Event::Tick(host, boot_number));
        self.run_actions(host)
    }

    pub(super) fn host_clock(&self, host: usize) -> ClockReading {
        let it = &self.hosts[host];
        let started_at_ms = it
            .process
            .as_ref()
            .map_or(self.now_ms, |it| it.started_at_ms);
        ClockReading {
            // The monotonic clock starts with the process.
            monotonic_ms: self.now_ms - started_at_ms,
            wall_clock_ms: self.now_ms + it.clock_offset_ms,
        }
    }

    pub(super) fn is_current_boot(&self, host: usize, boot: u64) -> bool {
        self.hosts[host]
            .process
            .as_ref()
            .is_some_and(|it| it.boot_number == boot)
    }

    pub(super) fn slot_protocol_mut(&mut self, host: usize) -> Option<&mut SlotProtocol> {
        self.hosts[host]
            .process
            .as_mut()
            .map(|it| &mut it.slot_protocol)
    }

    pub(super) fn tick_host(&mut self, host: usize, boot: u64) -> CheckResult {
        if !self.is_current_boot(host, boot) {
            return Ok(());
        }
        self.run_batched_actions(host)?;
        let now = self.host_clock(host);
        if let Some(core) = self.slot_protocol_mut(host) {
            core.tick(now);
            let overdue = core.overdue_voters().clone().into_iter();
            self.overdue_at_ms_by_node
                .extend(overdue.map(|node| (node, self.now_ms)));
        }
        // A process may stall.
        let late = if self
            .rng
            .true_with_percent_chance(self.fault_rates.process_stall_percent)
            && !self.faults_stopped
        {
            self.rng.next_below(2500)
        } else {
            0
        };
        self.schedule_event(TICK_INTERVAL_MS + late, Event::Tick(host, boot));
        self.run_actions(host)?;
        self.stop_host_if_handover_done(host);
        Ok(())
    }

    fn run_batched_actions(&mut self, host: usize) -> CheckResult {
        let process = self.hosts[host].process.as_ref();
        if process.is_some_and(|process| process.has_batched_actions) {
            self.run_actions(host)?;
        }
        Ok(())
    }

    /// Returns whether one host considers another alive.
    pub(super) fn considers_peer_alive(&self, host: usize, other: usize) -> bool {
        let Some(process) = &self.hosts[host].process else {
            return false;
        };
        let is_suspected = process
            .suspected_dead_until_ms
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
        if self.gossip_blocked_hosts.contains(&host) {
            self.schedule_event(
                self.fault_rates.gossip_poll_interval_ms,
                Event::PollGossip(host, boot),
            );
            return Ok(());
        }
        self.run_batched_actions(host)?;
        let mut view = ClusterView::default();
        let mut claims = Vec::new();
        let mut forgotten = BTreeSet::new();
        let visible = (0..self.hosts.len()).filter(|other| self.considers_peer_alive(host, *other));
        let visible = match (visible.collect(), self.fault_rates.has_automatic_membership) {
            (visible, true) => self.hosts_with_accepted_id(host, visible),
            (visible, false) => visible,
        };
        for other in visible {
            let it = &self.hosts[other];
            if other != host && it.is_withdrawn() {
                continue;
            }
            if let Some(process) = it
                .process
                .as_ref()
                .filter(|_| self.fault_rates.has_automatic_membership)
            {
                let roster = process.slot_protocol.membership().roster_id();
                view.roster_by_node.insert(it.id, roster);
            }
            view.live_nodes.insert(it.id);
            view.boot_number_by_node.insert(it.id, it.boot_number);
            // Every fourth node runs an earlier version.
            if !it.id.0.is_multiple_of(4) {
                view.peers_supporting_early_notify.insert(it.id);
                view.peers_supporting_ping
                    .extend(self.fault_rates.supports_ping.then_some(it.id));
            }
            if self.is_host_ready(other) && !(other == host && self.is_node_id_duplicated(host)) {
                view.ready_nodes.insert(it.id);
            }
            if other != host
                && let Some(process) = &it.process
            {
                for slot in 0..SLOT_COUNT as u8 {
                    claims.push((it.id, slot, process.slot_claims.get(&slot).copied()));
                }
            }
            forgotten.extend(it.disk.membership.forgotten_nodes.iter().copied());
        }
        let now = self.host_clock(host);
        if let Some(core) = self.slot_protocol_mut(host) {
            core.update_cluster_view(view, now);
            claims
                .into_iter()
                .for_each(|(node, slot, claim)| core.on_ownership_claim(node, slot, claim));
            forgotten
                .into_iter()
                .for_each(|node| core.forget_node(node));
        }
        let after = self
            .rng
            .next_below(self.fault_rates.gossip_poll_interval_ms);
        self.schedule_event(after, Event::PollGossip(host, boot));
        self.run_actions(host)
    }

    fn is_node_id_duplicated(&self, host: usize) -> bool {
        let process = self.hosts[host].process.as_ref();
        process.is_some_and(|process| process.clone_check_result.is_own_id_duplicated)
    }

    /// Returns the host to which a message for a node is sent, if any.
    pub(super) fn destination_host(&self, host: usize, to: NodeId) -> Option<usize> {
        if !self.fault_rates.has_automatic_membership {
            return Some((to.0 - 1) as usize);
        }
        let routes = &self.hosts[host].process.as_ref()?.host_by_peer;
        routes
            .get(&to)
            .copied()
            .filter(|_| !self.is_node_id_duplicated(host))
    }

    pub(super) fn receive_message(
        &mut self,
        (from, boot): (NodeId, u64),
        to: usize,
        slot: SlotNo,
        message: SlotMessage,
    ) -> CheckResult {
        let (own, now) = (self.hosts[to].id, self.host_clock(to));
        if let Some(process) = &mut self.hosts[to].process
            && from != own
            && process.clone_check_result.accepts_boot(from, boot)
        {
            process.slot_protocol.on_message(from, slot, message, now);
        }
        self.schedule_actions(to)
    }

    pub(super) fn on_write_persisted(
        &mut self,
        host: usize,
        boot: u64,
        token: WriteToken,
        change: impl FnOnce(&mut SimDisk),
    ) -> CheckResult {
        if !self.is_current_boot(host, boot) {
            return Ok(());
        }
        self.run_batched_actions(host)?;
        change(&mut self.hosts[host].disk);
        let now = self.host_clock(host);
        if let Some(core) = self.slot_protocol_mut(host) {
            core.on_write_persisted(token, now);
        }
        self.run_actions(host)
    }
}
