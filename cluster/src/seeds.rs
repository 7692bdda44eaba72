//! Discovery: resolves the seeds, contacts those that are not peers yet, and reports why none
//! responds.
//!
//! chitchat is given no seeds, as it resolves names only once a minute.

use std::{collections::BTreeSet, net::SocketAddr, sync::Arc, time::Duration};

use chitchat::ChitchatHandle;
use futures_util::future::join_all;
use tidings_util::backoff::Backoff;
use tokio::{sync::watch, time::sleep};

use crate::{
    Config,
    address::{HostPort, can_reach_address_family, connect_udp_socket, resolve_seed},
    aligned_timer,
    contacts::CONTACT_TTL_MS,
    net::{ClusterCore, ProbeError, probe_cluster_node},
    proto::{NodeLifecycle, QUORUM_WAIT_MS},
};

/// Initial delay between DNS lookups of the seeds, also used after a peer was lost. It doubles with
/// each lookup.
const MIN_LOOKUP_DELAY: Duration = Duration::from_millis(250);
/// Maximum delay between seed lookups while there are fewer nodes than `cluster.size`.
const MAX_LOOKUP_DELAY_WITH_MISSING_NODES: Duration = Duration::from_secs(2);
/// Maximum delay between seed lookups once `cluster.size` is reached. Lookups continue, as these
/// nodes may be only one half of a split cluster.
const MAX_LOOKUP_DELAY: Duration = Duration::from_secs(10);

/// Time after startup at which a node that has not joined its cluster starts to diagnose why.
const FIRST_JOIN_DIAGNOSIS_DELAY: Duration = Duration::from_secs(2);
/// Interval between diagnoses of why this node has not joined its cluster.
const JOIN_DIAGNOSIS_INTERVAL: Duration = Duration::from_secs(5);
/// Time for which a responding seed is not reported as a problem, as the join is probably in
/// progress.
const JOIN_GRACE_PERIOD_MS: u64 = 6000;

/// Runs discovery until the future is dropped.
pub(crate) async fn run_seed_discovery(core: &ClusterCore, gossip: &ChitchatHandle) {
    let resolved = watch::Sender::new(BTreeSet::new());
    tokio::join!(
        resolve_seeds_periodically(core, &resolved),
        contact_silent_nodes(core, gossip, resolved.subscribe()),
        report_join_problems(core),
    );
}

/// Keeps `resolved` up to date with the addresses of the seeds.
async fn resolve_seeds_periodically(
    core: &ClusterCore,
    resolved: &watch::Sender<BTreeSet<SocketAddr>>,
) {
    let config = &core.config;
    let mut delay = MIN_LOOKUP_DELAY;
    loop {
        let (addresses, _) = resolve_seeds(config).await;
        if is_only_seed(config, &addresses) {
            core.update_state_machine(|node, now| node.allow_starting_alone(now));
        }
        resolved.send_replace(addresses);
        if config.seeds.iter().all(|seed| is_ip_literal(seed)) {
            return;
        }
        // Both are cancel-safe.
        tokio::select! {
            () = sleep(delay) => {}
            () = core.peer_lost_notify.notified() => {
                delay = MIN_LOOKUP_DELAY / 2;
                continue;
            }
        }
        let nodes = 1 + core.state_machine().peer_addresses().count();
        delay = next_lookup_delay(delay, nodes < config.expected_node_count().max(2));
    }
}

/// Returns the addresses of the seeds, and a sentence for each name that does not resolve.
pub(crate) async fn resolve_seeds(config: &Config) -> (BTreeSet<SocketAddr>, Vec<String>) {
    let seeds = config.seeds.iter();
    let lookups = seeds.map(|seed| resolve_seed(seed, config.listen_address));
    let (mut addresses, mut errors) = (BTreeSet::new(), Vec::new());
    for (seed, found) in config.seeds.iter().zip(join_all(lookups).await) {
        match found {
            Ok(found) => addresses.extend(found),
            Err(error) => errors.push(format!("the seed name {seed} does not resolve: {error}")),
        }
    }
    (addresses, errors)
}

fn next_lookup_delay(delay: Duration, is_incomplete: bool) -> Duration {
    let max = match is_incomplete {
        true => MAX_LOOKUP_DELAY_WITH_MISSING_NODES,
        false => MAX_LOOKUP_DELAY,
    };
    Backoff::new(delay, max).nth_delay(1)
}

fn is_ip_literal(seed: &str) -> bool {
    HostPort::parse_seed(seed).is_some_and(|seed| seed.ip().is_some())
}

