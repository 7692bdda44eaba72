//! Outbound side of the cluster: announces this node's interest in rooms and forwards its emits.
//!
//! `crate::ingress::relay` handles inbound traffic and all requests. Without a cluster, nothing is sent.
//!
//! | module | contents |
//! |---|---|
//! | `table` | what is known about each live or silent peer |
//! | `frame` | PURE: wire format of a forwarded emit |
//! | `commits` | PURE: recoverable events that peers must deliver before the next command |
//! | `flush` | waits until peers have applied what was forwarded |
//! | `forward` | forwards emits to interested peers |
//! | `forward_gate` | makes senders wait for room in the peers' queues |
//! | `lagging_rooms` | the rooms whose members on a peer do not keep up |
//! | `first_members` | conflated rooms whose latest value must be fetched from peers |
//! | `changed_values` | conflated rooms whose older values peers must drop |
//! | `room_classes` | PURE: which rooms are recoverable on peers |
//! | `clock` | the time that nodes agree on |
//! | `clock_offset` | PURE: how far a peer's system clock is from this node's |
//! | `server_directory` | the linked servers of all nodes |
//! | `sequence` | numbers what is sent to linked servers |

pub(crate) mod changed_values;
mod clock;
pub mod clock_offset;
mod commits;
mod first_members;
mod flush;
mod forward;
mod forward_gate;
pub(crate) mod frame;
mod lagging_rooms;
pub(crate) mod room_classes;
pub mod sequence;
pub mod server_directory;
mod table;

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use changed_values::ChangedValues;
use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use tidings_cluster::{
    Cluster, Peer,
    proto::{NodeLifecycle, RoomKey},
};
use tidings_common::clock::now_ms;
use tokio::{
    sync::{Notify, watch},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use crate::{cursor::room, ids::NodeBootHash};
pub use clock::ClusterClock;
use clock_offset::ClockOffset;
use commits::UnsentCommits;
use first_members::LatestValueFetchQueue;
pub(crate) use first_members::NamespacedRoom;
pub(crate) use forward::ForwardOptions;
pub(crate) use forward_gate::{Patience, QueueFull, Reservation};
use room_classes::RoomPattern;
use sequence::Sequencer;
use server_directory::ServerDirectory;
use table::PeerTable;

/// Maximum time that a client waits for peers to acknowledge its rooms. A healthy peer takes
/// milliseconds; gossip detects a dead or partitioned one within twice this time.
pub(crate) const ROOM_ANNOUNCEMENT_ACK_TIMEOUT: Duration = Duration::from_secs(1);

/// Handle to the other nodes of the cluster.
#[derive(Default)]
pub struct Peers {
    /// Set once at startup, if clustering is enabled.
    cluster: OnceLock<Cluster>,
    table: RwLock<PeerTable>,
    /// Orders conflated values and hook events across nodes.
    pub clock: ClusterClock,
    /// The linked servers of all nodes.
    pub server_directory: ServerDirectory,
    pub(crate) sequencer: Sequencer,
    pub(crate) changed_values: ChangedValues,
    pub(crate) latest_value_fetch_queue: LatestValueFetchQueue,
    forward_gate: forward_gate::ForwardGate,
    lagging_rooms: lagging_rooms::ReportedRooms,
    unsent_commits: Mutex<UnsentCommits>,
    flushes: watch::Sender<flush::Flushes>,
    /// Notified when peers acknowledge more interest announcements.
    notify_room_announcement_acked: Notify,
    /// Number of replies sent to clients before all peers had acknowledged their rooms.
    announcement_ack_timeout_count: AtomicU64,
    /// When a peer last left or failed, in Unix milliseconds, or 0.
    pub(crate) last_peer_down_at_ms: AtomicU64,
}

impl Peers {
    /// Attaches the cluster. Call before accepting clients.
    pub fn attach_cluster(&self, cluster: Cluster) {
        let _ = self.cluster.set(cluster);
    }

    /// Returns the cluster, if clustering is enabled.
    pub(crate) fn cluster(&self) -> Option<&Cluster> {
        self.cluster.get()
    }

    /// Returns whether the node is still joining, so that emits would not reach all peers.
    pub fn is_joining_cluster(&self) -> bool {
        let lifecycle = self.cluster().map(Cluster::lifecycle);
        lifecycle == Some(NodeLifecycle::Joining)
    }

    /// Announces a room's first member on this node. Returns the announcement's sequence number.
    pub(crate) fn announce_room_has_members(&self, namespace: &str, room: &str) -> u64 {
        self.cluster()
            .map_or(0, |cluster| cluster.join_room(room_hash(namespace, room)))
    }

    /// Announces to peers a room that is about to get members here, and returns the announcement's
    /// sequence number. If no member joins, the announcement expires after the same delay as for a
    /// room whose last member has left.
    pub(crate) fn announce_upcoming_room_join(&self, namespace: &str, room: &str) -> u64 {
        let interest_seq = self.announce_room_has_members(namespace, room);
        self.announce_room_is_empty(namespace, room);
        interest_seq
    }

    /// Withdraws interest in a room after its last member on this node has left.
    pub(crate) fn announce_room_is_empty(&self, namespace: &str, room: &str) {
        if let Some(cluster) = self.cluster() {
            cluster.leave_room(room_hash(namespace, room));
        }
    }

    /// Returns whether every ready peer has acknowledged the announcement `interest_seq`.
    pub(crate) fn is_room_announcement_acked(&self, interest_seq: u64) -> bool {
        match self.cluster() {
            Some(cluster) => interest_seq <= cluster.acked_join_seq(),
            None => true,
        }
    }

    /// Waits until peers have acknowledged all announcements so far, after which emits on any node
    /// reach the new members. Returns `false` after a timeout.
    pub(crate) async fn wait_for_all_announcement_acks(&self) -> bool {
        let seq = self.cluster().map_or(0, Cluster::last_room_change_seq);
        self.wait_for_room_announcement_ack(seq, ROOM_ANNOUNCEMENT_ACK_TIMEOUT)
            .await
    }

    /// Waits up to `limit` for every ready peer to acknowledge `interest_seq`. Returns whether they
    /// did.
    pub(crate) async fn wait_for_room_announcement_ack(
        &self,
        interest_seq: u64,
        limit: Duration,
    ) -> bool {
        let acked = async {
            loop {
                let notified = self.notify_room_announcement_acked.notified();
                if self.is_room_announcement_acked(interest_seq) {
                    return;
                }
                notified.await;
            }
        };
        timeout(limit, acked).await.is_ok()
    }

    /// Wakes the tasks that wait for peers to acknowledge an announcement.
    pub(crate) fn notify_room_announcement_acked(&self) {
        self.notify_room_announcement_acked.notify_waiters();
    }

    /// Counts a reply that was sent before all peers had acknowledged the client's rooms.
    pub(crate) fn record_announcement_ack_timeout(&self) {
        self.announcement_ack_timeout_count
            .fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of replies sent before all peers had acknowledged the client's rooms.
    pub fn announcement_ack_timeout_count(&self) -> u64 {
        self.announcement_ack_timeout_count.load(Ordering::Relaxed)
    }

    /// Returns whether any peer has members in a room.
    pub(crate) fn room_has_remote_members(&self, namespace: &str, room: &str) -> bool {
        self.peer_mask_for_room(namespace, room) != 0
    }

    /// Returns the live peer that holds the connections with this boot tag.
    pub(crate) fn peer_by_boot_hash(&self, boot: NodeBootHash) -> Option<Arc<str>> {
        self.table().live_peer_by_boot_hash(boot)
    }

    /// Returns the names of the live peers.
    pub fn live_peer_names(&self) -> Vec<Arc<str>> {
        self.cluster()
            .map(Cluster::live_peer_names)
            .unwrap_or_default()
    }

    /// Runs `work`, or returns `None` if `peer` goes down first.
    pub(crate) async fn run_while_peer_alive<T>(
        &self,
        peer: &Peer,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let gone = self.table().liveness_token(peer);
        let Some(gone) = gone else {
            // The link came up before gossip reported the peer.
            return Some(work.await);
        };
        gone.run_until_cancelled(work).await
    }

    /// Registers a live peer, replacing any earlier boot of it. Returns a token that is cancelled
    /// when it goes down.
    pub(crate) fn on_peer_up(&self, peer: Peer) -> CancellationToken {
        self.server_directory
            .update(|it| it.add_peer(&peer, Instant::now()));
        let token = self.table_mut().on_peer_up(peer, now_ms());
        self.latest_value_fetch_queue.request_refresh();
        token
    }

    /// Records what a peer has reported about itself.
    pub(crate) fn update_peer(
        &self,
        name: &Arc<str>,
        recoverable_rooms: Option<Vec<RoomPattern>>,
        forwarding_epoch: Option<(u64, u64)>,
    ) {
        if self
            .table_mut()
            .update(name, recoverable_rooms, forwarding_epoch, now_ms())
        {
            self.latest_value_fetch_queue.request_refresh();
        }
    }

    /// Returns the offset of a live peer's system clock, if the peer has reported its time.
    pub fn clock_offset(&self, name: &str) -> Option<ClockOffset> {
        self.table().clock_offset(name)
    }

    /// Records the offset of a peer's clock, and logs when it leaves or enters the supported range.
    pub(crate) fn record_clock_offset(&self, peer: &str, offset: ClockOffset) {
        let previous = self.table_mut().replace_clock_offset(peer, offset);
        match (
            previous.is_some_and(ClockOffset::is_excessive),
            offset.is_excessive(),
        ) {
            (false, true) => tracing::warn!(
                peer,
                "a peer's clock is {offset}, which can undo logouts and removals; synchronize the \
                 clocks of all nodes"
            ),
            (true, false) => tracing::info!(peer, "a peer's clock is in the supported range again"),
            _ => {}
        }
    }

    /// Marks a peer as silent.
    pub(crate) fn on_peer_down(&self, name: &str) {
        self.server_directory
            .update(|it| it.remove_peer(name, Instant::now()));
        self.table_mut().on_peer_down(name);
        self.last_peer_down_at_ms.store(now_ms(), Ordering::Relaxed);
        // Its last values may have reached only other nodes.
        self.latest_value_fetch_queue.request_refresh();
    }

    /// Forgets a silent peer for which frames are no longer queued.
    pub(crate) fn on_peer_expired(&self, name: &str) {
        self.table_mut().remove(name, now_ms());
        self.flushes.send_modify(|it| it.remove_peer(name));
    }

    pub(crate) fn table(&self) -> RwLockReadGuard<'_, PeerTable> {
        self.table.read()
    }

    pub(crate) fn table_mut(&self) -> RwLockWriteGuard<'_, PeerTable> {
        self.table.write()
    }
}

/// Returns the hash that identifies a room in the cluster.
pub(crate) fn room_hash(namespace: &str, room: &str) -> RoomKey {
    // A namespace ends at the first NUL.
    RoomKey::from_name(&room::room_log_key(namespace, room))
}
