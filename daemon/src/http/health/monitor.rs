//! Samples the cluster and the history once a second, so that health checks need not wait for them.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use tidings_cluster::{Cluster, aligned_timer};

use super::FAULT_GRACE_PERIOD;
use crate::node::{Node, NodePhase};

/// Time between two samples.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps `Node::cluster_health` up to date until it is dropped.
pub(crate) async fn run(node: Arc<Node>, cluster: Option<Cluster>) {
    let (history, health) = (node.recovery_service.event_log(), &node.cluster_health);
    let (mut not_committing, mut unlinked) = (FaultDebouncer::default(), FaultDebouncer::default());
    let mut before = history.stats();
    let mut ticks = aligned_timer::aligned_interval(SAMPLE_INTERVAL);
    let mut is_logged = false;
    loop {
        let (roster, counts) = (history.roster_status().await, history.stats());
        let alive = 1 + cluster.as_ref().map_or(0, |it| it.live_peer_names().len()) as u64;
        let counted = roster.voters.iter().filter(|it| it.is_alive).count() as u64;
        let only_failures = counts.emits_with_quorum == before.emits_with_quorum
            && counts.emits_without_quorum + counts.requests_rejected
                > before.emits_without_quorum + before.requests_rejected;
        before = counts;

        let (now, is_ready) = (Instant::now(), node.phase() == NodePhase::Ready);
        let has_no_quorum = alive < roster.quorum_size;
        let is_failing = is_ready && (counted < roster.quorum_size || only_failures);
        let is_not_committing = not_committing.update(is_failing, now) || has_no_quorum;
        let is_unlinked = cluster.as_ref().is_some_and(Cluster::has_unlinked_peer);
        let has_unlinked_peer = unlinked.update(is_unlinked, now);
        health.has_no_quorum.store(has_no_quorum, Relaxed);
        health.are_commits_failing.store(is_not_committing, Relaxed);
        health
            .has_disconnected_peer
            .store(has_unlinked_peer, Relaxed);

        if is_ready && is_logged != has_no_quorum {
            is_logged = has_no_quorum;
            let quorum = roster.quorum_size;
            match has_no_quorum {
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
