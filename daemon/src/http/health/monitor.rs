//! Samples the cluster and the history once a second, so that health checks need not wait for them.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use tidings_cluster::{Cluster, aligned_timer};
use tidings_dataplane::recovery::quorum::is_quorum;
use tidings_storage::Health;

use super::{FAULT_GRACE_PERIOD, convergence, recent::RecentResults};
use crate::node::{Node, NodePhase};

/// Time between two samples.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps `Node::cluster_health` up to date until it is dropped.
pub(crate) async fn run(node: Arc<Node>, cluster: Option<Cluster>) {
    let (history, health) = (node.recovery_service.event_log(), &node.cluster_health);
    let [mut not_committing, mut unlinked, mut too_few_voters] = <[FaultDebouncer; 3]>::default();
    let mut recent = RecentResults::default();
    let mut ticks = aligned_timer::aligned_interval(SAMPLE_INTERVAL);
    let mut is_logged = false;
    loop {
        let store_health = node.recovery_service.store().health();
        history.set_store_degraded(!matches!(store_health, Health::Ok));
        let (roster, stats) = (history.roster_status().await, history.stats());
        let (now, is_ready) = (Instant::now(), node.phase() == NodePhase::Ready);
        if is_ready {
            recent.record(stats);
        }
        let alive = 1 + cluster.as_ref().map_or(0, |it| it.live_peer_names().len()) as u64;
        let has_enough_voters = is_quorum(&roster, |it| it.is_alive);
        // Live nodes that are not voters usually become voters within seconds.
        let lacks_voters = too_few_voters.update(is_ready && !has_enough_voters, now);
        let has_no_quorum = alive < roster.quorum_size || lacks_voters;
        // Without emits there are no results, so also consider what an emit would get.
        let would_fail = stats.under_replicated_slots > 0 || history.rejects_writes();
        let is_not_committing =
            not_committing.update(would_fail, now) || has_no_quorum || recent.are_emits_failing();
        health
            .was_history_interrupted
            .store(recent.was_history_interrupted(), Relaxed);
        let is_unlinked = cluster.as_ref().is_some_and(Cluster::has_unlinked_peer);
        let has_unlinked_peer = unlinked.update(is_unlinked, now);
        health.has_no_quorum.store(has_no_quorum, Relaxed);
        health.are_commits_failing.store(is_not_committing, Relaxed);
        health
            .has_disconnected_peer
            .store(has_unlinked_peer, Relaxed);

        if let Some(cluster) = cluster.as_ref().filter(|_| is_ready) {
            convergence::report(health, cluster, stats.unsettled_slots);
        }
        if is_ready && is_logged != has_no_quorum {
            is_logged = has_no_quorum;
            let quorum = roster.quorum_size;
            match has_no_quorum {
                true if cluster.is_none() && roster.voters.len() > 1 => tracing::warn!(
                    quorum,
                    "no quorum: this node runs standalone but still counts its former peers; restore \
                     its [cluster] section, or run `tidings cluster forget ID` for each other node \
                     that `tidings cluster slots` lists"
                ),
                true => tracing::warn!(
                    alive,
                    quorum,
                    "no quorum: recoverable events cannot be committed"
                ),
                false => tracing::info!(alive, quorum, "a quorum of nodes is alive"),
            }
        }
        // Sample faster during startup, since peers appear just before the first readiness check.
        match node.phase() {
            NodePhase::Starting => tokio::time::sleep(SAMPLE_INTERVAL / 10).await,
            _ => drop(ticks.tick().await),
        }
    }
}

/// Tracks a fault condition, and reports it only once it has held without interruption for
/// [`FAULT_GRACE_PERIOD`].
#[derive(Default)]
struct FaultDebouncer {
    fault_began_at: Option<Instant>,
}

impl FaultDebouncer {
    fn update(&mut self, is_active: bool, now: Instant) -> bool {
        self.fault_began_at = is_active.then(|| self.fault_began_at.unwrap_or(now));
        self.fault_began_at
            .is_some_and(|at| now >= at + FAULT_GRACE_PERIOD)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_is_reported_only_after_lasting_whole_grace_period() {
        let (mut fault, start) = (FaultDebouncer::default(), Instant::now());
        let samples = [(0, true), (4, true), (5, false), (6, true), (10, true)];
        for (second, is_active) in samples {
            assert!(!fault.update(is_active, start + Duration::from_secs(second)));
        }
        assert!(fault.update(true, start + Duration::from_secs(11)));
        assert!(!fault.update(false, start + Duration::from_secs(12)));
    }
}
