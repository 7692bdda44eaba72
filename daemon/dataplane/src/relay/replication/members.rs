//! PURE: the peers that a node replicates with, and what follows from them for readiness and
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
const MAJORITY_LOST_PEER_TTL: Duration = Duration::from_secs(10);

/// Time for which a minority still counts a vanished peer beyond `cluster.size`; as long as gossip
/// remembers it.
const MINORITY_LOST_PEER_TTL: Duration = Duration::from_secs(600);

/// The live peers, and those that vanished.
#[derive(Default)]
pub(super) struct Members {
    /// The setting `cluster.size`.
    pub(super) size: usize,
    /// Whether this node has started with an empty store.
    pub(super) is_new: bool,
    /// Whether this node has caught up since its start.
    pub(super) is_synchronized: bool,
    /// Whether a synchronized peer was met.
    pub(super) has_met_source: bool,
    /// Whether everything was pulled from such a peer.
    has_copied_source: bool,
    /// Whether a peer went down before anything was pulled from any.
    has_missed_peer: bool,
    /// Whether a pull from any peer was complete.
    has_copied: bool,
    peers: BTreeMap<Arc<str>, Member>,
    /// When peers went down without handing over, the oldest first. Each peer that comes up
    /// replaces one.
    lost_at: VecDeque<Instant>,
}

struct Member {
    signals: Arc<Signals>,
    progress: Option<Progress>,
    is_leaving: bool,
}

/// The result of pulling everything from a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// The peer was synchronized itself.
    CopiedSource,
    /// The peer was still catching up.
    Copied,
    /// The peer's release does not replicate.
    Legacy,
}

/// Wakes and stops the task that serves one peer.
#[derive(Default)]
pub(super) struct Signals {
    /// Signalled when this node must pull from the peer.
    pub(super) pull: Notify,
    /// Signalled when the peer must be notified that it has missed changes.
    pub(super) notify: Notify,
    /// Cancelled when the peer goes down.
    pub(super) gone: CancellationToken,
}

impl Drop for Member {
    fn drop(&mut self) {
        self.signals.gone.cancel();
    }
}

impl Members {
    pub(super) fn up(&mut self, peer: Arc<str>, signals: Arc<Signals>, now: Instant) {
        self.forget_lost(now);
        let member = Member {
            signals,
            progress: None,
            is_leaving: false,
        };
        if self.peers.insert(peer, member).is_none() {
            self.lost_at.pop_front();
        }
    }

    pub(super) fn down(&mut self, peer: &str, now: Instant) {
        self.forget_lost(now);
        self.has_missed_peer = !self.has_copied;
        if self.peers.remove(peer).is_some_and(|it| !it.is_leaving) {
            self.lost_at.push_back(now);
        }
    }

    /// Records that a peer is leaving on purpose.
    pub(super) fn mark_leaving(&mut self, peer: &str) {
        if let Some(member) = self.peers.get_mut(peer) {
            member.is_leaving = true;
        }
    }

    /// Records a complete pull; returns whether the result differs from the previous one.
    pub(super) fn record(&mut self, peer: &str, progress: Progress) -> bool {
        (self.has_copied, self.has_missed_peer) = (true, false);
        self.has_copied_source |= progress == Progress::CopiedSource;
        let member = self.peers.get_mut(peer);
        member.is_some_and(|member| member.progress.replace(progress) != Some(progress))
    }

    /// Whether this node has all that it can get: the rows of one synchronized peer or, if it has
    /// met none, as in a cold start, those of every peer.
    pub(super) fn has_caught_up(&self) -> bool {
        let has_copied_all = self.peers.values().all(|it| it.progress.is_some());
        self.has_copied_source || has_copied_all && !self.has_met_source && !self.has_missed_peer
    }

    /// Whether this node has nothing but a part of a source's rows, which no peer needs from it.
    pub(super) fn has_only_partial_copy(&self) -> bool {
        self.is_new && self.has_met_source && !self.has_copied_source && !self.is_synchronized
    }

    /// Whether this node and its live peers are more than half of the cluster.
    pub(super) fn has_majority(&self, now: Instant) -> bool {
        self.is_majority_with(self.lost(now))
    }

    /// Whether no node is missing.
    pub(super) fn is_complete(&self, now: Instant) -> bool {
        self.lost(now) == 0 && self.peers.len() + 1 >= self.size
    }

