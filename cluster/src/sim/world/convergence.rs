//! Convergence checks: once the faults stop, all nodes must agree soon.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::host::Process;
use super::{CheckResult, World};
use crate::proto::{Lifecycle, RoomKey};

/// Upper bound of the time that a count takes to propagate.
const PROPAGATION_SLACK_MS: u64 = 4000;

impl World {
    /// Stops all faults: heals partitions, resumes or restarts processes, and replaces draining
    /// nodes.
    pub(super) fn stop_faults(&mut self) -> CheckResult {
        self.faults_stopped = true;
        self.partitions.clear();
        self.clear_suspicions();
        // Random choice of gossip targets alone must not make a node look dead.
        self.failure_timeout_ms = 8000;
        for host in 0..self.hosts.len() {
            if let Some(boot) = self.any_process(host).map(|it| it.0.boot) {
                self.resume(host, boot)?;
            }
            let process = self.hosts[host].process.as_ref();
            if process.is_some_and(|it| it.lifecycle == Lifecycle::Draining) {
                self.terminate(host);
            }
            self.start(host)?;
        }
        Ok(())
    }

    /// Checks that every node is ready and has an exact view of all others.
    pub(super) fn check_converged(&self) -> CheckResult {
        for host in 0..self.hosts.len() {
            let process = self.running_process(host)?;
            let node = &process.node;
            if node.lifecycle() != Lifecycle::Ready {
                return Err(format!("host{host} is {:?}", node.lifecycle()));
            }
            let rooms: BTreeSet<RoomKey> = process.rooms.keys().map(|it| RoomKey(*it)).collect();
            if node.own_rooms() != rooms {
                return Err(format!("host{host} announces {:?}", node.own_rooms()));
            }
            if node.ack_watermark() != node.seq() {
                return Err(format!(
                    "host{host}: ack watermark {} of {}",
                    node.ack_watermark(),
                    node.seq()
                ));
            }
            if process.slots.len() + 1 != self.hosts.len() {
                return Err(format!("host{host} has only the peers {:?}", process.slots));
            }
            for other in (0..self.hosts.len()).filter(|other| *other != host) {
                self.check_peer_view(host, other)?;
            }
            self.check_counters(host)?;
        }
        Ok(())
    }

    fn running_process(&self, host: usize) -> Result<&Process, String> {
        let process = self.hosts[host].process.as_ref();
        process.ok_or_else(|| format!("host{host} is not running"))
    }

    /// Checks that `host` is linked with `other` and knows its rooms exactly.
    fn check_peer_view(&self, host: usize, other: usize) -> CheckResult {
        let (here, there) = (self.running_process(host)?, self.running_process(other)?);
        let name = &self.hosts[other].name;
        let slot = here.node.slot_of(name, there.generation);
        let slot = slot.ok_or_else(|| format!("host{host} does not see host{other}"))?;
        let peer = here
            .node
            .peers()
            .into_iter()
            .find(|peer| peer.slot == Some(slot));
        if peer.is_none_or(|peer| peer.lifecycle != Lifecycle::Ready) {
            return Err(format!("host{host} does not see that host{other} is ready"));
        }
        let link = here.node.link_to(name);
        if link.is_none() || here.linked.get(&slot) != link.as_ref() {
            return Err(format!("host{host} has no link to host{other}"));
        }
        if there
            .node
            .link_from(&self.hosts[host].name, here.generation)
            != link
        {
            return Err(format!("host{other} has another link from host{host}"));
        }
        let rooms = here.node.rooms_of(name);
        if rooms != Some(there.node.own_rooms()) {
            return Err(format!(
                "host{host} has a wrong view of host{other}: {rooms:?}"
            ));
        }
        Ok(())
    }

    /// Checks that a host knows the other hosts' sum for each key that it counts.
    ///
    /// A remote copy of a count expires later by the propagation delay, so this is checked only
    /// once all short-lived counts have been expired for a while.
    fn check_counters(&self, host: usize) -> CheckResult {
        let mut parts = self
            .hosts
            .iter()
            .flat_map(|host| host.counts.values().flatten());
        let is_ending = |until_ms| {
            until_ms + PROPAGATION_SLACK_MS > self.now_ms && until_ms < self.long_lived_after_ms()
        };
        if parts.any(|part| is_ending(part.0)) {
            return Err("some counts are still expiring".into());
        }
        let process = self.running_process(host)?;
        for key in self.hosts[host].counts.keys() {
            if self.local_count(host, key) == 0 {
                continue;
            }
            let others = (0..self.hosts.len()).filter(|other| *other != host);
            let expected: u32 = others.map(|other| self.local_count(other, key)).sum();
            let actual = process.remote_counts.get(key).map_or(0, |(at_ms, parts)| {
                let is_live = |ttl_ms| at_ms + u64::from(ttl_ms) > self.now_ms;
                let live = parts.iter().filter(|part| is_live(part.0));
                live.map(|part| part.1).sum()
            });
            if actual != expected {
                return Err(format!(
                    "host{host} has {actual} for {key:?}, expected {expected}"
                ));
            }
        }
        Ok(())
    }

    /// Returns the time beyond which a count is considered to outlive the run.
    fn long_lived_after_ms(&self) -> u64 {
        self.now_ms + 600_000
    }

    fn local_count(&self, host: usize, key: &Bytes) -> u32 {
        let parts = self.hosts[host].counts.get(key).into_iter().flatten();
        let live = parts.filter(|part| part.0 > self.now_ms);
        live.map(|part| part.1).sum()
    }
}
