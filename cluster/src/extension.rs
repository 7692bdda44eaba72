//! A protocol of the program's own among the nodes. Links carry its frames, and gossip its texts. The cluster reads
//! neither, but for the ids by which it is told that a node is gone for good.

use std::{collections::BTreeMap, io, sync::Arc};

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, watch};

use crate::{Cluster, proto::Lifecycle};

/// What gossip tells of a node for its extension: names and values, in the order in which others learn them.
pub type GossipEntries = Vec<(String, String)>;

/// The name of the text that says whose data a node has.
pub const DATA_ID_KEY: &str = "id";
/// The same of a node that has left for good.
pub const LAST_DATA_ID_KEY: &str = "last-id";
/// Begins the name of a text that says that data of this id will not come back: its node is not shown any more.
pub const FORGOTTEN_KEY_PREFIX: &str = "forgotten/";

/// One node's part in the protocol.
pub trait Extension: Send + Sync + 'static {
    /// What is said first on each new link to a peer, as [`framed`](crate::framed) makes it.
    fn initial_frames(&self) -> Vec<Bytes>;

    /// Hears one link from a peer.
    fn listener(&self, peer: &str) -> Box<dyn FrameListener>;
}

/// Hears what one link brings, in order.
pub trait FrameListener: Send {
    /// Takes a frame. The permit bounds what waits, and is to be kept until the frame is done with. False if no more
    /// is to be read; an error breaks the link.
    fn on_frame(&mut self, frame: Bytes, permit: OwnedSemaphorePermit) -> io::Result<bool>;
}

/// A live peer, with what gossip tells of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerGossip {
    /// Its name.
    pub name: Arc<str>,
    /// How far its life in the cluster has come.
    pub lifecycle: Lifecycle,
    /// What is told for its extension.
    pub entries: BTreeMap<String, String>,
}

impl Cluster {
    /// From now on the links carry an extension; with none, they do not any more.
    pub fn set_extension(&self, extension: Option<Arc<dyn Extension>>) {
        self.core.set_extension(extension);
    }

    /// What gossip tells of this node for the extension, from now on.
    pub fn set_gossip_entries(&self, entries: GossipEntries) {
        let entries = Some(Arc::new(entries));
        self.core
            .local_state
            .send_modify(|own| own.entries = entries);
    }

    /// What gossip tells of the live peers, by their names.
    pub fn watch_peer_gossip(&self) -> watch::Receiver<Arc<Vec<PeerGossip>>> {
        self.core.peer_gossip.subscribe()
    }

    /// Queues a frame of the extension for a peer, if it is there, as [`framed`](crate::framed) makes it. It may get lost.
    pub fn send_frame(&self, peer: &str, frame: Bytes) {
        self.core.send_extension(peer, frame);
    }

    /// Frames of the extension that gave way as a peer did not keep up.
    pub fn dropped_extension_frames(&self) -> u64 {
        let dropped = &self.core.metrics.extension_dropped;
        dropped.load(std::sync::atomic::Ordering::Relaxed)
    }
}
