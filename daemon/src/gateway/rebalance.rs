//! Connects the rebalancer to the node's health and limits, and starts it after the node has joined.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use tidings_cluster::Cluster;
use tidings_common::reloadable::Reloadable;
use tidings_config::ClusterSettings;
use tidings_dataplane::rebalance::Availability;

use crate::{
    http::{
        health::{self, Status, WITHDRAWN_REASON},
        public_state::AccessPolicy,
    },
    node::{Node, NodePhase},
};

const MEMBERSHIP_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Lets the node take part in rebalances.
pub(super) fn enable(node: &Arc<Node>, policy: Reloadable<AccessPolicy>) {
    let weak_node = Arc::downgrade(node);
    let check = move || match weak_node.upgrade() {
        Some(node) => (availability(&node), capacity(&node, &policy.load())),
        None => (Availability::Draining, None),
    };
    node.relay
        .rebalancer
        .set_availability_check(Box::new(check));
}

/// Starts one rebalance once the node is ready and its peers have stopped changing, so that a
/// rollout moves no client needlessly.
pub(super) async fn start_after_join(node: Arc<Node>, cluster: Cluster, settings: ClusterSettings) {
    let (mut members, mut changed_at) = (Vec::new(), Instant::now());
    while changed_at.elapsed() < settings.rebalance_delay {
        tokio::time::sleep(MEMBERSHIP_POLL_INTERVAL).await;
        let peers = cluster.status().await.peers.into_iter();
        let live = peers.filter(|it| it.is_alive);
        let current: Vec<_> = live
            .map(|it| (it.name, it.generation, it.lifecycle))
            .collect();
        if current != members || node.phase() != NodePhase::Ready {
            (members, changed_at) = (current, Instant::now());
        }
    }
    node.relay
        .rebalancer
        .start(&cluster, settings.rebalance_rate);
}

fn availability(node: &Node) -> Availability {
    let report = health::build_report(node);
    let are_commits_failing =
        node.recovery_service.is_enabled() && node.cluster_health.are_commits_failing.load(Relaxed);
    match report.current_status {
        Status::Draining => Availability::Draining,
        Status::Starting | Status::Stuck | Status::Failed => Availability::NotReady,
        _ if report.reasons.contains(&WITHDRAWN_REASON) => Availability::NotReady,
        _ if are_commits_failing => Availability::EventsNotKept,
        Status::Ok | Status::Degraded => Availability::Ready,
    }
}

fn capacity(node: &Node, policy: &AccessPolicy) -> Option<usize> {
    match node.memory_budget.is_shedding() {
        true => Some(node.connection_count()),
        false => (policy.max_connections > 0).then_some(policy.max_connections),
    }
}
