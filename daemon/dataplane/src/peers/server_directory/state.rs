//! PURE: which servers are linked to which node, and which are *missing*: their node has gone, so
//! they may be running without a link.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};
use tidings_cluster::Peer;

/// Time for which the servers of a node that has stopped cleanly are missing.
const MISSING_AFTER_STOP: Duration = Duration::from_secs(10);

/// Time for which the servers of a failed node are missing. It also bounds how long a cluster
/// that is starting waits for its other nodes.
const MISSING_AFTER_FAILURE: Duration = Duration::from_secs(20);

/// Limits on the remembered names of applications. The one that was linked longest ago goes first.
const MAX_APPLICATIONS: usize = 256;
const MAX_APPLICATION_NAME_BYTES: usize = 1024;

/// A server that responds to the requests of other servers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ListedServer {
    pub(crate) application: Arc<str>,
    pub(crate) id: Arc<str>,
}

/// The links of one node, as it reports them to its peers.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ServerList {
    /// Increases with each change during one run of the node.
    pub(crate) version: u64,
    /// The server of each link by its node-local id, unless it responds to no requests.
    links: BTreeMap<u64, Option<ListedServer>>,
    /// The links whose servers handle the node's namespaces, which adapters do not. Absent from
    /// the lists of 0.2.0.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    serving_links: BTreeSet<u64>,
    /// Whether the node is closing these links because it stops.
    is_final: bool,
    /// Whether the node has stopped waiting for the cluster to start.
    has_formed: bool,
    /// The applications that the node has known, least recently linked first.
    applications: Vec<String>,
}

/// The servers of one application.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerRoster {
    /// Ids of the servers that are linked to a live node.
    pub linked: BTreeSet<Arc<str>>,
    /// Ids of the missing servers.
    pub missing: BTreeSet<Arc<str>>,
    /// Whether every node has reported its servers.
    pub is_complete: bool,
}

#[derive(Debug, Default)]
struct PeerEntry {
    generation: u64,
    /// `None` until the peer has reported.
    list: Option<ServerList>,
    /// Version of this node's list that the peer has.
    confirmed_version: u64,
}

#[derive(Debug)]
struct MissingServer {
    since: Instant,
    has_node_failed: bool,
    /// Whether it handled its node's namespaces.
    was_serving: bool,
}

#[derive(Debug, Default)]
pub(crate) struct DirectoryState {
    local: ServerList,
    peers: BTreeMap<Arc<str>, PeerEntry>,
    missing: BTreeMap<ListedServer, MissingServer>,
    cluster_size: usize,
    started_at: Option<Instant>,
}

impl DirectoryState {
    pub(crate) fn start(&mut self, cluster_size: usize, applications: &[String], now: Instant) {
        (self.cluster_size, self.started_at) = (cluster_size, Some(now));
        self.merge_applications(applications);
        self.check_formed(now);
    }

    pub(crate) fn local_list(&self) -> &ServerList {
        &self.local
    }

    pub(crate) fn applications(&self) -> &[String] {
        &self.local.applications
    }

    /// Adds a link of this node, or changes whether its server appears in rosters.
    pub(crate) fn set_link(&mut self, link_id: u64, server: ListedServer, is_listed: bool) {
        self.record_linked_server(&server);
        self.local
            .links
            .insert(link_id, is_listed.then_some(server));
        self.local.version += 1;
    }

    /// Records that a link's server handles this node's namespaces.
    pub(crate) fn mark_serving(&mut self, link_id: u64) {
        self.local.serving_links.insert(link_id);
        self.local.version += 1;
    }

    pub(crate) fn remove_link(&mut self, link_id: u64) {
        if !self.local.is_final {
            self.local.links.remove(&link_id);
            self.local.serving_links.remove(&link_id);
            self.local.version += 1;
        }
    }

    /// Records that this node is about to close its links, although their servers keep running.
    pub(crate) fn close_links(&mut self) {
        self.local.is_final = true;
        self.local.version += 1;
    }

    pub(crate) fn add_peer(&mut self, peer: &Peer, now: Instant) {
        self.remove_peer(&peer.name, now);
        let entry = PeerEntry {
            generation: peer.generation,
            ..PeerEntry::default()
        };
        self.peers.insert(peer.name.clone(), entry);
    }

    pub(crate) fn remove_peer(&mut self, name: &str, now: Instant) {
        let list = self.peers.remove(name).and_then(|entry| entry.list);
        if let Some(list) = list.filter(|list| !list.is_final) {
            self.mark_missing(list, now);
        }
    }

    pub(crate) fn apply_peer_list(&mut self, peer: &Peer, list: ServerList, now: Instant) {
        let Some(entry) = self.entry_of(peer) else {
            return;
        };
        if entry
            .list
            .as_ref()
            .is_some_and(|it| it.version >= list.version)
        {
            return;
        }
        entry.list = Some(list.clone());
        self.merge_applications(&list.applications);
        self.check_formed(now);
        if list.is_final {
            return self.mark_missing(list, now);
        }
        for server in list.links.values().flatten() {
            self.record_linked_server(server);
        }
    }

