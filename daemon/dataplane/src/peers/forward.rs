//! Forwards emits to the peers that have members in their rooms.

use std::{
    sync::atomic::Ordering::Relaxed,
    time::{Duration, Instant},
};

use tidings_cluster::Cluster;

use super::{
    Peers,
    frame::{self, EmitDependency, RemoteAckRequest},
    room_hash,
};
use crate::{
    event::{BROADCAST_ROOM, EVERYWHERE_MARKER, EmitRequest},
    ids::node_name_hash_of_socket_id,
};

/// Options for forwarding an emit to peers.
#[derive(Clone, Copy)]
pub(crate) struct ForwardOptions<'a> {
    pub(crate) id: &'a str,
    /// Nodes that receive the emit another way.
    pub(crate) skip_nodes: &'a [String],
    /// The recoverable events that the emit must follow; `None` if all its rooms are conflated.
    pub(crate) after: Option<&'a [EmitDependency]>,
    /// The emit's version as a value of conflated rooms.
    pub(crate) value_version: Option<u64>,
    /// Whether the emit goes to every peer with sockets in its namespace, whatever their rooms.
    pub(crate) is_namespace_wide: bool,
}

impl Peers {
    /// Returns the bitmask of peers that have reported their recoverable rooms.
    pub(crate) fn peer_mask_with_known_classes(&self) -> u64 {
        let names: Vec<_> = self.room_classes().known_peers().cloned().collect();
        self.cluster()
            .map_or(0, |cluster| peer_mask_from_names(cluster, &names))
    }

    /// Forwards a locally delivered emit to the interested peers in `peer_mask`. Never blocks.
    pub(crate) fn forward_emit(
        &self,
        request: &EmitRequest,
        peer_mask: u64,
        options: ForwardOptions<'_>,
    ) {
        let Some(cluster) = self.cluster() else {
            return;
        };
        let peers = peer_mask
            & self.interested_peer_mask(cluster, request, options.is_namespace_wide)
            & !peer_mask_from_names(cluster, options.skip_nodes);
        let send = |after: &[EmitDependency]| {
            let mut bytes = frame::encode(request, options.id, None, after);
            if let Some(version) = options.value_version {
                frame::append_value_version(&mut bytes, version);
            }
            cluster.forward_frame(peers, &bytes)
        };
        match options.after {
            _ if peers == 0 => {}
            Some(after) => self.send_with_emit_dependencies(peers, after, send),
            None => send(&[]),
        }
    }

    /// Forwards an emit whose acknowledgements the peers collect. Returns the bitmask of those
    /// peers.
    pub(crate) fn forward_emit_with_ack(
        &self,
        cluster: &Cluster,
        request: &EmitRequest,
        call: RemoteAckRequest,
        options: ForwardOptions<'_>,
    ) -> u64 {
        let peers = self.interested_peer_mask(cluster, request, options.is_namespace_wide)
            & !peer_mask_from_names(cluster, options.skip_nodes);
        if peers != 0 {
            let (id, after) = (options.id, options.after.unwrap_or_default());
            self.send_with_emit_dependencies(peers, after, |after| {
                cluster.forward_frame(peers, &frame::encode(request, id, Some(call), after));
            });
        }
        peers
    }

    /// Records a commit in a room with members on `peers`, just before its emitter gets the result.
    pub(crate) fn record_recent_commit(&self, dependency: EmitDependency, peers: u64) {
        let now = Instant::now();
        self.removal_dependencies
            .lock()
            .add(dependency.clone(), peers, now);
        self.recent_commits.lock().add(dependency, peers, now);
    }

    /// Calls `send` with `after` plus the recent commits that no earlier call has listed, unless there
    /// are none. `send` must forward them to all peers.
    pub(crate) fn send_removal_dependencies(
        &self,
        after: &[EmitDependency],
        send: impl FnOnce(&[EmitDependency]),
    ) {
        // Held while sending, so that a concurrent removal cannot overtake the list.
        let mut commits = self.removal_dependencies.lock();
        let mut dependencies = commits.take_dependencies(u64::MAX, Instant::now());
        dependencies.extend_from_slice(after);
        if !dependencies.is_empty() {
            send(&dependencies);
        }
    }

