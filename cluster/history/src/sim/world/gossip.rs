//! Carries each process's gossip and claims to the real [`PeerTable`](crate::peer_table::PeerTable)
//! of the others.
//!
//! chitchat takes heartbeats from the digest of a `Syn`, and keys only from a later `SynAck` or `Ack`
//! (`process_message` in its `lib.rs`). After an outage or a pause, a peer is therefore alive with
//! the keys that it had before.

use std::collections::BTreeMap;

use tidings_cluster::{extension::PeerGossip, proto::NodeLifecycle};

use super::{CheckResult, Event, World};
use crate::gossip::{Availability, NodeGossipState};
use crate::peer_table::LivePeer;
use crate::sim::gossip::VersionedKeys;
use crate::slots::{NodeId, OwnershipClaim, SlotNo};
use crate::withdrawal::NodeCondition;

const LIFECYCLE_KEY: &str = "state";

/// A claim that was opened (`true`) or closed.
pub(super) type ClaimUpdate = (SlotNo, OwnershipClaim, bool);

/// The gossip of one process.
#[derive(Default)]
pub(super) struct ProcessGossip {
    /// The state that `own_keys` encodes.
    published: (NodeGossipState, NodeLifecycle),
    own_keys: VersionedKeys,
    copies_by_host: BTreeMap<usize, GossipCopy>,
}

/// One process's copy of another's keys.
#[derive(Default)]
struct GossipCopy {
    boot_number: u64,
    keys: VersionedKeys,
    decoded: Option<LivePeer>,
    /// Time from which deltas arrive, or `None` while the peer is silent.
    deltas_from_ms: Option<u64>,
}

impl ProcessGossip {
    /// Makes every peer's heartbeat arrive before its keys again.
    pub(super) fn interrupt(&mut self) {
        self.copies_by_host
            .values_mut()
            .for_each(|it| it.deltas_from_ms = None);
    }
}

impl GossipCopy {
    fn decode(&mut self, host: usize) {
        let entries = self.keys.values();
        let mut lifecycles = [NodeLifecycle::Ready, NodeLifecycle::Draining].into_iter();
        let name = entries.get(LIFECYCLE_KEY).map(String::as_str);
        self.decoded = LivePeer::from_gossip(&PeerGossip {
            name: host.to_string().into(),
            generation: self.boot_number,
            lifecycle: lifecycles
                .find(|it| Some(it.name()) == name)
                .unwrap_or_default(),
            entries,
        });
    }
}

/// Returns the host of the peer with this name.
pub(super) fn host_named(name: &str) -> usize {
    name.parse().expect("peers are named after their hosts")
}

impl World {
    pub(super) fn poll_gossip(&mut self, host: usize, boot: u64) -> CheckResult {
        if !self.is_current_boot(host, boot) {
            return Ok(());
        }
        let interval_ms = self.fault_rates.gossip_poll_interval_ms;
        if self.gossip_blocked_hosts.contains(&host) {
            self.schedule_event(interval_ms, Event::PollGossip(host, boot));
            return Ok(());
        }
        self.run_batched_actions(host)?;
        let others = (0..self.hosts.len()).filter(|other| *other != host);
        let peers: Vec<_> = others
            .filter_map(|other| self.receive_gossip(host, other))
            .collect();
        for peer in &peers {
            self.on_link_used(host_named(&peer.name), host)?;
        }
        self.call_blank_seeds(host);
        self.update_readiness(host)?;
        self.publish_gossip(host);
        let now = self.host_clock(host);
        if let Some(it) = &mut self.hosts[host].process {
            let (own, lifecycle) = &it.gossip.published;
            let is_ready =
                own.availability == Availability::Available && *lifecycle == NodeLifecycle::Ready;
            it.pending_identity_reset =
                it.peer_table
                    .apply_gossip(&mut it.slot_protocol, own, is_ready, peers, now);
        }
        let after = self.rng.next_below(interval_ms);
        self.schedule_event(after, Event::PollGossip(host, boot));
        self.run_actions(host)
    }

    /// Advances a host's copy of another's keys. Returns the peer that they describe, if it is alive.
    fn receive_gossip(&mut self, host: usize, other: usize) -> Option<LivePeer> {
        let is_alive = self.considers_peer_alive(host, other);
        self.publish_gossip(other);
        let [here, there] = self.hosts.get_disjoint_mut([host, other]).ok()?;
        let (here, there) = (here.process.as_mut()?, there.process.as_ref()?);
        let copy = here.gossip.copies_by_host.entry(other).or_default();
        if copy.boot_number != there.boot_number {
            *copy = GossipCopy {
                boot_number: there.boot_number,
                ..GossipCopy::default()
            };
        }
        if !is_alive {
            copy.deltas_from_ms = None;
            return None;
        }
        let (rates, rng, source) = (&self.fault_rates, &mut self.rng, &there.gossip.own_keys);
        let deltas_from_ms = *copy
            .deltas_from_ms
            .get_or_insert_with(|| self.now_ms + rng.next_below(rates.gossip_delta_delay_ms + 1));
        if self.now_ms >= deltas_from_ms && copy.keys.max_version < source.max_version {
            let mut max_keys = usize::MAX;
            if !self.faults_stopped && rng.true_with_percent_chance(rates.partial_delta_percent) {
                copy.keys.reset_if_tombstone_was_missed(source);
                max_keys = 1 + rng.next_below(8) as usize;
            }
            copy.keys.apply_delta(source, max_keys);
            copy.decode(other);
        }
        copy.decoded.clone()
    }

