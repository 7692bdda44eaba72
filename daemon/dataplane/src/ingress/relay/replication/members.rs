//! The peers that a node replicates with, and what follows from them for readiness and
//! quorum.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// Time for which the majority side still counts a vanished peer, because a partition is not
/// detected for all peers at once.
const LOST_PEER_TTL_IN_MAJORITY: Duration = Duration::from_secs(10);

/// Time for which a minority still counts a vanished peer beyond `cluster.size`; as long as gossip
/// remembers it.
const LOST_PEER_TTL_IN_MINORITY: Duration = Duration::from_secs(600);

/// The live peers, and those that vanished.
#[derive(Default)]
pub(super) struct ReplicationPeers {
    /// The setting `cluster.size`.
    configured_cluster_size: usize,
    /// Whether this node has started with an empty store.
    started_with_empty_store: bool,
    /// Whether this node has caught up since its start.
    pub(super) is_synchronized: bool,
    /// Whether this node has met a peer that had caught up with the cluster.
    pub(super) has_met_synchronized_peer: bool,
    /// Whether this node has pulled all rows from a peer that had caught up with the cluster.
    has_pulled_from_synced_peer: bool,
    /// Whether a peer went down before this node had completed a pull from any peer.
    lost_peer_before_first_pull: bool,
    /// Whether a pull from any peer was complete.
    has_completed_pull: bool,
    peers: BTreeMap<Arc<str>, ReplicationPeer>,
    /// When peers went down without handing over, the oldest first. Each peer that comes up
    /// replaces one.
    peer_loss_timestamps: VecDeque<Instant>,
}

struct ReplicationPeer {
    task_signals: Arc<PeerTaskSignals>,
    pull_outcome: Option<PullOutcome>,
    is_leaving: bool,
}

/// The result of pulling everything from a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PullOutcome {
    /// The peer was synchronized itself.
    PulledFromSyncedPeer,
    /// The peer was still catching up.
    PulledFromUnsyncedPeer,
}

/// Wakes and stops the task that serves one peer.
#[derive(Default)]
pub(super) struct PeerTaskSignals {
    /// Signalled when this node must pull from the peer.
    pub(super) pull_needed: Notify,
    /// Signalled when the peer must be notified that it has missed changes.
    pub(super) peer_missed_changes: Notify,
    /// Cancelled when the peer goes down.
    pub(super) cancelled_when_down: CancellationToken,
}

impl Drop for ReplicationPeer {
    fn drop(&mut self) {
        self.task_signals.cancelled_when_down.cancel();
    }
}

impl ReplicationPeers {
    pub(super) fn new(configured_cluster_size: usize, started_with_empty_store: bool) -> Self {
        Self {
            configured_cluster_size,
            started_with_empty_store,
            ..Self::default()
        }
    }

    pub(super) fn on_peer_up(
        &mut self,
        peer: Arc<str>,
        task_signals: Arc<PeerTaskSignals>,
        now: Instant,
    ) {
        self.forget_expired_lost_peers(now);
        let member = ReplicationPeer {
            task_signals,
            pull_outcome: None,
            is_leaving: false,
        };
        if self.peers.insert(peer, member).is_none() {
            self.peer_loss_timestamps.pop_front();
        }
    }

    pub(super) fn on_peer_down(&mut self, peer: &str, now: Instant) {
        self.forget_expired_lost_peers(now);
        self.lost_peer_before_first_pull = !self.has_completed_pull;
        if self.peers.remove(peer).is_some_and(|it| !it.is_leaving) {
            self.peer_loss_timestamps.push_back(now);
        }
    }

    /// Records that a peer is leaving on purpose.
    pub(super) fn mark_leaving(&mut self, peer: &str) {
        if let Some(member) = self.peers.get_mut(peer) {
            member.is_leaving = true;
        }
    }

    /// Records a complete pull; returns whether the result differs from the previous one.
    pub(super) fn record_pull_outcome(&mut self, peer: &str, progress: PullOutcome) -> bool {
        (self.has_completed_pull, self.lost_peer_before_first_pull) = (true, false);
        self.has_pulled_from_synced_peer |= progress == PullOutcome::PulledFromSyncedPeer;
        let member = self.peers.get_mut(peer);
        member.is_some_and(|member| member.pull_outcome.replace(progress) != Some(progress))
    }

    /// Returns whether this node has all the rows that it can get: those of one synchronized peer
    /// or, if it has met none, as in a cold start, those of every peer.
    pub(super) fn has_caught_up(&self) -> bool {
        let has_copied_all = self.peers.values().all(|it| it.pull_outcome.is_some());
        self.has_pulled_from_synced_peer
            || has_copied_all
                && !self.has_met_synchronized_peer
                && !self.lost_peer_before_first_pull
    }

    /// Returns whether this node started empty and holds only an unfinished copy of a synchronized
    /// peer's rows, so that no peer needs anything from it.
    pub(super) fn is_initial_sync_unfinished(&self) -> bool {
        self.started_with_empty_store
            && self.has_met_synchronized_peer
            && !self.has_pulled_from_synced_peer
            && !self.is_synchronized
    }

    /// Whether this node and its live peers are more than half of the cluster.
    pub(super) fn has_majority(&self, now: Instant) -> bool {
        self.has_majority_given_lost_peers(self.lost_peer_count(now))
    }

