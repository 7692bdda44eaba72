//! Simulated gossip: heartbeats over the links, with a separate view in each process.
//!
//! As in chitchat (`process_message` in its `lib.rs`), a `Syn` has only heartbeats, and states follow
//! in the `SynAck` and the `Ack`.

use std::{net::SocketAddr, sync::Arc};

use super::host::{address, second_address};
use super::{CheckResult, Event, SimWorld};
use crate::proto::{GossipMember, Hello, NodeLifecycle, RoomInterestSummary};

const GOSSIP_INTERVAL_MS: u64 = 250;

/// A process's gossip state for one generation of a node.
#[derive(Clone, Debug, Default)]
pub(super) struct GossipEntry {
    pub(super) lifecycle: NodeLifecycle,
    pub(super) interest_summary: Option<RoomInterestSummary>,
    /// Version of this entry, which increases whenever `lifecycle` or `interest_summary` changes.
    pub(super) version: u64,
    heartbeat_counter: u64,
    /// Number of heartbeats received, and arrival time of the last one.
    heartbeats_received: u64,
    last_heartbeat_at_ms: u64,
    /// Time until which the node is considered dead regardless of heartbeats.
    presumed_dead_until_ms: u64,
}

/// The step of an exchange that a message belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Syn,
    SynAck,
    Ack,
}

/// A process's complete gossip state. The step determines which parts the receiver takes.
#[derive(Clone, Debug)]
pub(super) struct GossipMessage {
    sender: Hello,
    step: Step,
    entries: Vec<((usize, u64), GossipEntry)>,
}

impl GossipEntry {
    pub(super) fn new(now_ms: u64) -> Self {
        Self {
            last_heartbeat_at_ms: now_ms,
            ..Self::default()
        }
    }

    fn merge(&mut self, message: &Self, step: Step, now_ms: u64) {
        if step != Step::Syn && message.version > self.version {
            self.lifecycle = message.lifecycle;
            self.interest_summary = message.interest_summary;
            self.version = message.version;
        }
        if step != Step::Ack && message.heartbeat_counter > self.heartbeat_counter {
            self.heartbeat_counter = message.heartbeat_counter;
            self.heartbeats_received += 1;
            self.last_heartbeat_at_ms = now_ms;
        }
    }
}

impl SimWorld {
    pub(super) fn run_gossip_round(&mut self, host: usize, boot: u64) -> CheckResult {
        let hosts = self.hosts.len() as u64;
        let any = [self.rng.next_below(hosts), self.rng.next_below(hosts)];
        let seed = self.rng.next_below(2) as usize;
        let second_seed = self
            .has_two_addresses_per_seed
            .then(|| second_address(seed));
        let Some((process, now_ms)) = self.process_with_boot_id(host, boot) else {
            return Ok(());
        };
        if let Some(own) = process.gossip_entries.get_mut(&(host, process.generation)) {
            own.heartbeat_counter += 1;
        }
        // Gossip with two known nodes, dead or alive, and with one of the seeds (the first two
        // hosts).
        let is_known =
            |to: &usize| *to != host && process.gossip_entries.keys().any(|who| who.0 == *to);
        let known = any.map(|to| to as usize).into_iter().filter(is_known);
        let mut targets: Vec<_> = known
            .chain([seed])
            .map(address)
            .chain(second_seed)
            .collect();
        targets.extend(process.node.overdue_gossip_addresses(now_ms));
        for to in targets {
            self.send_gossip(host, to, Step::Syn)?;
        }
        self.schedule_event(GOSSIP_INTERVAL_MS, Event::GossipRound(host, boot));
        self.update_membership_view(host)
    }

    fn send_gossip(&mut self, host: usize, to: SocketAddr, step: Step) -> CheckResult {
        let Some((process, now_ms)) = self.process_and_clock(host) else {
            return Ok(());
        };
        let Some(link) = process.node.route_gossip(to, now_ms) else {
            return self.run_actions(host);
        };
        let entries = process.gossip_entries.iter();
        let message = GossipMessage {
            sender: process.node.local_hello_message(),
            step,
            entries: entries.map(|(who, entry)| (*who, entry.clone())).collect(),
        };
        let wire = self.links.get(&link).filter(|it| it.is_up_at_dialer);
        let wire = wire.ok_or_else(|| format!("host{host} routes gossip over a closed link"))?;
        let (target, boot) = wire.target_host_and_boot;
        if wire.is_up_at_target && !wire.is_broken && self.can_reach(host, target) {
            let delay = self.random_network_delay_ms();
            self.schedule_event(delay, Event::GossipArrived(target, boot, message));
        }
        Ok(())
    }