    /// Returns the number of vanished peers that still count.
    pub(super) fn lost(&self, now: Instant) -> usize {
        let within = |span| self.lost_at.iter().filter(|at| now < **at + span).count();
        match within(MINORITY_LOST_PEER_TTL) {
            lost if self.is_majority_with(lost) => within(MAJORITY_LOST_PEER_TTL),
            lost => lost,
        }
    }

    pub(super) fn legacy_peers(&self) -> usize {
        let is_legacy = |member: &&Member| member.progress == Some(Progress::Legacy);
        self.peers.values().filter(is_legacy).count()
    }

    pub(super) fn names(&self) -> Vec<Arc<str>> {
        self.peers.keys().cloned().collect()
    }

    pub(super) fn signals(&self) -> impl Iterator<Item = &Signals> {
        self.peers.values().map(|member| &*member.signals)
    }

    pub(super) fn signals_of(&self, peer: &str) -> Option<Arc<Signals>> {
        Some(self.peers.get(peer)?.signals.clone())
    }

    fn is_majority_with(&self, lost: usize) -> bool {
        let live = self.peers.len() + 1;
        2 * live > self.size.max(live + lost)
    }

    fn forget_lost(&mut self, now: Instant) {
        let forgotten = self.lost_at.len() - self.lost(now);
        self.lost_at.drain(..forgotten);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(size: usize, peers: &[&str], now: Instant) -> Members {
        let mut members = Members {
            size,
            ..Members::default()
        };
        for peer in peers {
            members.up((*peer).into(), Arc::default(), now);
        }
        members
    }

    #[test]
    fn a_cold_start_waits_for_every_peer_and_a_lone_node_for_none() {
        let now = Instant::now();
        assert!(members(3, &[], now).has_caught_up());
        let mut cold = members(3, &["b", "c"], now);
        cold.record("b", Progress::Copied);
        assert!(!cold.has_caught_up());
        cold.record("c", Progress::Legacy);
        assert!(cold.has_caught_up());
    }

    #[test]
    fn a_node_whose_source_dies_during_the_copy_waits_for_another() {
        let now = Instant::now();
        let mut members = members(3, &["source", "empty"], now);
        members.has_met_source = true;
        members.record("empty", Progress::Copied);
        members.down("source", now);
        assert!(!members.has_caught_up());
        members.up("other".into(), Arc::default(), now);
        members.up("unreachable".into(), Arc::default(), now);
        members.record("other", Progress::CopiedSource);
        assert!(members.has_caught_up());
    }

    #[test]
    fn only_a_new_node_in_the_middle_of_its_copy_has_nothing_to_hand_over() {
        let mut members = members(3, &["source"], Instant::now());
        members.has_met_source = true;
        assert!(!members.has_only_partial_copy());
        members.is_new = true;
        assert!(members.has_only_partial_copy());
        members.record("source", Progress::CopiedSource);
        assert!(!members.has_only_partial_copy());
    }

    #[test]
    fn a_node_whose_only_peer_dies_before_it_responds_waits_for_another() {
        let now = Instant::now();
        let mut members = members(3, &["b"], now);
        members.down("b", now);
        assert!(!members.has_caught_up());
        members.up("c".into(), Arc::default(), now);
        members.record("c", Progress::Copied);
        assert!(members.has_caught_up());
    }

    #[test]
    fn a_minority_of_a_cluster_that_has_grown_has_no_majority() {
        let now = Instant::now();
        let mut members = members(3, &["b", "c", "d", "e"], now);
        for (seconds, peer) in (0..).zip(["c", "d", "e"]) {
            members.down(peer, now + Duration::from_secs(seconds));
        }
        let later = now + Duration::from_secs(60);
        assert!(!members.has_majority(later));
        members.up("c".into(), Arc::default(), later);
        assert!(members.has_majority(later));
    }

    #[test]
    fn peers_that_left_or_died_one_by_one_do_not_count_but_the_size_does() {
        let mut now = Instant::now();
        let mut members = members(3, &["b", "c", "d", "e", "f", "g"], now);
        for peer in ["e", "f", "g"] {
            members.mark_leaving(peer);
            members.down(peer, now);
        }
        assert!(members.is_complete(now));
        for peer in ["d", "c"] {
            members.down(peer, now);
            assert!(members.has_majority(now) && !members.is_complete(now));
            now += MAJORITY_LOST_PEER_TTL;
        }
        members.mark_leaving("b");
        members.down("b", now);
        assert!(!members.has_majority(now + MINORITY_LOST_PEER_TTL));
    }
}