/// Returns whether the seeds lead to no other node, so that a cluster of one need not wait for any.
///
/// A seed name qualifies only in a cluster of size one, as other replicas may not be in DNS yet.
fn is_only_seed(config: &Config, seeds: &BTreeSet<SocketAddr>) -> bool {
    let are_literal = config.seeds.iter().all(|seed| is_ip_literal(seed));
    seeds.iter().all(|it| is_own_address(config, *it))
        && (are_literal || (config.expected_node_count() == 1 && !seeds.is_empty()))
}

/// Returns whether a seed's address leads to this node.
pub(crate) fn is_own_address(config: &Config, address: SocketAddr) -> bool {
    // The route to a local address has that address as its source.
    let is_local = || {
        let source = connect_udp_socket(address).and_then(|socket| socket.local_addr());
        address.ip().is_loopback() || source.is_ok_and(|source| source.ip() == address.ip())
    };
    let listen = config.listen_address;
    address == config.advertised_address
        || address == listen
        || (listen.ip().is_unspecified() && listen.port() == address.port() && is_local())
}

/// Gossips with the seeds and former peers that are not peers now, so that partitions merge, and
/// with the linked nodes that have not answered lately.
async fn contact_silent_nodes(
    core: &ClusterCore,
    gossip: &ChitchatHandle,
    mut resolved: watch::Receiver<BTreeSet<SocketAddr>>,
) {
    while !core.contacts.lock().own.standing.has_cluster() {
        core.cluster_found_notify.notified().await;
    }
    // A node that was blank may know of its cluster only because it was dialed.
    let started_at_ms = core.uptime_ms();
    let first_contacts = core.contacts.lock().likely_peer_addresses(started_at_ms);
    let mut new_links = core.link_up_tx.subscribe();
    let mut remembered = core.remembered_addresses.subscribe();
    let mut ticks = aligned_timer::aligned_interval(aligned_timer::ALIGNED_TICK_INTERVAL);
    loop {
        let mut targets = resolved.borrow_and_update().clone();
        if core.uptime_ms() < started_at_ms + CONTACT_TTL_MS {
            targets.extend(&first_contacts);
        }
        targets.extend(remembered.borrow_and_update().iter());
        targets.extend(core.departed_nodes().recently_departed_addresses());
        targets.remove(&core.config.advertised_address);
        for address in core.state_machine().peer_addresses() {
            targets.remove(&address);
        }
        targets.extend(
            core.state_machine()
                .overdue_gossip_addresses(core.uptime_ms()),
        );
        for address in targets {
            if core
                .update_state_machine(|node, now| node.route_gossip(address, now))
                .is_some()
            {
                // This fails only once gossip has ended, which `membership` logs.
                let _ = gossip.gossip(address);
            }
        }
        // All are cancel-safe.
        tokio::select! {
            _ = ticks.tick() => {}
            _ = resolved.changed() => {}
            _ = remembered.changed() => {}
            _ = new_links.changed() => {}
        }
    }
}

/// Logs and publishes why this node has not joined its cluster, until it has.
async fn report_join_problems(core: &ClusterCore) {
    let diagnose_repeatedly = async {
        sleep(FIRST_JOIN_DIAGNOSIS_DELAY).await;
        let mut last_wait_ms = 0;
        loop {
            let problems = diagnose_join_problems(core, &mut last_wait_ms).await;
            let before = core
                .cluster_join_problems
                .send_replace(Arc::new(problems.clone()));
            for cause in problems.iter().filter(|it| !before.contains(it)) {
                tracing::warn!(%cause, "not ready: this node has not joined its cluster");
            }
            sleep(JOIN_DIAGNOSIS_INTERVAL).await;
        }
    };
    let mut own = core.local_gossip_state.subscribe();
    // Both are cancel-safe.
    tokio::select! {
        () = diagnose_repeatedly => {}
        _ = own.wait_for(|own| own.lifecycle != NodeLifecycle::Joining) => {}
    }
    core.cluster_join_problems.send_replace(Arc::default());
}