    /// Calls `send` with the dependencies in `after` plus the recent commits that `peers` do not
    /// know of yet.
    fn send_with_emit_dependencies(
        &self,
        peers: u64,
        after: &[EmitDependency],
        send: impl FnOnce(&[EmitDependency]),
    ) {
        // A later removal needs these too: the emitter's tracker returns each only once, and
        // `record_recent_commit` may not have run yet.
        for dependency in after {
            self.removal_dependencies
                .lock()
                .add(dependency.clone(), peers, Instant::now());
        }
        let mut commits = self.recent_commits.lock();
        if commits.is_empty() {
            drop(commits);
            return send(after);
        }
        let mut dependencies = commits.take_dependencies(peers, Instant::now());
        dependencies.extend_from_slice(after);
        // Send under the lock, so that a concurrent emit that finds no dependencies left cannot
        // overtake this one.
        send(&dependencies);
    }

    /// Forwards an encoded message between linked servers to all other peers. Never blocks.
    pub(crate) fn forward_linked_server_message(&self, message: &[u8], skip_nodes: &[String]) {
        if let Some(cluster) = self.cluster() {
            cluster.forward_frame(!peer_mask_from_names(cluster, skip_nodes), message);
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

    /// Waits until `bytes` can be forwarded without dropping earlier frames, which slows a burst
    /// down. A peer that stays behind delays the senders only once.
    pub(crate) async fn wait_for_forward_capacity(&self, bytes: usize) {
        const POLL_INTERVAL: Duration = Duration::from_millis(2);
        const TIMEOUT: Duration = Duration::from_secs(3);
        let Some(cluster) = self.cluster() else {
            return;
        };
        let started_at = Instant::now();
        while !cluster.has_forward_capacity(bytes) {
            if self.is_forwarding_congested.load(Relaxed) {
                return;
            }
            if started_at.elapsed() >= TIMEOUT {
                self.is_forwarding_congested.store(true, Relaxed);
                return tracing::warn!(
                    "a node does not keep up; messages for it that exceed cluster.queue are dropped"
                );
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.is_forwarding_congested.store(false, Relaxed);
    }

    /// Returns the bitmask of peers that may have members in an emit's rooms.
    pub(crate) fn peer_mask_for_emit(&self, request: &EmitRequest) -> u64 {
        let cluster = self.cluster();
        cluster.map_or(0, |cluster| {
            self.interested_peer_mask(cluster, request, false)
        })
    }

    /// Returns the bitmask of peers that may have members in `room`, which must not be a socket id.
    pub(crate) fn peer_mask_for_room(&self, namespace: &str, room: &str) -> u64 {
        let cluster = self.cluster();
        cluster.map_or(0, |it| {
            it.interested_peer_mask(&[room_hash(namespace, room)])
        })
    }

    /// Returns the bitmask of peers that announced any of the rooms or that a socket id points to.
    fn interested_peer_mask(
        &self,
        cluster: &Cluster,
        request: &EmitRequest,
        is_namespace_wide: bool,
    ) -> u64 {
        let is_everywhere = is_namespace_wide
            || request
                .excluded_rooms
                .iter()
                .any(|it| it == EVERYWHERE_MARKER);
        let everybody = (request.rooms.is_empty() || is_everywhere).then_some(BROADCAST_ROOM);
        let rooms = request.rooms.iter().map(String::as_str).chain(everybody);
        let key = |room: &str| room_hash(&request.namespace, room);
        let mut peers = match &request.rooms[..] {
            [room] if !is_everywhere => cluster.recipient_mask(&[key(room)]),
            _ => cluster.recipient_mask(&rooms.map(key).collect::<Vec<_>>()),
        };
        for room in &request.rooms {
            if let Some(tag) = node_name_hash_of_socket_id(room) {
                for name in self.peers_by_name_hash(tag) {
                    peers |= cluster.mask_of_peer(&name);
                }
            }
        }
        peers
    }
}

/// Converts peer names to a bitmask.
fn peer_mask_from_names(cluster: &Cluster, names: &[impl AsRef<str>]) -> u64 {
    names
        .iter()
        .fold(0, |all, name| all | cluster.mask_of_peer(name.as_ref()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn emits_and_removals_do_not_take_each_others_dependencies() {
        let peers = Peers::default();
        let event = |log_seq| EmitDependency {
            room_key: "room".into(),
            log_seq,
        };
        let (mut by_emits, mut by_removals) = (Vec::new(), Vec::new());
        peers.record_recent_commit(event(1), 1);
        peers.send_removal_dependencies(&[], |it| by_removals.extend_from_slice(it));
        peers.record_recent_commit(event(2), 1);
        peers.send_with_emit_dependencies(1, &[event(3)], |it| by_emits.extend_from_slice(it));
        peers.send_removal_dependencies(&[], |it| by_removals.extend_from_slice(it));
        assert_eq!(by_emits, [1, 2, 3].map(event));
        assert_eq!(by_removals, by_emits);
    }
}
