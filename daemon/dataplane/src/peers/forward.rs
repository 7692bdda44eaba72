//! Forwards emits to the peers that have members in their rooms.

use tidings_cluster::{Cluster, proto::RoomKey};

use super::{
    Patience, Peers, QueueFull, Reservation, forward_gate,
    frame::{self, EmitDependency, RemoteAckRequest, tag},
    room_hash,
};
use crate::{
    event::{BROADCAST_ROOM, Emit, EmitRequest},
    ids::node_name_hash_of_socket_id,
};

/// Options for forwarding an emit to peers.
#[derive(Clone, Copy)]
pub(crate) struct ForwardOptions<'a> {
    pub(crate) id: &'a str,
    /// Whether the emit has a live room. It then follows the commits so far, and a peer learns of its
    /// loss. Neither holds for conflated values.
    pub(crate) is_ordered: bool,
    /// Asks the peers to collect acknowledgements.
    pub(crate) ack_request: Option<RemoteAckRequest>,
    /// The emit's version as a value of conflated rooms.
    pub(crate) value_version: Option<u64>,
    /// Whether the emit goes to every peer with sockets in its namespace, whatever their rooms.
    pub(crate) is_namespace_wide: bool,
}

impl Peers {
    /// Forwards a locally delivered emit to the interested peers, and returns their bitmask.
    /// Never blocks.
    pub(crate) fn forward_emit(&self, emit: &Emit, options: ForwardOptions<'_>) -> u64 {
        let Some(cluster) = self.cluster() else {
            return 0;
        };
        let topic = (options.is_ordered && !emit.request.volatile).then(|| topic_of(&emit.request));
        let mut peers = self.select_peers(cluster, emit, options.is_namespace_wide, topic)
            & !peer_mask_from_names(cluster, &emit.skip_nodes);
        if emit.request.volatile {
            peers = forward_gate::without_full_queues(cluster, peers);
        }
        let encode = |commits: &[EmitDependency]| {
            let mut bytes = frame::encode(emit, options.id, options.ack_request, commits);
            if let Some(version) = options.value_version {
                frame::append_value_version(&mut bytes, version);
            }
            bytes
        };
        match options.is_ordered {
            _ if peers == 0 => {}
            true => self.forward_with_commits(peers, topic, encode),
            false => cluster.forward_frame(peers, &encode(&[])),
        }
        peers
    }

    /// Records a commit in a room with members on `peers`. Call before its emitter gets the result.
    pub(crate) fn record_commit(&self, commit: EmitDependency, peers: u64) {
        let mut unsent = self.unsent_commits.lock();
        unsent.add(commit, peers);
        if !unsent.is_full() {
            return;
        }
        for (peer, commits) in unsent.take_by_peer() {
            self.forward_frame(peer, || {
                let mut bytes = vec![tag::COMMITS];
                frame::append_dependencies(&mut bytes, &commits);
                bytes
            });
        }
    }

    /// Forwards to every peer a frame that names its commits since the last such frame.
    pub(crate) fn forward_fence(&self, encode: impl Fn(&[EmitDependency]) -> Vec<u8>) {
        let mut unsent = self.unsent_commits.lock();
        let mut others = u64::MAX;
        for (peer, commits) in unsent.take_by_peer() {
            self.forward_frame(peer, || encode(&commits));
            others &= !peer;
        }
        self.forward_frame(others, || encode(&[]));
    }

    /// Forwards a frame that names the commits which `peers` have not been told of.
    fn forward_with_commits(
        &self,
        peers: u64,
        topic: Option<RoomKey>,
        encode: impl FnOnce(&[EmitDependency]) -> Vec<u8>,
    ) {
        let Some(cluster) = self.cluster() else {
            return;
        };
        let mut unsent = self.unsent_commits.lock();
        let commits = unsent.take(peers);
        // A concurrent frame that finds no commits left must not overtake this one.
        let _lock = (!commits.is_empty()).then_some(unsent);
        cluster.forward_with_topic(peers, topic, &encode(&commits));
    }

    /// Returns the bitmask of the named peers.
    pub(crate) fn mask_of(&self, names: &[impl AsRef<str>]) -> u64 {
        self.cluster()
            .map_or(0, |cluster| peer_mask_from_names(cluster, names))
    }

