//! Decides whether a call on the whole cluster is confirmed.
//!
//! A call is confirmed once every live node has responded, and those nodes are a quorum. Without a
//! quorum, the nodes that seem dead may be serving as the majority, so the result lists them too. It
//! also does while the quorum has only just returned, since the nodes do not all return at once.
//! In a cluster of two, either node goes on alone, so only a peer that has stopped cleanly is not listed.

use std::{sync::Arc, time::Duration};

use tidings_cluster::{Cluster, proto::MIN_VOTERS_TO_AWAIT_QUORUM};
use tidings_history::{RosterMember, RosterStatus, slots::NodeId};
use tokio::time::{Instant, sleep};

use crate::{hub::LocalNode, peers::Peers, recovery::quorum};

/// Time for which a peer waits until it too takes a node for dead. Below the request's timeout.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// The nodes that a call is sent to, and the voters that it needs.
pub(super) struct CallScope {
    own_id: NodeId,
    /// The peers that were alive when the call started.
    peers: Vec<Arc<str>>,
    /// The live peers that have only just returned, possibly from a partition.
    regained_peers: Vec<Arc<str>>,
    /// The known peers that have stopped cleanly, and so have no clients.
    stopped_peers: Vec<Arc<str>>,
    /// `None` for a standalone node.
    roster: Option<RosterStatus>,
}

impl CallScope {
    /// Returns the scope of a call to this node and `peers`.
    pub(super) async fn new(local: &LocalNode, peers: Vec<Arc<str>>) -> Self {
        let log = local.recovery_service.event_log();
        let roster = match local.peers.cluster() {
            Some(_) => Some(log.roster_status().await),
            None => None,
        };
        Self {
            own_id: log.node_id(),
            peers,
            regained_peers: local
                .peers
                .cluster()
                .map(Cluster::regained_peer_names)
                .unwrap_or_default(),
            stopped_peers: local
                .peers
                .cluster()
                .map(Cluster::stopped_peer_names)
                .unwrap_or_default(),
            roster,
        }
    }

    /// Returns the voters that the call is not sent to, and those among `unresponsive`.
    pub(super) fn missing_voters(&self, unresponsive: &[Arc<str>]) -> Vec<Arc<str>> {
        let has_responded = |voter: &RosterMember| self.has_responded(voter, unresponsive);
        let rosters = self.roster.iter();
        rosters
            .flat_map(|it| quorum::missing_voters(it, has_responded))
            .collect()
    }

    /// Returns whether the nodes other than `unresponsive` are a quorum.
    pub(super) fn has_quorum(&self, unresponsive: &[Arc<str>]) -> bool {
        let roster = self.roster.as_ref();
        roster.is_none_or(|it| quorum::is_quorum(it, |it| self.has_responded(it, unresponsive)))
    }

    /// Returns whether the nodes that have not responded may be serving without this one.
    pub(super) fn is_cut_off(&self, unresponsive: &[Arc<str>]) -> bool {
        !self.nodes_serving_apart(unresponsive).is_empty()
    }

    fn nodes_serving_apart(&self, unresponsive: &[Arc<str>]) -> Vec<Arc<str>> {
        let Some(roster) = &self.roster else {
            return Vec::new();
        };
        let known_count = self.known_node_count(roster);
        // `cluster.size` can promise nodes that this one has never met, or that have left.
        let mut unknown_count = roster.cluster_size.saturating_sub(known_count);
        let mut nodes = self.missing_voters(unresponsive);
        if needs_quorum(roster.cluster_size.max(known_count)) {
            if self.has_quorum(unresponsive) && !self.may_mistake_voters_for_dead() {
                return Vec::new();
            }
        } else {
            nodes.retain(|it| !self.stopped_peers.contains(it));
            // The other node leaves an agreed roster only if it stops cleanly or is forgotten.
            if roster.version > 0 || !self.stopped_peers.is_empty() {
                unknown_count = 0;
            }
        }
        nodes.extend((1..=unknown_count).map(|it| format!("unknown-{it}").into()));
        nodes
    }

    fn may_mistake_voters_for_dead(&self) -> bool {
        !self.has_quorum(&self.regained_peers) && !self.missing_voters(&[]).is_empty()
    }

    /// Returns the nodes that the call's result lacks, sorted. It is confirmed if there are none.
    pub(super) fn unreachable_nodes(&self, mut unresponsive: Vec<Arc<str>>) -> Vec<Arc<str>> {
        unresponsive.extend(self.nodes_serving_apart(&unresponsive));
        unresponsive.sort();
        unresponsive.dedup();
        unresponsive
    }

    /// A node that has stopped cleanly is not a voter until it returns to a quorum.
    fn known_node_count(&self, roster: &RosterStatus) -> u64 {
        let other_voters = roster.voters.iter().filter(|it| it.id != self.own_id);
        other_voters.count().max(self.peers.len()) as u64 + 1
    }

    fn has_responded(&self, voter: &RosterMember, unresponsive: &[Arc<str>]) -> bool {
        let name = voter.name.as_ref();
        voter.id == self.own_id
            || name.is_some_and(|it| self.peers.contains(it) && !unresponsive.contains(it))
    }
}

/// Returns the nodes that the result of a call to `peers` lacks, given those that did not respond.
pub(super) async fn find_unreachable_nodes(
    local: &LocalNode,
    peers: Vec<Arc<str>>,
    unresponsive: Vec<Arc<str>>,
) -> Vec<Arc<str>> {
    let scope = CallScope::new(local, peers).await;
    scope.unreachable_nodes(unresponsive)
}

