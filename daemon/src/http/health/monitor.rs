//! Samples the cluster and the history once a second, so that health checks need not wait for them.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use tidings_cluster::{Cluster, aligned_timer};

use super::GRACE_PERIOD;
use crate::node::{Node, Phase};

/// Time between two samples.
const INTERVAL: Duration = Duration::from_secs(1);

/// Keeps `Node::cluster_health` up to date until it is dropped.
pub(crate) async fn run(node: Arc<Node>, cluster: Option<Cluster>) {
    let (history, health) = (node.recovery.history(), &node.cluster_health);
    let (mut not_keeping, mut unlinked) = (Debounce::default(), Debounce::default());
    let mut before = history.counts();
    let mut ticks = aligned_timer::every(INTERVAL);
    let mut is_logged = false;
    loop {
        let (roster, counts) = (history.roster().await, history.counts());
        let alive = 1 + cluster.as_ref().map_or(0, |it| it.peers().len()) as u64;
        let counted = roster.nodes.iter().filter(|it| it.alive).count() as u64;
        let only_failures = counts.kept == before.kept
            && counts.not_kept + counts.refused > before.not_kept + before.refused;
        before = counts;

        let (now, is_ready) = (Instant::now(), node.phase() == Phase::Ready);
        let has_no_quorum = alive < roster.quorum;
        let is_not_keeping = is_ready && (counted < roster.quorum || only_failures);
        let keeps_no_events = not_keeping.update(is_not_keeping, now) || has_no_quorum;
        let is_unlinked = cluster.as_ref().is_some_and(Cluster::has_unlinked_peer);
        let has_unlinked_peer = unlinked.update(is_unlinked, now);
        health.has_no_quorum.store(has_no_quorum, Relaxed);
        health.keeps_no_events.store(keeps_no_events, Relaxed);
        health.has_unlinked_peer.store(has_unlinked_peer, Relaxed);

        if is_ready && is_logged != has_no_quorum {
            is_logged = has_no_quorum;
            let quorum = roster.quorum;
            match has_no_quorum {
                true => tracing::warn!(alive, quorum, "no quorum: events are not kept"),
                false => tracing::info!(alive, quorum, "a quorum of nodes is alive"),
            }
        }
        // While the node joins, peers appear just before it is ready and is first asked.
        match node.phase() {
            Phase::Starting => tokio::time::sleep(INTERVAL / 10).await,
            _ => drop(ticks.tick().await),
        }
    }
}

/// A condition that counts once it has held for [`GRACE_PERIOD`].
#[derive(Default)]
struct Debounce {
    began_at: Option<Instant>,
}

impl Debounce {
    fn update(&mut self, holds: bool, now: Instant) -> bool {
        self.began_at = holds.then(|| self.began_at.unwrap_or(now));
        self.began_at.is_some_and(|at| now >= at + GRACE_PERIOD)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_uninterrupted_fault_counts() {
        let (mut fault, start) = (Debounce::default(), Instant::now());
        let samples = [(0, true), (4, true), (5, false), (6, true), (10, true)];
        for (second, holds) in samples {
            assert!(!fault.update(holds, start + Duration::from_secs(second)));
        }
        assert!(fault.update(true, start + Duration::from_secs(11)));
        assert!(!fault.update(false, start + Duration::from_secs(12)));
    }
}
