//! A complete node: the data plane and hub ([`LocalNode`]), the relay to other nodes, and
//! supporting services.
//!
//! Used by the operator APIs and by the wiring. Other components receive only the parts that they
//! need.

use std::{
    net::SocketAddr,
    ops::Deref,
    sync::{Arc, OnceLock, atomic::AtomicBool},
};

use tidings_storage::mongo::Mongo;

use crate::{
    acme::Acme,
    app::mongo_sessions::MongoSessionCache,
    hooks::Hooks,
    hub::{Hub, LocalNode},
    relay::Relay,
    streams::StreamMetrics,
    tls::Certificate,
};

pub use crate::shard::context::Phase;

/// Shared state of a running node.
pub struct Node {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) relay: Arc<Relay>,
    /// The application's MongoDB, if configured.
    pub(crate) mongo: Option<Mongo>,
    /// Sessions that the application stores in that MongoDB.
    pub(crate) mongo_sessions: Option<MongoSessionCache>,
    /// TLS certificate presented to clients.
    pub(crate) certificate: Arc<Certificate>,
    /// ACME client that obtains the certificate, if configured.
    pub(crate) acme: Option<Acme>,
    /// The application's webhooks.
    pub(crate) hooks: Hooks,
    /// Address of the public listener, set once it accepts clients.
    pub(crate) public_addr: OnceLock<SocketAddr>,
    /// Metrics of each configured MongoDB change stream.
    pub(crate) streams: Vec<Arc<StreamMetrics>>,
    /// Latest sample of the cluster's health, so that health checks need not wait.
    pub(crate) cluster_health: ClusterHealth,
}

/// Cluster faults as seen by this node.
#[derive(Debug, Default)]
pub(crate) struct ClusterHealth {
    /// Fewer nodes than a quorum are alive.
    pub(crate) has_no_quorum: AtomicBool,
    /// Recoverable events have not been committed by a quorum for several seconds.
    pub(crate) is_not_committing: AtomicBool,
    /// A live peer has had no link for several seconds.
    pub(crate) has_unlinked_peer: AtomicBool,
}

impl Node {
    /// Returns the hub, which routes emits to the shards.
    pub fn hub(&self) -> &Hub {
        &self.local.hub
    }

    /// Returns the relay, which reaches other nodes and queries sockets and rooms across the
    /// cluster.
    pub fn relay(&self) -> &Arc<Relay> {
        &self.relay
    }
}

/// Gives direct access to the node-local state in [`LocalNode`].
impl Deref for Node {
    type Target = LocalNode;

    fn deref(&self) -> &LocalNode {
        &self.local
    }
}
