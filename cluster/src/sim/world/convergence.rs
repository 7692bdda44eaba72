//! Convergence checks: once the faults stop, all nodes must agree soon.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::host::Process;
use super::{CheckResult, SimWorld};
use crate::proto::{GossipFault, NodeLifecycle, RoomKey};

/// Upper bound of the time that a count takes to propagate.
const MAX_COUNT_PROPAGATION_MS: u64 = 4000;
/// Time within which each node must have answered the gossip of each other.
const MAX_GOSSIP_AGE_MS: u64 = 12_000;

impl SimWorld {
    /// Stops all faults: heals partitions, resumes or restarts processes, and replaces draining
    /// nodes.
    pub(super) fn stop_faults(&mut self) -> CheckResult {
        self.have_faults_stopped = true;
        self.partitioned_host_pairs.clear();
        self.clear_false_death_marks();
        // Random choice of gossip targets alone must not make a node look dead.
        self.failure_detection_timeout_ms = 8000;
        for host in 0..self.hosts.len() {
            self.hosts[host].undialable_until_ms = 0;
            if let Some(boot) = self.process_and_clock(host).map(|it| it.0.boot_id) {
                self.resume_process(host, boot)?;
            }
            let process = self.hosts[host].process.as_ref();
            if process.is_some_and(|it| it.lifecycle == NodeLifecycle::Draining) {
                self.terminate_process(host);
            }
            self.start_process(host)?;
        }
        Ok(())
    }

    /// Checks that every node is ready and has an exact view of all others.
    pub(super) fn check_converged(&self) -> CheckResult {
        for host in 0..self.hosts.len() {
            let process = self.running_process(host)?;
            let node = &process.node;
            if node.lifecycle() != NodeLifecycle::Ready {
                return Err(format!("host{host} is {:?}", node.lifecycle()));
            }
            let rooms: BTreeSet<RoomKey> = process
                .join_seq_by_room
                .keys()
                .map(|it| RoomKey(*it))
                .collect();
            if node.own_rooms() != rooms {
                return Err(format!("host{host} announces {:?}", node.own_rooms()));
            }
            if node.acked_join_seq() != node.last_room_change_seq() {
                return Err(format!(
                    "host{host}: ack watermark {} of {}",
                    node.acked_join_seq(),
                    node.last_room_change_seq()
                ));
            }
            if process.peer_names_by_slot.len() + 1 != self.hosts.len() {
                return Err(format!(
                    "host{host} has only the peers {:?}",
                    process.peer_names_by_slot
                ));
            }
            for other in (0..self.hosts.len()).filter(|other| *other != host) {
                self.check_peer_linked_and_synced(host, other)?;
            }
            self.check_counters(host)?;
        }
        Ok(())
    }

    /// Checks that all hosts but `excluded` are each other's only peers, and that only `excluded`
    /// reports that it cannot be dialed.
    pub(super) fn check_only_host_is_excluded(&self, excluded: usize) -> CheckResult {
        for host in 0..self.hosts.len() {
            let process = self.running_process(host)?;
            let faults = process
                .node
                .gossip_faults(self.now_ms - process.clock_origin_ms);
            let peers = &process.peer_names_by_slot;
            let is_right = match host == excluded {
                true => {
                    peers.is_empty() && faults.iter().any(|it| it.1 == GossipFault::NotDialable)
                }
                false => peers.len() + 2 == self.hosts.len() && faults.is_empty(),
            };
            if !is_right {
                return Err(format!(
                    "host{host} has the peers {peers:?} and the faults {faults:?}"
                ));
            }
        }
        Ok(())
    }

    fn running_process(&self, host: usize) -> Result<&Process, String> {
        let process = self.hosts[host].process.as_ref();
        process.ok_or_else(|| format!("host{host} is not running"))
    }

    /// Checks that `host` is linked with `other` and knows its rooms exactly.
    fn check_peer_linked_and_synced(&self, host: usize, other: usize) -> CheckResult {
        let (here, there) = (self.running_process(host)?, self.running_process(other)?);
        let name = &self.hosts[other].name;
        let slot = here.node.slot_of_peer(name, there.generation);
        let slot = slot.ok_or_else(|| format!("host{host} does not see host{other}"))?;
        let peer = here
            .node
            .peer_snapshots()
            .into_iter()
            .find(|peer| peer.peer_mask_bit_index == Some(slot));
        let answered_at_ms = peer.as_ref().and_then(|it| it.gossip_answered_at_ms);
        if answered_at_ms
            .is_none_or(|it| here.clock_origin_ms + it + MAX_GOSSIP_AGE_MS < self.now_ms)
        {
            return Err(format!(
                "host{other} does not answer the gossip of host{host}"
            ));
        }
        if peer.is_none_or(|peer| peer.lifecycle != NodeLifecycle::Ready) {
            return Err(format!("host{host} does not see that host{other} is ready"));
        }
        let link = here.node.outbound_link_to(name);
        if link.is_none() || here.links_by_peer_slot.get(&slot) != link.as_ref() {
            return Err(format!("host{host} has no link to host{other}"));
        }
        if there
            .node
            .inbound_link_from(&self.hosts[host].name, here.generation)
            != link
        {
            return Err(format!("host{other} has another link from host{host}"));
        }
        let rooms = here.node.rooms_of_peer(name);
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
            .flat_map(|host| host.counts_by_key.values().flatten());
        let is_ending = |until_ms| {
            until_ms + MAX_COUNT_PROPAGATION_MS > self.now_ms
                && until_ms < self.long_lived_expiry_threshold_ms()
        };
        if parts.any(|part| is_ending(part.0)) {
            return Err("some counts are still expiring".into());
        }
        let process = self.running_process(host)?;
        for key in self.hosts[host].counts_by_key.keys() {
            if self.unexpired_count_on_host(host, key) == 0 {
                continue;
            }
            let others = (0..self.hosts.len()).filter(|other| *other != host);
            let expected: u32 = others
                .map(|other| self.unexpired_count_on_host(other, key))
                .sum();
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

    /// Returns the expiry time beyond which a count is considered to outlive the simulation run.
    fn long_lived_expiry_threshold_ms(&self) -> u64 {
        self.now_ms + 600_000
    }

    fn unexpired_count_on_host(&self, host: usize, key: &Bytes) -> u32 {
        let parts = self.hosts[host]
            .counts_by_key
            .get(key)
            .into_iter()
            .flatten();
        let live = parts.filter(|part| part.0 > self.now_ms);
        live.map(|part| part.1).sum()
    }
}
