//! Reports a cluster that does not heal by itself, and logs each such fault's start and end.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use tidings_cluster::{Cluster, proto::GossipFault};
use tidings_history::UnsettledSlots;

use crate::node::ClusterHealth;

pub(super) fn report(health: &ClusterHealth, cluster: &Cluster, slots: UnsettledSlots) {
    match update(
        &health.has_unsettled_slots,
        slots != UnsettledSlots::default(),
    ) {
        Some(true) => tracing::warn!(
            reason = "slots_unsettled",
            without_owner = slots.without_owner,
            with_several_owners = slots.with_several_owners,
            "slots stay without exactly one owner; compare `tidings cluster slots` on all nodes"
        ),
        Some(false) => tracing::info!("the health reason slots_unsettled has ended"),
        None => {}
    }

    let faults = cluster.gossip_faults();
    let peers_with = |fault| {
        let names = faults.iter().filter(|it| it.1 == fault).map(|it| &*it.0);
        names.collect::<Vec<_>>().join(",")
    };
    let peers = peers_with(GossipFault::Stuck);
    match update(&health.is_gossip_stuck, !peers.is_empty()) {
        Some(true) => {
            tracing::warn!(reason = "gossip_stuck", %peers, "gossip is stuck: linked nodes do not answer it")
        }
        Some(false) => tracing::info!("the health reason gossip_stuck has ended"),
        None => {}
    }
    let (peers, address) = (peers_with(GossipFault::NotDialable), cluster.address());
    match update(&health.is_not_dialable, !peers.is_empty()) {
        Some(true) => tracing::warn!(reason = "address_unreachable", %peers, %address,
            "other nodes cannot connect to this node's address; check cluster.advertise and \
             firewalls, and restart this node if its address has changed"),
        Some(false) => tracing::info!("the health reason address_unreachable has ended"),
        None => {}
    }
}

/// Sets a flag. Returns its new value if it has changed.
fn update(flag: &AtomicBool, value: bool) -> Option<bool> {
    (flag.swap(value, Relaxed) != value).then_some(value)
}