    /// Forwards a frame to the peers in a bitmask. Never blocks.
    pub(crate) fn forward_frame(&self, peers: u64, encode: impl FnOnce() -> Vec<u8>) {
        if let Some(cluster) = self.cluster().filter(|_| peers != 0) {
            cluster.forward_frame(peers, &encode());
        }
    }

    /// Forwards a frame to the peers that are interested in any of `rooms`, and returns their
    /// bitmask. Never blocks.
    pub(crate) fn forward_to_rooms(
        &self,
        namespace: &str,
        rooms: &[impl AsRef<str>],
        encode: impl FnOnce() -> Vec<u8>,
    ) -> u64 {
        let Some(cluster) = self.cluster() else {
            return 0;
        };
        let keys = rooms.iter().map(|room| room_hash(namespace, room.as_ref()));
        let peers = cluster.recipient_mask(&keys.collect::<Vec<_>>());
        if peers != 0 {
            cluster.forward_frame(peers, &encode());
        }
        peers
    }

    /// Waits for room in the queues to `peers`, which is computed only under load. Whoever forwards
    /// a payload calls this first.
    pub(crate) async fn reserve_forwarding(
        &self,
        bytes: usize,
        peers: impl FnOnce() -> u64,
        patience: Patience<'_>,
    ) -> Result<Reservation<'_>, QueueFull> {
        match self.cluster() {
            Some(cluster) => {
                self.forward_gate
                    .reserve(cluster, bytes, peers, patience)
                    .await
            }
            None => Ok(Reservation::default()),
        }
    }

    /// Returns the bitmask of peers that may have members in `room`, which must not be a socket id.
    pub(crate) fn peer_mask_for_room(&self, namespace: &str, room: &str) -> u64 {
        let cluster = self.cluster();
        cluster.map_or(0, |it| {
            it.interested_peer_mask(&[room_hash(namespace, room)])
        })
    }

    /// Like `peer_mask_for_room`, but includes the silent peers, whose frames are held.
    pub(crate) fn recipient_mask_for_room(&self, namespace: &str, room: &str) -> u64 {
        self.cluster()
            .map_or(0, |it| it.recipient_mask(&[room_hash(namespace, room)]))
    }

    /// Returns the bitmask of peers that announced any of the rooms or that a socket id points to.
    pub(crate) fn interested_peer_mask(
        &self,
        cluster: &Cluster,
        emit: &Emit,
        is_namespace_wide: bool,
    ) -> u64 {
        self.select_peers(cluster, emit, is_namespace_wide, None)
    }

    /// Like `interested_peer_mask`, and counts `topic` as lost for the peers that have expired.
    fn select_peers(
        &self,
        cluster: &Cluster,
        emit: &Emit,
        is_namespace_wide: bool,
        topic: Option<RoomKey>,
    ) -> u64 {
        let (request, is_everywhere) = (
            &emit.request,
            is_namespace_wide || emit.options.is_everywhere,
        );
        let everybody = (request.rooms.is_empty() || is_everywhere).then_some(BROADCAST_ROOM);
        let rooms = request.rooms.iter().map(String::as_str).chain(everybody);
        let key = |room: &str| room_hash(&request.namespace, room);
        let mut peers = match &request.rooms[..] {
            [room] if !is_everywhere => {
                cluster.select_recipients(&[topic.unwrap_or_else(|| key(room))], topic)
            }
            _ => cluster.select_recipients(&rooms.map(key).collect::<Vec<_>>(), topic),
        };
        for room in &request.rooms {
            if let Some(tag) = node_name_hash_of_socket_id(room) {
                let names = self.table().peers_by_name_hash(tag);
                peers |= peer_mask_from_names(cluster, &names);
            }
        }
        peers
    }
}

/// Returns what a peer learns if it misses an emit: the hash of its only room, or else of the room
/// that has all sockets of its namespace.
fn topic_of(request: &EmitRequest) -> RoomKey {
    match &request.rooms[..] {
        [room] => room_hash(&request.namespace, room),
        _ => room_hash(&request.namespace, BROADCAST_ROOM),
    }
}

/// Converts peer names to a bitmask.
fn peer_mask_from_names(cluster: &Cluster, names: &[impl AsRef<str>]) -> u64 {
    names
        .iter()
        .fold(0, |all, name| all | cluster.mask_of_peer(name.as_ref()))
}
