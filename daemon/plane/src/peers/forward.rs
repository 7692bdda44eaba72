//! Emits to the peers that have listeners.

use std::time::Instant;

use bytes::Bytes;
use tidings_cluster::Cluster;

use super::{
    Peers,
    frame::{self, Call, Place},
    room_key,
};
use crate::{
    event::{EVERYBODY, EmitRequest},
    ids::socket_home,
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
        others: &[String],
        after: Option<&[Place]>,
    ) {
        let Some(cluster) = self.cluster() else {
            return;
        };
        let peers = self.listeners(cluster, request) & !slots(cluster, others);
        let send =
            |after: &[Place]| cluster.forward(peers, &frame::encode(request, id, None, after));
        match after {
            _ if peers == 0 => {}
            Some(after) => self.behind_all(peers, after, send),
            None => send(&[]),
        }
    }

    /// Forwards an emit whose acknowledgements peers collect; returns the peers.
    pub(crate) fn forward_call(
        &self,
        cluster: &Cluster,
        request: &EmitRequest,
        call: Call,
        others: &[String],
        after: &[Place],
    ) -> u64 {
        let peers = self.listeners(cluster, request) & !slots(cluster, others);
        if peers != 0 {
            let id = request.id.as_deref().unwrap_or_default();
            self.behind_all(peers, after, |after| {
                cluster.forward(peers, &frame::encode(request, id, Some(call), after));
            });
        }
        peers
    }

    /// The emitter of an event is about to hear that it is kept. Its room has members at these peers.
    pub(crate) fn note_kept(&self, place: Place, peers: u64) {
        lock(&self.just_kept).add(place, peers, Instant::now());
    }

    /// Has an emit sent that comes after these events, and after those that were just kept.
    fn behind_all(&self, peers: u64, after: &[Place], send: impl FnOnce(&[Place])) {
        let mut kept = lock(&self.just_kept);
        if kept.is_empty() {
            drop(kept);
            return send(after);
        }
        let mut places = kept.take(peers, Instant::now());
        places.extend_from_slice(after);
        // With the lock: an emit that finds nothing left to name must not go first.
        send(&places);
    }

    /// Passes on to all peers what a backend says to the others. Never waits.
    pub(crate) fn forward_word(&self, word: &Bytes) {
        if let Some(cluster) = self.cluster() {
            let peers = slots(cluster, &cluster.peers());
            if peers != 0 {
                cluster.forward(peers, word);
            }
        }
    }

    /// The peers that have members of an emit's rooms, or may have.
    pub(crate) fn listening(&self, request: &EmitRequest) -> u64 {
        let cluster = self.cluster();
        cluster.map_or(0, |cluster| self.listeners(cluster, request))
    }

    /// The same of one room that is no socket's.
    pub(crate) fn listening_to(&self, namespace: &str, room: &str) -> u64 {
        let cluster = self.cluster();
        cluster.map_or(0, |it| it.interested(&[room_key(namespace, room)]))
    }

    /// The peers that have members of the rooms, or may have.
    fn listeners(&self, cluster: &Cluster, request: &EmitRequest) -> u64 {
        let everybody = request.rooms.is_empty().then_some(EVERYBODY);
        let rooms = request.rooms.iter().map(String::as_str).chain(everybody);
        let key = |room: &str| room_key(&request.namespace, room);
        let mut peers = match &request.rooms[..] {
            [room] => cluster.interested(&[key(room)]),
            _ => cluster.interested(&rooms.map(key).collect::<Vec<_>>()),
        };
        for room in &request.rooms {
            if let Some(tag) = socket_home(room) {
                for name in self.homes(tag) {
                    peers |= cluster.slot_of(&name);
                }
            }
        }
        peers
    }
}

/// The places of peers by their names.
fn slots(cluster: &Cluster, names: &[impl AsRef<str>]) -> u64 {
    names
        .iter()
        .fold(0, |all, name| all | cluster.slot_of(name.as_ref()))
}
