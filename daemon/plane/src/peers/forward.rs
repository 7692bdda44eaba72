//! Emits to the peers that have listeners.

use std::time::Instant;

use bytes::Bytes;
use tidings_cluster::Cluster;

use super::{
    Peers,
    frame::{self, Dependency, RemoteAckRequest},
    room_key,
};
use crate::{
    event::{BROADCAST_ROOM, EmitRequest},
    ids::socket_node_tag,
    locks::lock,
};

impl Peers {
    /// Forwards an emit that this node has taken in and given to its own clients, but not to those
    /// of the `others`, which hear of it otherwise. It comes `after` events of recoverable rooms,
    /// unless it is only a value of conflated ones. Never waits.
    pub(crate) fn forward(
        &self,
        request: &EmitRequest,
        id: &str,
        skip_nodes: &[String],
        after: Option<&[Dependency]>,
    ) {
        let Some(cluster) = self.cluster() else {
            return;
        };
        let peers = self.interested_peers(cluster, request) & !peer_mask(cluster, skip_nodes);
        let send =
            |after: &[Dependency]| cluster.forward(peers, &frame::encode(request, id, None, after));
        match after {
            _ if peers == 0 => {}
            Some(after) => self.send_with_dependencies(peers, after, send),
            None => send(&[]),
        }
    }

    /// Forwards an emit whose acknowledgements peers collect; returns the peers.
    pub(crate) fn forward_with_ack(
        &self,
        cluster: &Cluster,
        request: &EmitRequest,
        call: RemoteAckRequest,
        skip_nodes: &[String],
        after: &[Dependency],
    ) -> u64 {
        let peers = self.interested_peers(cluster, request) & !peer_mask(cluster, skip_nodes);
        if peers != 0 {
            let id = request.id.as_deref().unwrap_or_default();
            self.send_with_dependencies(peers, after, |after| {
                cluster.forward(peers, &frame::encode(request, id, Some(call), after));
            });
        }
        peers
    }

    /// The emitter of an event is about to hear that it is kept. Its room has members at these peers.
    pub(crate) fn record_commit(&self, dependency: Dependency, peers: u64) {
        lock(&self.recent_commits).add(dependency, peers, Instant::now());
    }

    /// Has an emit sent that comes after these events, and after those that were just kept.
    fn send_with_dependencies(
        &self,
        peers: u64,
        after: &[Dependency],
        send: impl FnOnce(&[Dependency]),
    ) {
        let mut commits = lock(&self.recent_commits);
        if commits.is_empty() {
            drop(commits);
            return send(after);
        }
        let mut dependencies = commits.take(peers, Instant::now());
        dependencies.extend_from_slice(after);
        // With the lock: an emit that finds nothing left to name must not go first.
        send(&dependencies);
    }

    /// Passes on to all peers what a backend says to the others. Never waits.
    pub(crate) fn forward_server_message(&self, message: &Bytes) {
        if let Some(cluster) = self.cluster() {
            let peers = peer_mask(cluster, &cluster.peers());
            if peers != 0 {
                cluster.forward(peers, message);
            }
        }
    }

    /// The peers that have members of an emit's rooms, or may have.
    pub(crate) fn interested_in_emit(&self, request: &EmitRequest) -> u64 {
        let cluster = self.cluster();
        cluster.map_or(0, |cluster| self.interested_peers(cluster, request))
    }

    /// The same of one room that is no socket's.
    pub(crate) fn interested_in_room(&self, namespace: &str, room: &str) -> u64 {
        let cluster = self.cluster();
        cluster.map_or(0, |it| it.interested_peers(&[room_key(namespace, room)]))
    }

    /// The peers that have members of the rooms, or may have.
    fn interested_peers(&self, cluster: &Cluster, request: &EmitRequest) -> u64 {
        let everybody = request.rooms.is_empty().then_some(BROADCAST_ROOM);
        let rooms = request.rooms.iter().map(String::as_str).chain(everybody);
        let key = |room: &str| room_key(&request.namespace, room);
        let mut peers = match &request.rooms[..] {
            [room] => cluster.interested_peers(&[key(room)]),
            _ => cluster.interested_peers(&rooms.map(key).collect::<Vec<_>>()),
        };
        for room in &request.rooms {
            if let Some(tag) = socket_node_tag(room) {
                for name in self.peers_by_name_tag(tag) {
                    peers |= cluster.mask_of(&name);
                }
            }
        }
        peers
    }
}

/// The places of peers by their names.
fn peer_mask(cluster: &Cluster, names: &[impl AsRef<str>]) -> u64 {
    names
        .iter()
        .fold(0, |all, name| all | cluster.mask_of(name.as_ref()))
}
