//! A simulated host: its disk, its process, and the process's inputs (ticks, gossip, messages).

use std::collections::BTreeMap;

use bytes::Bytes;

use super::founding::{Joining, Metadata, Step};
use super::gateway::{RequestPurpose, Socket};
use super::gossip::{ProcessGossip, host_named};
use super::{CheckResult, Event, SLOT_COUNT, World};
use crate::peer_table::PeerTable;
use crate::sim::disk::SimDisk;
use crate::slots::{
    ClockReading, EpochId, IdentityResetCause, NodeId, OwnershipClaim, Room, Rule, SlotMessage,
    SlotNo, SlotProtocol, StartMode, WriteToken,
};
use crate::withdrawal::WithdrawalPolicy;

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
    pub(super) metadata: Metadata,
    /// For the oracle: whose data the store holds, and when that or the store was last replaced.
    pub(super) lineage: Option<usize>,
    pub(super) store_changed_at_ms: u64,
    /// Whether the host runs without a cluster key.
    pub(super) is_standalone: bool,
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
    /// Whether the next start finds that the host was down for long.
    pub(super) was_absent: bool,
    /// Whether fsyncs wait until the disk recovers.
    pub(super) is_disk_hung: bool,
    pub(super) is_draining: bool,
    /// Whether the host has left permanently.
    pub(super) has_left_permanently: bool,
    /// Whether the host stays away after its handover, however that ends.
    pub(super) stays_down_after_handover: bool,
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
    pub(super) joining: Joining,
    pub(super) gossip: ProcessGossip,
    pub(super) peer_table: PeerTable,
    pub(super) withdrawal_policy: WithdrawalPolicy,
    /// Time until which the process handles no tick, gossip or message.
    pub(super) paused_until_ms: u64,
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
    pub(super) fn new(host: usize, cluster_size: usize) -> Self {
        Self {
            id: NodeId(host as u64 + 1),
            disk: SimDisk::new(SLOT_COUNT),
            cluster_size,
            ..Self::default()
        }
    }

    pub(super) fn configured_size(&self) -> usize {
        match self.is_standalone {
            true => 1,
            false => self.cluster_size,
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
        let stored = self.hosts[host].disk.load();
        let stored = stored.map_err(|error| error.to_string())?;
        let mode = self.choose_start_mode(host, &stored);
        self.trace(|| format!("host{host} starts as {mode:?}"));
        if matches!(mode, StartMode::Founder { .. }) {
            self.record_use(host);
        }
        let it = &mut self.hosts[host];
        let is_blank = it.metadata.origin.is_none() && !it.is_standalone;
        it.previous_boot_number = Some(it.boot_number);
        it.boot_number = latest.unwrap_or(it.boot_number) + 1;
        it.is_draining = false;
        let boot_number = it.boot_number;
        let unclean = std::mem::take(&mut it.had_unclean_shutdown);
        let mut slot_protocol =
            SlotProtocol::new(it.id, boot_number, settings, stored, unclean, seed, rules);
        slot_protocol.load_membership(it.disk.membership.clone());
        if std::mem::take(&mut it.was_absent) {
            slot_protocol.flag_logs_after_absence();
        }
        slot_protocol.start_as(mode, 0);
        if is_blank && self.lineages.is_some() && rules.is_enabled(Rule::BlankNodeTakesNewId) {
            // Rule *blank*: clones have the same id. Other worlds name their hosts by id.
            self.next_id += 1;
            it.id = NodeId(1000 + self.next_id);
            slot_protocol.reset_node_identity(it.id);
            slot_protocol.start_as(mode, 0);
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
            joining: Joining::default(),
            gossip: ProcessGossip::default(),
            peer_table: PeerTable::with_rules(rules),
            withdrawal_policy: WithdrawalPolicy::default(),
            paused_until_ms: 0,
            pending_identity_reset: None,
            handover_deadline_ms: None,
        });
        // The driver handles no input until its first writes are on disk.
        self.run_actions(host)?;
        self.hosts[host].disk.shut_down_cleanly();
        if let Some(core) = self.slot_protocol_mut(host) {
            core.tick(now);
        }
        if is_blank {
            self.schedule_step(0, host, Step::StartSurvey);
        }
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

    pub(super) fn run_batched_actions(&mut self, host: usize) -> CheckResult {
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
        let up = self.hosts[other].process.is_some() && self.remaining_pause_ms(other) == 0;
        host == other
            || (up && self.is_link_up(other, host) && (!is_suspected || self.faults_stopped))
    }

    pub(super) fn remaining_pause_ms(&self, host: usize) -> u64 {
        let process = self.hosts[host].process.as_ref();
        process.map_or(0, |it| it.paused_until_ms.saturating_sub(self.now_ms))
    }

    /// Returns whether a host handles the messages of a boot.
    pub(super) fn accepts_messages_from(&self, host: usize, (id, boot): (NodeId, u64)) -> bool {
        let it = &self.hosts[host];
        let accepts_boot = |it: &Process| it.peer_table.clone_check().accepts_boot(id, boot);
        id != it.id && it.process.as_ref().is_some_and(accepts_boot)
    }

    /// Returns the host to which a message for a node is sent, if any.
    pub(super) fn destination_host(&self, host: usize, to: NodeId) -> Option<usize> {
        let table = &self.hosts[host].process.as_ref()?.peer_table;
        Some(host_named(table.recipient_name(to)?))
    }

    pub(super) fn receive_message(
        &mut self,
        (from, boot): (NodeId, u64),
        (from_host, to): (usize, usize),
        slot: SlotNo,
        message: SlotMessage,
    ) -> CheckResult {
        let now = self.host_clock(to);
        if self.accepts_messages_from(to, (from, boot)) && self.may_link(from_host, to) {
            self.on_link_used(from_host, to)?;
            if let Some(core) = self.slot_protocol_mut(to) {
                core.on_message(from, slot, message, now);
            }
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