    pub(super) fn on_gossip(
        &mut self,
        host: usize,
        boot: u64,
        message: &GossipMessage,
    ) -> CheckResult {
        let (world_ms, from) = (self.now_ms, message.sender.address);
        let Some((process, now_ms)) = self.process_with_boot_id(host, boot) else {
            return Ok(());
        };
        if process
            .node
            .route_gossip_answer(&message.sender, now_ms)
            .is_none()
        {
            return self.run_actions(host);
        }
        let own = (host, process.generation);
        let mut is_sender_behind = message.entries.len() < process.gossip_entries.len();
        for (who, theirs) in &message.entries {
            let known = process
                .gossip_entries
                .entry(*who)
                .or_insert_with(|| GossipEntry::new(world_ms));
            is_sender_behind |= theirs.version < known.version;
            if *who != own {
                known.merge(theirs, message.step, world_ms);
            }
        }
        match message.step {
            Step::Syn => self.send_gossip(host, from, Step::SynAck)?,
            Step::SynAck => {
                process.node.on_gossip_answered(from, now_ms);
                if is_sender_behind {
                    self.send_gossip(host, from, Step::Ack)?;
                }
            }
            Step::Ack => {}
        }
        self.update_membership_view(host)
    }

    /// Passes gossip's view to the node, if it has changed.
    fn update_membership_view(&mut self, host: usize) -> CheckResult {
        let (world_ms, timeout_ms, random) = (
            self.now_ms,
            self.failure_detection_timeout_ms,
            self.rng.next(),
        );
        let names: Vec<Arc<str>> = self.hosts.iter().map(|host| host.name.clone()).collect();
        let Some((process, now_ms)) = self.process_and_clock(host) else {
            return Ok(());
        };
        let own = (host, process.generation);
        let others = process
            .gossip_entries
            .iter()
            .filter(|(who, _)| **who != own);
        let view = others.map(|(who, entry)| GossipMember {
            name: names[who.0].clone(),
            generation: who.1,
            address: address(who.0),
            lifecycle: entry.lifecycle,
            is_alive: entry.heartbeats_received >= 2
                && world_ms < entry.last_heartbeat_at_ms + timeout_ms
                && world_ms >= entry.presumed_dead_until_ms,
            room_interest_summary: entry.interest_summary,
        });
        let mut view: Vec<GossipMember> = view.collect();
        process
            .node
            .excuse_silence_after_pause(&mut view, |_| false, now_ms);
        if view != process.last_membership_view {
            process.last_membership_view.clone_from(&view);
            process.node.on_gossip(view, now_ms, random);
        }
        self.run_actions(host)
    }

    /// Makes a process consider a random node dead for a while.
    pub(super) fn falsely_mark_peer_dead(&mut self, host: usize) {
        let until_ms = self.now_ms + 200 + self.rng.next_below(3000);
        let at = self.rng.next();
        let Some((process, _)) = self.process_and_clock(host) else {
            return;
        };
        let own = (host, process.generation);
        let others = process
            .gossip_entries
            .iter_mut()
            .filter(|(who, _)| **who != own);
        let mut others: Vec<_> = others.map(|(_, entry)| entry).collect();
        if !others.is_empty() {
            let at = (at % others.len() as u64) as usize;
            others[at].presumed_dead_until_ms = until_ms;
            self.stats.false_suspicions += 1;
        }
    }

    /// Stops every process from falsely considering a live node dead.
    pub(super) fn clear_false_death_marks(&mut self) {
        let processes = self
            .hosts
            .iter_mut()
            .filter_map(|host| host.process.as_mut());
        for entry in processes.flat_map(|process| process.gossip_entries.values_mut()) {
            entry.presumed_dead_until_ms = 0;
        }
    }
}