    /// Brings the keys that a host gossips up to date.
    fn publish_gossip(&mut self, host: usize) {
        let (now_ms, it) = (self.host_clock(host).monotonic_ms, &mut self.hosts[host]);
        let Some(process) = &mut it.process else {
            return;
        };
        let core = &process.slot_protocol;
        let membership = core.membership();
        let condition = NodeCondition {
            is_disk_stalled: it.is_disk_hung && core.is_disk_stalled(),
            is_handing_over: process.handover_deadline_ms.is_some(),
            awaits_roster: !membership.has_roster(),
            healthy_voter_count: process.peer_table.healthy_count(&membership.voters),
            cluster_size: it.cluster_size.max(membership.voters.len()) as u64,
            ..NodeCondition::default()
        };
        let decision = process.withdrawal_policy.decide(condition, now_ms);
        let state = NodeGossipState {
            id: it.id,
            boot_number: it.boot_number,
            previous_boot_number: it.previous_boot_number,
            roster_id: membership.roster_id(),
            boots_with_outdated_disk: process
                .peer_table
                .clone_check()
                .boots_with_outdated_disk
                .clone(),
            availability: decision.availability,
            has_bad_disk: decision.has_bad_disk,
            slot_claims: process.slot_claims.clone(),
            forgotten_nodes: membership.forgotten_nodes.clone(),
            ..NodeGossipState::default()
        };
        let lifecycle = match (it.is_draining, process.joining.is_ready) {
            (true, _) => NodeLifecycle::Draining,
            (_, false) => NodeLifecycle::Joining,
            _ => NodeLifecycle::Ready,
        };
        let gossip = &mut process.gossip;
        if gossip.published.0 != state || gossip.published.1 != lifecycle {
            let mut entries = vec![(LIFECYCLE_KEY.to_owned(), lifecycle.name().to_owned())];
            entries.extend(state.to_entries());
            gossip.own_keys.publish(entries);
            gossip.published = (state, lifecycle);
        }
    }

    /// Checks that every process has the latest keys of every other.
    pub(super) fn check_gossip_converged(&self) -> CheckResult {
        let hosts = self.hosts.iter().enumerate();
        let processes = hosts.filter_map(|(host, it)| Some((host, it.process.as_ref()?)));
        for (host, here) in processes.clone() {
            for (other, there) in processes.clone().filter(|it| it.0 != host) {
                let copy = here.gossip.copies_by_host.get(&other);
                let latest = (there.boot_number, there.gossip.own_keys.max_version);
                if copy.map(|it| (it.boot_number, it.keys.max_version)) != Some(latest) {
                    return Err(format!("host{host} has stale gossip of host{other}"));
                }
            }
        }
        Ok(())
    }

    /// Sends a claim over the links to a host's live peers. It may be lost or overtaken.
    pub(super) fn send_claim(&mut self, host: usize, update: ClaimUpdate) {
        let sender = (self.hosts[host].id, self.hosts[host].boot_number);
        for to in self.peer_hosts(host) {
            if !self.is_message_lost(host, to) && !self.gossip_blocked_hosts.contains(&to) {
                let after = self.rng.next_below(self.max_message_delay_ms + 1)
                    + self.random_extra_delay_ms();
                self.schedule_event(after, Event::ClaimArrives(to, sender, update));
            }
        }
    }

    pub(super) fn receive_claim(
        &mut self,
        host: usize,
        sender: (NodeId, u64),
        update: ClaimUpdate,
    ) -> CheckResult {
        let now_ms = self.host_clock(host).monotonic_ms;
        if self.accepts_messages_from(host, sender)
            && let Some(it) = &mut self.hosts[host].process
        {
            it.peer_table
                .apply_claims_from_link(&mut it.slot_protocol, sender, &[update], now_ms);
            self.maybe_inject_fault_after_slot_move(host);
        }
        self.schedule_actions(host)
    }

    /// Returns the hosts of a host's live peers.
    pub(super) fn peer_hosts(&self, host: usize) -> Vec<usize> {
        let peers = self.hosts[host]
            .process
            .iter()
            .flat_map(|it| it.peer_table.live_peers().values());
        peers.map(|it| host_named(&it.name)).collect()
    }
}