    /// Records that a peer has this version of the local list.
    pub(crate) fn confirm(&mut self, peer: &Peer, version: u64) {
        if let Some(entry) = self.entry_of(peer) {
            entry.confirmed_version = version;
        }
    }

    /// Returns whether `expire` may have something to do.
    pub(crate) fn has_deadline(&self) -> bool {
        !self.local.has_formed || !self.missing.is_empty()
    }

    /// Gives up on missing servers. A minority does not, because it is probably cut off from them.
    pub(crate) fn expire(&mut self, now: Instant) {
        let is_minority = self.is_minority();
        self.missing.retain(|_, it| match it.has_node_failed {
            true => is_minority || now < it.since + MISSING_AFTER_FAILURE,
            false => now < it.since + MISSING_AFTER_STOP,
        });
        self.check_formed(now);
    }

    pub(crate) fn roster(&self, application: &str) -> ServerRoster {
        let id = |it: &ListedServer| (*it.application == *application).then(|| it.id.clone());
        ServerRoster {
            linked: self.links().flatten().filter_map(id).collect(),
            missing: self.missing.keys().filter_map(id).collect(),
            is_complete: self.local.has_formed && !self.awaits_list(),
        }
    }

    /// Returns whether a server is linked to any node, or that is not known yet.
    pub(super) fn may_have_servers(&self) -> bool {
        self.has_servers() || self.awaits_list() || !self.missing.is_empty()
    }

    /// Returns whether a server may be running without a link. A node that has just started with an
    /// empty disk does not know its applications yet.
    pub(crate) fn may_have_unlinked_servers(&self, now: Instant) -> bool {
        !self.local.applications.is_empty()
            || self
                .started_at
                .is_none_or(|at| now < at + MISSING_AFTER_FAILURE)
    }

    pub(crate) fn has_servers(&self) -> bool {
        self.links().next().is_some()
    }

    /// Returns whether a linked server handles the namespaces of any peer, or did until it went
    /// missing.
    pub(crate) fn has_served_peer(&self) -> bool {
        let mut lists = self.peers.values().filter_map(|entry| entry.list.as_ref());
        lists.any(|list| !list.serving_links.is_empty())
            || self.missing.values().any(|it| it.was_serving)
    }

    /// Returns whether a peer has closed its links, and its clients before them.
    pub(crate) fn is_peer_stopping(&self, name: &str) -> bool {
        let list = self.peers.get(name).and_then(|entry| entry.list.as_ref());
        list.is_some_and(|list| list.is_final)
    }

    /// Returns the peers that take part in the exchange, with the version that each has confirmed.
    pub(crate) fn active_peers(&self) -> impl Iterator<Item = (&Arc<str>, u64)> {
        let peers = self.peers.iter();
        peers
            .filter(|(name, _)| !self.is_peer_stopping(name))
            .map(|(name, entry)| (name, entry.confirmed_version))
    }

    fn entry_of(&mut self, peer: &Peer) -> Option<&mut PeerEntry> {
        let entry = self.peers.get_mut(&peer.name);
        entry.filter(|entry| entry.generation == peer.generation)
    }

    /// After a cold start, the servers of nodes that have not been seen yet are unknown.
    fn check_formed(&mut self, now: Instant) {
        let Some(started_at) = self.started_at else {
            return;
        };
        let mut lists = self.peers.values().filter_map(|it| it.list.as_ref());
        self.local.has_formed |= self.peers.len() + 1 >= self.cluster_size
            || lists.any(|list| list.has_formed)
            || now >= started_at + MISSING_AFTER_FAILURE;
    }

    fn is_minority(&self) -> bool {
        2 * (self.peers.len() + 1) < self.cluster_size
    }

    /// Returns whether a peer has yet to report its links.
    pub(crate) fn awaits_list(&self) -> bool {
        self.peers.values().any(|it| it.list.is_none())
    }

    fn links(&self) -> impl Iterator<Item = &Option<ListedServer>> {
        let lists = self.peers.values().filter_map(|entry| entry.list.as_ref());
        let lists = lists.filter(|list| !list.is_final).chain([&self.local]);
        lists.flat_map(|list| list.links.values())
    }

    fn mark_missing(&mut self, list: ServerList, since: Instant) {
        let servers = list
            .links
            .into_iter()
            .filter_map(|(id, it)| Some((id, it?)));
        for (link_id, server) in servers {
            if !self.links().flatten().any(|it| *it == server) {
                let has_node_failed = !list.is_final;
                self.missing.insert(
                    server,
                    MissingServer {
                        since,
                        has_node_failed,
                        was_serving: list.serving_links.contains(&link_id),
                    },
                );
            }
        }
    }

