//! Simulated gossip: heartbeats over the links, with a separate view in each process.

use std::sync::Arc;

use super::host::address;
use super::{CheckResult, Event, World};
use crate::proto::{GossipMember, InterestSummary, Lifecycle};

const GOSSIP_INTERVAL_MS: u64 = 250;

/// A process's gossip state for one generation of a node.
#[derive(Clone, Debug, Default)]
pub(super) struct GossipEntry {
    pub(super) lifecycle: Lifecycle,
    pub(super) interest: Option<InterestSummary>,
    /// Increases whenever `lifecycle` or `interest` changes.
    pub(super) version: u64,
    heartbeat: u64,
    /// Number of heartbeats received, and arrival time of the last one.
    heartbeats_received: u64,
    heartbeat_at_ms: u64,
    /// Time until which the node is considered dead regardless of heartbeats.
    suspected_until_ms: u64,
}

/// A process's complete gossip state, as sent to others.
pub(super) type GossipMessage = Arc<Vec<((usize, u64), GossipEntry)>>;

impl GossipEntry {
    pub(super) fn new(now_ms: u64) -> Self {
        Self {
            heartbeat_at_ms: now_ms,
            ..Self::default()
        }
    }

    fn merge(&mut self, message: &Self, now_ms: u64) {
        if message.version > self.version {
            self.lifecycle = message.lifecycle;
            self.interest = message.interest;
            self.version = message.version;
        }
        if message.heartbeat > self.heartbeat {
            self.heartbeat = message.heartbeat;
            self.heartbeats_received += 1;
            self.heartbeat_at_ms = now_ms;
        }
    }
}

impl World {
    pub(super) fn gossip_round(&mut self, host: usize, boot: u64) -> CheckResult {
        let hosts = self.hosts.len() as u64;
        let any = [self.rng.below(hosts), self.rng.below(hosts)];
        let seed = self.rng.below(2) as usize;
        let Some((process, _)) = self.process(host, boot) else {
            return Ok(());
        };
        if let Some(own) = process.gossip.get_mut(&(host, process.generation)) {
            own.heartbeat += 1;
        }
        let message = process
            .gossip
            .iter()
            .map(|(who, entry)| (*who, entry.clone()));
        let message: GossipMessage = Arc::new(message.collect());
        // Gossip with two known nodes, dead or alive, and with one of the seeds (the first two
        // hosts).
        let is_known = |to: &usize| *to != host && message.iter().any(|(who, _)| who.0 == *to);
        let known = any.map(|to| to as usize).into_iter().filter(is_known);
        for to in known.chain([seed]) {
            self.send_gossip(host, to, &message)?;
        }
        self.schedule(GOSSIP_INTERVAL_MS, Event::Gossip(host, boot));
        self.update_view(host)
    }

    fn send_gossip(&mut self, host: usize, to: usize, message: &GossipMessage) -> CheckResult {
        let mut links = self.links.values();
        let wire = links.find(|it| it.from.0 == host && it.to.0 == to && it.is_out_up);
        let Some(wire) = wire else {
            if let Some((process, now_ms)) = self.any_process(host) {
                process.node.request_dial(address(to), now_ms);
            }
            return self.run_actions(host);
        };
        let (is_up, boot) = (wire.is_in_up && !wire.is_lost, wire.to.1);
        if is_up && self.can_reach(host, to) {
            let (delay, message) = (self.random_delay(), message.clone());
            let host = to;
            self.schedule(delay, Event::GossipArrived(host, boot, message));
        }
        Ok(())
    }

    pub(super) fn on_gossip(
        &mut self,
        host: usize,
        boot: u64,
        message: &GossipMessage,
    ) -> CheckResult {
        let world_ms = self.now_ms;
        let Some((process, _)) = self.process(host, boot) else {
            return Ok(());
        };
        let own = (host, process.generation);
        for (who, gossip_update) in message.iter().filter(|(who, _)| *who != own) {
            let known = process.gossip.entry(*who);
            known
                .or_insert_with(|| GossipEntry::new(world_ms))
                .merge(gossip_update, world_ms);
        }
        self.update_view(host)
    }

    /// Passes gossip's view to the node, if it has changed.
    fn update_view(&mut self, host: usize) -> CheckResult {
        let (world_ms, timeout_ms, random) =
            (self.now_ms, self.failure_timeout_ms, self.rng.next());
        let names: Vec<Arc<str>> = self.hosts.iter().map(|host| host.name.clone()).collect();
        let Some((process, now_ms)) = self.any_process(host) else {
            return Ok(());
        };
        let own = (host, process.generation);
        let others = process.gossip.iter().filter(|(who, _)| **who != own);
        let view = others.map(|(who, entry)| GossipMember {
            name: names[who.0].clone(),
            generation: who.1,
            address: address(who.0),
            lifecycle: entry.lifecycle,
            alive: entry.heartbeats_received >= 2
                && world_ms < entry.heartbeat_at_ms + timeout_ms
                && world_ms >= entry.suspected_until_ms,
            interest: entry.interest,
        });
        let view: Vec<GossipMember> = view.collect();
        if view != process.last_view {
            process.last_view.clone_from(&view);
            process.node.on_gossip(view, now_ms, random);
        }
        self.run_actions(host)
    }

    /// Makes a process consider a random node dead for a while.
    pub(super) fn falsely_suspect_peer(&mut self, host: usize) {
        let until_ms = self.now_ms + 200 + self.rng.below(3000);
        let at = self.rng.next();
        let Some((process, _)) = self.any_process(host) else {
            return;
        };
        let own = (host, process.generation);
        let others = process.gossip.iter_mut().filter(|(who, _)| **who != own);
        let mut others: Vec<_> = others.map(|(_, entry)| entry).collect();
        if !others.is_empty() {
            let at = (at % others.len() as u64) as usize;
            others[at].suspected_until_ms = until_ms;
            self.stats.false_suspicions += 1;
        }
    }

    /// Ends all false suspicions.
    pub(super) fn clear_suspicions(&mut self) {
        let processes = self
            .hosts
            .iter_mut()
            .filter_map(|host| host.process.as_mut());
        for entry in processes.flat_map(|process| process.gossip.values_mut()) {
            entry.suspected_until_ms = 0;
        }
    }
}
