//! The hello that nodes exchange first on a link, and the reasons to reject one.

use std::net::SocketAddr;
use std::sync::Arc;

/// Version of the protocol between nodes. Nodes with different versions do not link.
pub const PROTOCOL_VERSION: u32 = 1;

/// Protocol version sent by probes. It is always rejected, and the rejection proves that a node was
/// reached.
pub(crate) const PROBE_VERSION: u32 = 0;

/// Identity of one end of a link, sent before anything else.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Hello {
    /// The cluster's name. Nodes of other clusters are rejected.
    pub cluster: String,
    /// The sender's [`PROTOCOL_VERSION`].
    pub protocol: u32,
    /// The node's name, stable across restarts.
    pub name: Arc<str>,
    /// Number of this run of the node; increases with each restart.
    pub generation: u64,
    /// The node's advertised address, which may differ from the link's source address.
    pub address: SocketAddr,
}

/// Reason why a node rejects a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Rejection {
    /// The dialer belongs to another cluster.
    #[error("the dialing node belongs to another cluster")]
    WrongCluster,
    /// The dialer uses another protocol version.
    #[error("the dialing node uses cluster protocol version {theirs}, not {ours}")]
    VersionMismatch {
        /// Version of the rejecting node.
        ours: u32,
        /// Version of the rejected node.
        theirs: u32,
    },
    /// The node dialed itself, as happens when its own address is among the seeds.
    #[error("the node dialed itself")]
    SelfDial,
    /// Another node already uses the name.
    #[error("the node name is already used by the node at {address}")]
    NameTaken { address: SocketAddr },
    /// A later generation of the same node is known at the same address.
    #[error("a later generation ({known}) of the dialing node is known")]
    StaleGeneration { known: u64 },
}

impl Rejection {
    /// Returns whether the rejection persists until a configuration is changed.
    pub(crate) fn is_conflict(self) -> bool {
        !matches!(self, Self::SelfDial | Self::StaleGeneration { .. })
    }
}