/// Returns one sentence for each seed or address on why it has not become a peer. Returns none if
/// a seed answers and the join is not overdue yet. Also records whether a seed rejects the key.
/// `last_wait_ms` is the last time at which the rules for founding kept the node from linking.
async fn diagnose_join_problems(core: &ClusterCore, last_wait_ms: &mut u64) -> Vec<String> {
    let now_ms = core.uptime_ms();
    let is_overdue = now_ms >= JOIN_GRACE_PERIOD_MS;
    let refusals = core.describe_refused_peers();
    if !refusals.is_empty() {
        return refusals;
    }
    let config = &core.config;
    let own = config.advertised_address;
    let (mut addresses, mut problems) = resolve_seeds(config).await;
    addresses.retain(|it| !is_own_address(config, *it));
    let (name, label) = (&config.cluster_name, &config.cluster_label);
    let probes = addresses.iter().map(async |address| {
        match can_reach_address_family(config.listen_address, own, *address) {
            true => probe_cluster_node(&config.cluster_key, name, label, *address).await,
            false => Err(ProbeError::WrongAddressFamily),
        }
    });
    let results = join_all(probes).await;
    let is_rejected = results
        .iter()
        .any(|it| matches!(it, Err(ProbeError::HandshakeFailed(_))));
    let (awaits_quorum, peers) = core.update_state_machine(|node, now| {
        node.set_key_rejected(is_rejected, now);
        (
            node.is_waiting_for_quorum(now) && now < QUORUM_WAIT_MS,
            Vec::from_iter(node.peer_addresses()),
        )
    });
    let wait = describe_founding_wait(core, !peers.is_empty());
    if wait.is_some() {
        *last_wait_ms = now_ms;
    }
    for (address, probed) in addresses.iter().zip(results) {
        problems.push(match probed {
            Ok(_) if wait.is_some() => continue,
            Ok(_) if now_ms < *last_wait_ms + JOIN_GRACE_PERIOD_MS => return Vec::new(),
            Ok(_) if awaits_quorum && peers.contains(address) => continue,
            Ok(_) => format!(
                "{address} answers, but the nodes are not linked both ways; every node must reach \
                 this one at {own} (cluster.advertise), and no other may have its node.name"
            ),
            Err(error) => format!("{address}: {error}; {}", error.troubleshooting_hint()),
        });
    }
    if problems.is_empty() && wait.is_some() && !is_overdue {
        return problems;
    }
    problems.extend(wait);
    if awaits_quorum && !is_rejected {
        problems.push(format!(
            "waiting up to {} s after the start for a quorum; start the other nodes",
            QUORUM_WAIT_MS / 1000
        ));
    }
    if problems.is_empty() {
        problems.push("the seeds name only this node so far; waiting for another one".to_owned());
    }
    problems
}

/// Returns what keeps this node or its contacts from belonging to one cluster, if anything does.
fn describe_founding_wait(core: &ClusterCore, has_peers: bool) -> Option<String> {
    let awaits_roster = core.state_machine().awaits_roster();
    let contacts = core.contacts.lock();
    let blank_names = contacts.blank_names(core.uptime_ms());
    match &contacts.obstacle {
        Some(obstacle) => Some(obstacle.clone()),
        None if awaits_roster && has_peers => Some(
            "waiting for the cluster's roster; start the node that founded it, or run `tidings cluster \
             reset` here if that node is lost"
                .to_owned(),
        ),
        None if has_peers || blank_names.is_empty() => None,
        None => Some(format!(
            "waiting for {} to join, which needs an answer from every seed; start them all, or \
             correct cluster.seeds",
            blank_names.join(", ")
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClusterKey;

    #[test]
    fn lookups_back_off_further_once_the_cluster_is_complete() {
        let delays = |is_incomplete| {
            let next = |delay: &Duration| Some(next_lookup_delay(*delay, is_incomplete));
            let delays = std::iter::successors(Some(MIN_LOOKUP_DELAY), next);
            delays.take(7).map(|it| it.as_millis()).collect::<Vec<_>>()
        };
        assert_eq!(delays(true), [250, 500, 1000, 2000, 2000, 2000, 2000]);
        assert_eq!(delays(false), [250, 500, 1000, 2000, 4000, 8000, 10_000]);
    }

    #[test]
    fn cluster_of_one_waits_unless_it_is_its_only_seed() {
        let (own, other) = ("127.0.0.1:1", "127.0.0.1:2");
        for (expected_node_count, seeds, resolved, expected) in [
            (3, &[own][..], &[own][..], true),
            (3, &[own, other], &[own, other], false),
            (3, &["name"], &[own], false),
            (3, &["name"], &[], false),
            (1, &["name"], &[own], true),
            (1, &["name"], &[], false),
            (1, &[own, other], &[own, other], false),
            (1, &["name"], &[own, other], false),
            (1, &[other], &[other], false),
        ] {
            let config = Config {
                cluster_name: "test".into(),
                cluster_label: String::new(),
                node_name: "a".into(),
                node_generation: 1,
                program_version: String::new(),
                listen_address: own.parse().unwrap(),
                advertised_address: own.parse().unwrap(),
                cluster_key: ClusterKey::parse(&"a".repeat(32)).unwrap(),
                seeds: seeds.iter().map(|it| (*it).to_owned()).collect(),
                cluster_size: Some(expected_node_count),
                standing: crate::founding::Standing::Undecided,
                was_cluster_member: false,
                empty_room_retention: Duration::ZERO,
                max_peer_queue_bytes: 1,
                grace_period: Duration::ZERO,
            };
            let resolved = resolved.iter().map(|it| it.parse().unwrap()).collect();
            assert_eq!(
                is_only_seed(&config, &resolved),
                expected,
                "{expected_node_count} {seeds:?}"
            );
        }
    }
}