    /// Whether no node is missing.
    pub(super) fn are_all_nodes_reachable(&self, now: Instant) -> bool {
        self.lost_peer_count(now) == 0 && self.peers.len() + 1 >= self.configured_cluster_size
    }

    /// Returns the number of vanished peers that still count.
    pub(super) fn lost_peer_count(&self, now: Instant) -> usize {
        let within = |span| {
            self.peer_loss_timestamps
                .iter()
                .filter(|at| now < **at + span)
                .count()
        };
        match within(LOST_PEER_TTL_IN_MINORITY) {
            lost if self.has_majority_given_lost_peers(lost) => within(LOST_PEER_TTL_IN_MAJORITY),
            lost => lost,
        }
    }

    pub(super) fn live_peer_names(&self) -> Vec<Arc<str>> {
        self.peers.keys().cloned().collect()
    }

    pub(super) fn all_peer_signals(&self) -> impl Iterator<Item = &PeerTaskSignals> {
        self.peers.values().map(|member| &*member.task_signals)
    }

    pub(super) fn peer_signals(&self, peer: &str) -> Option<Arc<PeerTaskSignals>> {
        Some(self.peers.get(peer)?.task_signals.clone())
    }

    fn has_majority_given_lost_peers(&self, lost: usize) -> bool {
        let live = self.peers.len() + 1;
        2 * live > self.configured_cluster_size.max(live + lost)
    }

    fn forget_expired_lost_peers(&mut self, now: Instant) {
        let forgotten = self.peer_loss_timestamps.len() - self.lost_peer_count(now);
        self.peer_loss_timestamps.drain(..forgotten);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn test_replication_peers(
        configured_cluster_size: usize,
        peers: &[&str],
        now: Instant,
    ) -> ReplicationPeers {
        let mut members = ReplicationPeers {
            configured_cluster_size,
            ..ReplicationPeers::default()
        };
        for peer in peers {
            members.on_peer_up((*peer).into(), Arc::default(), now);
        }
        members
    }

    #[test]
    fn cold_start_waits_for_all_peers_unless_node_is_alone() {
        let now = Instant::now();
        assert!(test_replication_peers(3, &[], now).has_caught_up());
        let mut cold = test_replication_peers(3, &["b", "c"], now);
        cold.record_pull_outcome("b", PullOutcome::PulledFromUnsyncedPeer);
        assert!(!cold.has_caught_up());
        cold.record_pull_outcome("c", PullOutcome::PulledFromUnsyncedPeer);
        assert!(cold.has_caught_up());
    }

    #[test]
    fn initial_sync_waits_for_another_peer_if_source_dies() {
        let now = Instant::now();
        let mut members = test_replication_peers(3, &["source", "empty"], now);
        members.has_met_synchronized_peer = true;
        members.record_pull_outcome("empty", PullOutcome::PulledFromUnsyncedPeer);
        members.on_peer_down("source", now);
        assert!(!members.has_caught_up());
        members.on_peer_up("other".into(), Arc::default(), now);
        members.on_peer_up("unreachable".into(), Arc::default(), now);
        members.record_pull_outcome("other", PullOutcome::PulledFromSyncedPeer);
        assert!(members.has_caught_up());
    }

    #[test]
    fn hand_over_is_skipped_only_during_initial_sync() {
        let mut members = test_replication_peers(3, &["source"], Instant::now());
        members.has_met_synchronized_peer = true;
        assert!(!members.is_initial_sync_unfinished());
        members.started_with_empty_store = true;
        assert!(members.is_initial_sync_unfinished());
        members.record_pull_outcome("source", PullOutcome::PulledFromSyncedPeer);
        assert!(!members.is_initial_sync_unfinished());
    }

    #[test]
    fn node_stays_unsynchronized_if_only_peer_dies_before_first_pull() {
        let now = Instant::now();
        let mut members = test_replication_peers(3, &["b"], now);
        members.on_peer_down("b", now);
        assert!(!members.has_caught_up());
        members.on_peer_up("c".into(), Arc::default(), now);
        members.record_pull_outcome("c", PullOutcome::PulledFromUnsyncedPeer);
        assert!(members.has_caught_up());
    }

    #[test]
    fn majority_counts_nodes_beyond_configured_cluster_size() {
        let now = Instant::now();
        let mut members = test_replication_peers(3, &["b", "c", "d", "e"], now);
        for (seconds, peer) in (0..).zip(["c", "d", "e"]) {
            members.on_peer_down(peer, now + Duration::from_secs(seconds));
        }
        let later = now + Duration::from_secs(60);
        assert!(!members.has_majority(later));
        members.on_peer_up("c".into(), Arc::default(), later);
        assert!(members.has_majority(later));
    }

    #[test]
    fn majority_ignores_departed_peers_but_respects_configured_size() {
        let mut now = Instant::now();
        let mut members = test_replication_peers(3, &["b", "c", "d", "e", "f", "g"], now);
        for peer in ["e", "f", "g"] {
            members.mark_leaving(peer);
            members.on_peer_down(peer, now);
        }
        assert!(members.are_all_nodes_reachable(now));
        for peer in ["d", "c"] {
            members.on_peer_down(peer, now);
            assert!(members.has_majority(now) && !members.are_all_nodes_reachable(now));
            now += LOST_PEER_TTL_IN_MAJORITY;
        }
        members.mark_leaving("b");
        members.on_peer_down("b", now);
        assert!(!members.has_majority(now + LOST_PEER_TTL_IN_MINORITY));
    }
}
