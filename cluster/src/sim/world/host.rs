//! A simulated host, and the process that may run on it.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;

use super::gossip::GossipEntry;
use super::{CheckResult, Event, SimWorld};
use crate::proto::{
    Action, AmountWithTtl, GossipMember, LinkId, Node, NodeLifecycle, NodeSettings,
};

const EMPTY_ROOM_RETENTION_MS: u64 = 700;

pub(super) struct Host {
    pub(super) name: Arc<str>,
    pub(super) address: SocketAddr,
    /// Generation of the last run, as persisted on disk.
    generation: u64,
    /// Offset of the wall clock.
    pub(super) clock_offset_ms: u64,
    pub(super) process: Option<Process>,
    pub(super) is_paused: bool,
    /// Time until which the host can dial but cannot be dialed.
    pub(super) undialable_until_ms: u64,
    /// Events that arrived while the process was paused.
    pub(super) events_while_paused: Vec<Event>,
    /// The application's counts with their expiry times; they survive restarts.
    pub(super) counts_by_key: BTreeMap<Bytes, Vec<(u64, u32)>>,
}

pub(super) struct Process {
    pub(super) node: Node,
    pub(super) boot_id: u64,
    pub(super) generation: u64,
    /// World time at which the process's clock showed 0.
    pub(super) clock_origin_ms: u64,
    /// Gossip state of all nodes, including this one, by host and generation.
    pub(super) gossip_entries: BTreeMap<(usize, u64), GossipEntry>,
    /// The gossip membership view that was last passed to the node.
    pub(super) last_membership_view: Vec<GossipMember>,
    /// Peers by slot, according to the node's actions.
    pub(super) peer_names_by_slot: BTreeMap<u8, Arc<str>>,
    /// Outbound links by slot, according to the node's actions.
    pub(super) links_by_peer_slot: BTreeMap<u8, LinkId>,
    pub(super) lifecycle: NodeLifecycle,
    /// Rooms that have members, with the sequence numbers of their joins.
    pub(super) join_seq_by_room: BTreeMap<u64, u64>,
    /// Sequence number of the latest room join that all peers have acknowledged.
    pub(super) acked_join_seq: u64,
    /// The other nodes' counts, with the time at which they were reported.
    pub(super) remote_counts: BTreeMap<Bytes, (u64, Vec<AmountWithTtl>)>,
}

impl Host {
    pub(super) fn new(number: usize) -> Self {
        Self {
            name: format!("host{number}").into(),
            address: address(number),
            generation: 0,
            clock_offset_ms: 500_000,
            process: None,
            is_paused: false,
            undialable_until_ms: 0,
            events_while_paused: Vec::new(),
            counts_by_key: BTreeMap::new(),
        }
    }
}

pub(super) fn address(host: usize) -> SocketAddr {
    (Ipv4Addr::new(10, 0, 0, 1 + host as u8), 7946).into()
}

/// Returns a further address of a host, which it does not advertise.
pub(super) fn second_address(host: usize) -> SocketAddr {
    (Ipv4Addr::new(10, 0, 1, 1 + host as u8), 7946).into()
}

impl Process {
    /// Updates this process's own gossip entry.
    fn update_own_gossip_entry(&mut self, host: usize, change: impl FnOnce(&mut GossipEntry)) {
        if let Some(own) = self.gossip_entries.get_mut(&(host, self.generation)) {
            change(own);
            own.version += 1;
        }
    }
}

impl SimWorld {
    pub(super) fn start_process(&mut self, host: usize) -> CheckResult {
        if self.hosts[host].process.is_some() {
            return Ok(());
        }
        self.next_id += 1;
        let boot_id = self.next_id;
        let clock_origin_ms = self.now_ms - self.rng.next_below(900_000);
        let it = &mut self.hosts[host];
        // The last generation is persisted, so that a clock stepped back cannot repeat it.
        it.generation = (self.now_ms + it.clock_offset_ms).max(it.generation + 1);
        let settings = NodeSettings {
            name: it.name.clone(),
            cluster_name: "sim".into(),
            cluster_label: String::new(),
            generation: it.generation,
            address: it.address,
            empty_room_retention_ms: EMPTY_ROOM_RETENTION_MS,
            has_seeds: true,
            may_start_alone: true,
            awaits_roster: false,
        };
        let own = ((host, it.generation), GossipEntry::new(self.now_ms));
        it.process = Some(Process {
            node: Node::for_test_with_rules(
                settings,
                self.now_ms - clock_origin_ms,
                self.enabled_rules,
            ),
            boot_id,
            generation: it.generation,
            clock_origin_ms,
            gossip_entries: BTreeMap::from([own]),
            last_membership_view: Vec::new(),
            peer_names_by_slot: BTreeMap::new(),
            links_by_peer_slot: BTreeMap::new(),
            lifecycle: NodeLifecycle::Joining,
            join_seq_by_room: BTreeMap::new(),
            acked_join_seq: 0,
            remote_counts: BTreeMap::new(),
        });
        self.stats.starts += 1;
        // After a restart the application sets its counts again.
        for key in self.hosts[host]
            .counts_by_key
            .keys()
            .cloned()
            .collect::<Vec<_>>()
        {
            self.report_counter_to_node(host, key)?;
        }
        self.schedule_event(1, Event::Tick(host, boot_id));
        self.schedule_event(2, Event::GossipRound(host, boot_id));
        Ok(())
    }