/// Returns whether other nodes may be serving as the majority. Cheap enough for every emit.
pub fn may_be_cut_off(local: &LocalNode) -> bool {
    let log = local.recovery_service.event_log();
    local.peers.cluster().is_some() && !log.has_quorum() && needs_quorum(log.stats().cluster_size)
}

/// Returns whether the live nodes can be taken for the whole cluster.
pub async fn may_speak_for_cluster(local: &LocalNode) -> bool {
    let Some(cluster) = local.peers.cluster() else {
        return true;
    };
    let size = local.recovery_service.event_log().stats().cluster_size;
    !local.peers.is_joining_cluster()
        && (!needs_quorum(size) || find_nodes_out_of_contact(local).await.is_empty())
        && !cluster.has_just_resumed()
}

/// One of two nodes never has a quorum, and must go on when the other fails.
fn needs_quorum(cluster_size: u64) -> bool {
    cluster_size >= MIN_VOTERS_TO_AWAIT_QUORUM as u64
}

/// Returns the nodes that may have gone on without this one, for a call that asks no peer itself.
pub async fn find_nodes_out_of_contact(local: &LocalNode) -> Vec<Arc<str>> {
    let peers = local.peers.live_peer_names();
    let silent = match local.peers.cluster().is_some_and(Cluster::has_just_resumed) {
        true => peers.clone(),
        false => Vec::new(),
    };
    find_unreachable_nodes(local, peers, silent).await
}

/// Returns those of the nodes that a peer takes for dead that stay alive for this node. It would
/// send them later events without a new link, so nothing would make them fetch a removal first.
pub(super) async fn find_disputed(
    peers: &Peers,
    dead_nodes: &[Arc<str>],
    since: Instant,
) -> Vec<Arc<str>> {
    loop {
        let is_alive = |name: &&Arc<str>| peers.live_peer_names().contains(name);
        let disputed: Vec<_> = dead_nodes.iter().filter(is_alive).cloned().collect();
        if disputed.is_empty() || since.elapsed() >= AGREEMENT_TIMEOUT {
            return disputed;
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(letters: &str) -> Vec<Arc<str>> {
        letters.chars().map(|it| it.to_string().into()).collect()
    }

    /// Returns the scope of a call at node `a`. Each letter is a node.
    fn scope(voters: &str, cluster_size: u64, peers: &str) -> CallScope {
        let voters = names(voters).into_iter().map(|name| RosterMember {
            id: NodeId(name.as_bytes()[0].into()),
            name: Some(name),
            is_alive: true,
            is_ready: true,
        });
        CallScope {
            own_id: NodeId(b'a'.into()),
            peers: names(peers),
            regained_peers: Vec::new(),
            stopped_peers: Vec::new(),
            roster: Some(RosterStatus {
                voters: voters.collect(),
                cluster_size,
                quorum_size: cluster_size / 2 + 1,
                version: 1,
                standing: None,
            }),
        }
    }

    #[test]
    fn dead_voters_are_listed_unless_a_quorum_has_responded() {
        for (voters, size, peers, unresponsive, expected) in [
            ("ab", 2, "", "", "b"),
            ("ab", 2, "b", "", ""),
            ("a", 2, "", "", ""),
            ("ab", 2, "b", "b", "b"),
            ("b", 1, "", "", "b"),
            ("bc", 2, "", "", "b c"),
            ("bc", 2, "bc", "", ""),
            ("abc", 3, "bc", "", ""),
            ("abc", 3, "b", "", ""),
            ("abc", 3, "bc", "c", "c"),
            ("abc", 3, "b", "b", "b c"),
            ("abc", 3, "", "", "b c"),
            ("abcd", 4, "b", "", "c d"),
            ("abcde", 5, "bc", "", ""),
            ("bcd", 3, "b", "", "c d"),
            ("abc", 3, "xy", "", "b c"),
            ("a", 3, "", "", "unknown-1 unknown-2"),
            ("ab", 3, "", "", "b unknown-1"),
            ("ab", 3, "b", "", ""),
            ("a", 3, "bc", "", ""),
        ] {
            let unreachable = scope(voters, size, peers).unreachable_nodes(names(unresponsive));
            assert_eq!(unreachable.join(" "), expected, "{voters} {peers}");
        }
    }

    #[test]
    fn other_node_of_two_is_listed_unless_it_has_stopped_cleanly() {
        for (voters, stopped, expected) in [
            ("ab", "", "b"),
            ("ab", "b", ""),
            ("a", "", "unknown-1"),
            ("a", "b", ""),
        ] {
            let mut scope = scope(voters, 2, "");
            scope.stopped_peers = names(stopped);
            scope.roster.as_mut().unwrap().version = 0;
            assert_eq!(scope.unreachable_nodes(Vec::new()).join(" "), expected);
        }
    }

    #[test]
    fn dead_voters_are_listed_while_the_quorum_has_only_just_returned() {
        for (voters, peers, regained, expected) in [
            ("abc", "b", "b", "c"),
            ("abc", "bc", "bc", ""),
            ("abcde", "bcd", "d", ""),
            ("abcde", "bcd", "cd", "e"),
        ] {
            let mut scope = scope(voters, voters.len() as u64, peers);
            scope.regained_peers = names(regained);
            assert_eq!(scope.unreachable_nodes(Vec::new()).join(" "), expected);
        }
    }
}
