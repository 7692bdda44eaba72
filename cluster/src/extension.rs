//! Extension point for an application-defined protocol between nodes.
//!
//! Links carry the extension's frames, and gossip carries its key-value entries. The cluster
//! interprets neither, except for the data ids that mark a node as permanently removed.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, watch};

use crate::{Cluster, proto::NodeLifecycle};

/// Key-value pairs that a node gossips for its extension, in the order in which peers learn them.
pub type GossipEntries = Vec<(String, String)>;

/// Gossip key under which a node publishes its data id, which identifies the stored data that it
/// holds.
pub const DATA_ID_GOSSIP_KEY: &str = "id";
/// Gossip key for the data id of a node that has left permanently.
pub const DEPARTED_DATA_ID_GOSSIP_KEY: &str = "last-id";
/// Prefix of a gossip key that marks a data id as permanently gone. The node that held the data is
/// no longer shown in the cluster status.
pub const FORGOTTEN_DATA_ID_KEY_PREFIX: &str = "forgotten/";

/// Selects one of a link's two streams of extension frames. Each keeps its frames in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// Shares the link with forwarded frames and requests.
    Normal,
    /// Gets only the bandwidth that other streams leave.
    Bulk,
}

impl Priority {
    /// Both priorities, highest first.
    pub const ALL: [Self; 2] = [Self::Normal, Self::Bulk];
}

/// An application-defined protocol between nodes, whose frames the cluster's links carry without
/// interpreting them.
pub trait ProtocolExtension: Send + Sync + 'static {
    /// Returns the frames to send first on each new stream to a peer, encoded by
    /// [`encode_length_prefixed`](crate::encode_length_prefixed).
    fn initial_frames(&self, priority: Priority) -> Vec<Bytes>;

    /// Creates the listener for one inbound stream from `peer`.
    fn create_frame_listener(&self, peer: &str) -> Box<dyn FrameListener>;
}

/// Receives the extension frames of one stream, in order.
pub trait FrameListener: Send {
    /// Handles frames that arrived together. They share one buffer, so whatever is kept must be
    /// copied. `permit` bounds the buffered bytes and must be held until they have been processed.
    ///
    /// An error breaks the link.
    fn on_frames(&mut self, frames: Vec<Bytes>, permit: OwnedSemaphorePermit) -> io::Result<()>;
}

/// A live peer and the entries that it gossips for its extension.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerGossip {
    /// The peer's node name.
    pub name: Arc<str>,
    /// Identifies this run of the peer.
    pub generation: u64,
    /// The peer's lifecycle state.
    pub lifecycle: NodeLifecycle,
    /// Key-value pairs that the peer publishes for its extension.
    pub entries: BTreeMap<String, String>,
}

impl Cluster {
    /// Attaches an extension to the links, or detaches it with `None`.
    pub fn set_protocol_extension(&self, extension: Option<Arc<dyn ProtocolExtension>>) {
        self.core.set_extension(extension);
    }

    /// Replaces the entries that this node gossips for its extension.
    pub fn set_gossip_entries(&self, entries: GossipEntries) {
        let entries = Some(Arc::new(entries));
        self.core
            .local_gossip_state
            .send_modify(|own| own.extension_entries = entries);
    }

    /// Subscribes to the extension entries of the live peers, ordered by name.
    pub fn watch_peer_gossip(&self) -> watch::Receiver<Arc<Vec<PeerGossip>>> {
        self.core.peer_gossip.subscribe()
    }

    /// Returns whether this run of a peer has announced its shutdown.
    pub fn has_peer_left(&self, name: &str, generation: u64) -> bool {
        self.core.departed_nodes().has_left(name, generation)
    }

    /// Queues one or more extension frames, each encoded by
    /// [`encode_length_prefixed`](crate::encode_length_prefixed), for a linked peer. Delivery is
    /// not guaranteed.
    pub fn send_extension_frame(&self, peer: &str, priority: Priority, frame: Bytes) {
        self.core.send_extension_frame(peer, priority, frame);
    }

    /// Returns the current round-trip time to a linked peer.
    pub fn round_trip_time(&self, peer: &str) -> Option<Duration> {
        self.core.round_trip_time(peer)
    }

    /// Returns the number of batches of extension frames dropped because a peer did not keep up.
    pub fn dropped_extension_frame_count(&self) -> u64 {
        let dropped = &self.core.metrics.dropped_extension_frames;
        dropped.load(std::sync::atomic::Ordering::Relaxed)
    }
}
