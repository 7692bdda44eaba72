//! The hello that nodes exchange first on a link, and the reasons to reject one.

use std::net::SocketAddr;
use std::sync::Arc;

/// Version of the protocol between nodes. Nodes with different versions do not link.
pub const PROTOCOL_VERSION: u32 = 1;

/// Protocol version sent by probes. It is always rejected, and the rejection proves that a node was
/// reached.
pub(crate) const PROBE_PROTOCOL_VERSION: u32 = 0;

/// The first message on a link, in which each end identifies itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Hello {
    /// The cluster's name. Nodes of other clusters are rejected.
    pub cluster_name: String,
    /// The cluster's label. It is empty if the sender has none.
    pub cluster_label: String,
    /// The sender's [`PROTOCOL_VERSION`].
    pub protocol_version: u32,
    /// The node's name, stable across restarts.
    pub node_name: Arc<str>,
    /// Generation of the node, which increases with each restart.
    pub generation: u64,
    /// The node's advertised address, which may differ from the link's source address.
    pub address: SocketAddr,
    /// The version of the sender's program. Probes and versions before 0.5 send none.
    pub program_version: Option<Arc<str>>,
}

impl Hello {
    /// Returns whether the sender may be a member of this cluster. A missing label matches any, so
    /// that a running cluster can get its label one node at a time.
    pub(crate) fn matches_cluster(&self, name: &str, label: &str) -> bool {
        let is_label_missing = self.cluster_label.is_empty() || label.is_empty();
        self.cluster_name == name && (is_label_missing || self.cluster_label == label)
    }
}

/// Reason why a node rejects a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LinkRejection {
    /// The dialer belongs to another cluster.
    #[error("the dialing node belongs to another cluster")]
    WrongCluster,
    /// The dialer uses another protocol version.
    #[error(
        "the dialing node uses cluster protocol version {rejected_node_version}, not {rejecting_node_version}"
    )]
    VersionMismatch {
        /// Version of the rejecting node.
        rejecting_node_version: u32,
        /// Version of the rejected node.
        rejected_node_version: u32,
    },
    /// The node dialed itself, as happens when its own address is among the seeds.
    #[error("the node dialed itself")]
    SelfDial,
    /// Another node already uses the name.
    #[error("the node name is already used by the node at {holder_address}")]
    NameTaken { holder_address: SocketAddr },
    /// A later generation of the same node is known at the same address.
    #[error("a later generation ({latest_known_generation}) of the dialing node is known")]
    StaleGeneration { latest_known_generation: u64 },
}

impl LinkRejection {
    /// Returns whether the rejection is caused by conflicting configuration, so that retrying does
    /// not help.
    pub(crate) fn is_config_conflict(self) -> bool {
        !matches!(self, Self::SelfDial | Self::StaleGeneration { .. })
    }
}