    /// Terminates a host's process and breaks its links.
    pub(super) fn terminate_process(&mut self, host: usize) {
        self.hosts[host].process = None;
        self.hosts[host].is_paused = false;
        self.hosts[host].events_while_paused.clear();
        for link in self.links_of_host(host) {
            self.break_link(link);
            self.drop_link_end(host, link);
        }
    }

    /// Resumes a paused process and delivers its backlog.
    pub(super) fn resume_process(&mut self, host: usize, boot: u64) -> CheckResult {
        if self.process_with_boot_id(host, boot).is_none() || !self.hosts[host].is_paused {
            return Ok(());
        }
        self.hosts[host].is_paused = false;
        for event in std::mem::take(&mut self.hosts[host].events_while_paused) {
            self.dispatch_event(event)?;
        }
        Ok(())
    }

    /// Returns a host's process and the time on its clock, unless it has been restarted since
    /// `boot`.
    pub(super) fn process_with_boot_id(
        &mut self,
        host: usize,
        boot: u64,
    ) -> Option<(&mut Process, u64)> {
        self.process_and_clock(host)
            .filter(|(it, _)| it.boot_id == boot)
    }

    /// Returns a host's current process and the time on its clock.
    pub(super) fn process_and_clock(&mut self, host: usize) -> Option<(&mut Process, u64)> {
        let process = self.hosts[host].process.as_mut()?;
        let now_ms = self.now_ms - process.clock_origin_ms;
        Some((process, now_ms))
    }

    pub(super) fn tick_process(&mut self, host: usize, boot: u64) -> CheckResult {
        let random = self.rng.next();
        // Sometimes the process is busy and ticks late.
        let late = self.rng.next_below(10) * self.rng.next_below(10);
        let Some((process, now_ms)) = self.process_with_boot_id(host, boot) else {
            return Ok(());
        };
        let next_ms = process.node.tick(now_ms, random);
        if next_ms <= now_ms || next_ms > now_ms + 100 {
            return Err(format!(
                "next tick at {next_ms} is out of range at {now_ms}"
            ));
        }
        self.schedule_event(next_ms - now_ms + late, Event::Tick(host, boot));
        self.run_actions(host)
    }

    /// Executes the pending actions of a host's node.
    pub(super) fn run_actions(&mut self, host: usize) -> CheckResult {
        let Some((process, _)) = self.process_and_clock(host) else {
            return Ok(());
        };
        for action in process.node.take_actions() {
            let result = self.execute_action(host, action);
            result.map_err(|why| format!("host{host} at {}: {why}", self.now_ms))?;
        }
        Ok(())
    }

    fn execute_action(&mut self, host: usize, action: Action) -> CheckResult {
        let world_ms = self.now_ms;
        let Some((process, _)) = self.process_and_clock(host) else {
            return Ok(());
        };
        let is_consistent = match action {
            Action::PeerUp {
                peer_slot, name, ..
            } => process.peer_names_by_slot.insert(peer_slot, name).is_none(),
            Action::PeerDown { peer_slot, name } => {
                let is_consistent = !process.links_by_peer_slot.contains_key(&peer_slot)
                    && process
                        .peer_names_by_slot
                        .remove(&peer_slot)
                        .is_some_and(|had| had == name);
                self.stats.peers_down += 1;
                is_consistent
            }
            Action::PeerLifecycleChanged { peer_slot, .. } => {
                process.peer_names_by_slot.contains_key(&peer_slot)
            }
            Action::PeerLinked { peer_slot, link } => {
                process.links_by_peer_slot.insert(peer_slot, link).is_none()
                    && process.peer_names_by_slot.contains_key(&peer_slot)
            }
            Action::PeerUnlinked { peer_slot } => {
                process.links_by_peer_slot.remove(&peer_slot).is_some()
            }
            Action::AckedJoinSeqChanged(watermark) => watermark >= process.acked_join_seq,
            Action::ReportConfigConflict { .. } => false,
            Action::PublishLifecycle(lifecycle) => {
                let is_forward = lifecycle > process.lifecycle;
                process.lifecycle = lifecycle;
                process.update_own_gossip_entry(host, |own| own.lifecycle = lifecycle);
                is_forward
            }
            Action::PublishRoomInterest(summary) => {
                process.update_own_gossip_entry(host, |own| own.interest_summary = Some(summary));
                true
            }
            Action::RemoteCountsChanged {
                counter_key,
                amounts_with_ttl,
            } => {
                process
                    .remote_counts
                    .insert(counter_key, (world_ms, amounts_with_ttl));
                self.stats.remote_counts += 1;
                true
            }
            Action::Dial { address } => {
                self.begin_dial(host, address);
                true
            }
            // The next regular tick must release the changes too, so this tests the worst case.
            Action::TickAt(_) => true,
            Action::WakeLinkWriter(link) => {
                let after = self.rng.next_below(30);
                self.schedule_event(after, Event::LinkWritable(link));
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
