//! A whole node: its data plane and switchboard ([`Local`]), the way to the others, and what stands
//! beside them. For what operators see and do, and for the wiring; each other part takes what it needs.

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

/// One node.
pub struct Node {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) relay: Arc<Relay>,
    /// The MongoDB that an application shares, if there is one.
    pub(crate) mongo: Option<Mongo>,
    /// The logins that it keeps there.
    pub(crate) mongo_sessions: Option<MongoSessionCache>,
    /// The certificate that clients are shown.
    pub(crate) certificate: Arc<Certificate>,
    /// Gets it from a CA, if it comes from one.
    pub(crate) acme: Option<Acme>,
    /// URLs of an application that are told of clients.
    pub(crate) hooks: Hooks,
    /// Where clients reach it, once they do.
    pub(crate) public_addr: OnceLock<SocketAddr>,
    /// What was done with each stream of the configuration.
    pub(crate) streams: Vec<Arc<StreamMetrics>>,
    /// The latest findings about the cluster, for health checks that must not wait.
    pub(crate) cluster_health: ClusterHealth,
}

/// Faults of the cluster as one node sees them.
#[derive(Debug, Default)]
pub(crate) struct ClusterHealth {
    /// Fewer nodes than a quorum are alive.
    pub(crate) has_no_quorum: AtomicBool,
    /// Recoverable events have not been kept for some seconds.
    pub(crate) is_not_committing: AtomicBool,
    /// A live peer has lacked a link for some seconds.
    pub(crate) has_unlinked_peer: AtomicBool,
}

impl Node {
    /// The switchboard.
    pub fn hub(&self) -> &Hub {
        &self.local.hub
    }

    /// The way to the other nodes, and to the whole cluster's sockets and rooms.
    pub fn relay(&self) -> &Arc<Relay> {
        &self.relay
    }
}

/// See [`Local`].
impl Deref for Node {
    type Target = LocalNode;

    fn deref(&self) -> &LocalNode {
        &self.local
    }
}