    fn record_linked_server(&mut self, server: &ListedServer) {
        self.missing.remove(server);
        if server.application.len() <= MAX_APPLICATION_NAME_BYTES {
            let names = &mut self.local.applications;
            names.retain(|name| **name != *server.application);
            names.push(server.application.to_string());
            names.drain(..names.len().saturating_sub(MAX_APPLICATIONS));
        }
    }

    fn merge_applications(&mut self, others: &[String]) {
        let names = &mut self.local.applications;
        for name in others.iter().rev() {
            if names.len() < MAX_APPLICATIONS && !names.contains(name) {
                names.insert(0, name.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(name: &str) -> Peer {
        Peer {
            name: name.into(),
            generation: 1,
        }
    }

    fn node_with(ids: &[&str]) -> DirectoryState {
        let mut node = DirectoryState::default();
        for (link_id, id) in (0..).zip(ids) {
            let server = ListedServer {
                application: "shop".into(),
                id: (*id).into(),
            };
            node.set_link(link_id, server, true);
        }
        node
    }

    /// Returns a node of three. The server `both` is linked to both of its peers.
    fn cluster(now: Instant) -> DirectoryState {
        let mut node = node_with(&["a"]);
        node.start(3, &[], now);
        for name in ["b", "c"] {
            node.add_peer(&peer(name), now);
            assert!(!node.roster("shop").is_complete);
            node.apply_peer_list(&peer(name), node_with(&[name, "both"]).local, now);
        }
        assert!(node.roster("shop").is_complete);
        node
    }

    fn summary(node: &DirectoryState) -> String {
        let roster = node.roster("shop");
        [roster.linked, roster.missing]
            .map(|ids| Vec::from_iter(ids).join(" "))
            .join(" | ")
    }

    #[test]
    fn peer_counts_as_served_until_its_server_is_given_up() {
        let now = Instant::now();
        let mut node = cluster(now);
        assert!(!node.has_served_peer());
        let mut served = node_with(&["b"]);
        served.mark_serving(0);
        served.close_links();
        node.apply_peer_list(&peer("b"), served.local, now);
        node.remove_peer("b", now);
        assert!(node.has_served_peer());
        node.expire(now + MISSING_AFTER_STOP);
        assert!(!node.has_served_peer());
    }

    #[test]
    fn only_a_majority_gives_up_on_the_servers_of_a_failed_node() {
        let now = Instant::now();
        let mut node = cluster(now);
        assert!(node.roster("blog").linked.is_empty());
        node.remove_peer("b", now);
        node.expire(now + MISSING_AFTER_STOP);
        assert_eq!(summary(&node), "a both c | b");
        node.expire(now + MISSING_AFTER_FAILURE);
        node.remove_peer("c", now);
        node.expire(now + 100 * MISSING_AFTER_FAILURE);
        assert_eq!(summary(&node), "a | both c");
    }

    #[test]
    fn server_is_missing_from_the_stop_of_its_node_until_it_links_again() {
        let now = Instant::now();
        let (mut node, mut stopping) = (cluster(now), node_with(&["b", "both"]));
        stopping.close_links();
        stopping.remove_link(0);
        node.apply_peer_list(&peer("b"), stopping.local, now);
        node.add_peer(&peer("b"), now);
        node.apply_peer_list(&peer("b"), node_with(&[]).local, now);
        assert_eq!(summary(&node), "a both c | b");
        node.apply_peer_list(&peer("b"), node_with(&["b"]).local, now);
        node.apply_peer_list(&peer("b"), node_with(&[]).local, now);
        assert_eq!(summary(&node), "a b both c | ");
    }

    #[test]
    fn only_a_cold_start_waits_for_all_nodes() {
        let now = Instant::now();
        let start_beside = |list| {
            let mut node = node_with(&["a"]);
            node.start(3, &[], now);
            node.add_peer(&peer("b"), now);
            node.apply_peer_list(&peer("b"), list, now);
            node
        };
        let mut cold = start_beside(ServerList::default());
        assert!(!cold.roster("shop").is_complete);
        cold.expire(now + MISSING_AFTER_FAILURE);
        assert!(cold.roster("shop").is_complete);
        assert!(start_beside(cold.local).roster("shop").is_complete);
    }

    #[test]
    fn linked_application_displaces_the_oldest_name() {
        let names: Vec<_> = (0..300).map(|it| it.to_string()).collect();
        let (now, mut node) = (Instant::now(), DirectoryState::default());
        node.start(1, &names, now);
        node.add_peer(&peer("b"), now);
        node.apply_peer_list(&peer("b"), node_with(&["b"]).local, now);
        assert_eq!(
            node.applications(),
            [&names[45..], &["shop".into()]].concat()
        );
    }
}
