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

use parking_lot::Mutex;
use tidings_common::tls::CertificateHolder;
use tidings_dataplane::{
    hub::{Hub, LocalNode},
    ingress::{relay::ClusterRelay, sender::OrderedSender},
};
use tidings_mongo::Mongo;

use crate::{
    acme::AcmeManager, auth::mongo_sessions::MongoSessionCache, hooks::Hooks,
    streams::StreamMetrics,
};

pub use tidings_dataplane::shard::context::NodePhase;

/// Shared state of a running node.
pub struct Node {
    pub(crate) local_node: Arc<LocalNode>,
    pub(crate) relay: Arc<ClusterRelay>,
    /// The application's MongoDB, if configured.
    pub(crate) mongo: Option<Mongo>,
    /// Cache of the sessions that the application stores in its MongoDB, if configured.
    pub(crate) mongo_sessions: Option<MongoSessionCache>,
    /// TLS certificate presented to clients.
    pub(crate) certificate: Arc<CertificateHolder>,
    /// ACME client that obtains the certificate, if configured.
    pub(crate) acme_client: Option<AcmeManager>,
    /// The application's webhooks.
    pub(crate) webhooks: Hooks,
    /// Address of the public listener, set once it is bound.
    pub(crate) public_addr: OnceLock<SocketAddr>,
    /// Metrics of each configured MongoDB change stream.
    pub(crate) change_stream_metrics: Vec<Arc<StreamMetrics>>,
    /// Changed settings that the last reload could not apply.
    pub(crate) settings_needing_restart: Mutex<Vec<String>>,
    /// Latest sample of the cluster's health, so that health checks need not wait.
    pub(crate) cluster_health: ClusterHealth,
}

/// Cluster faults as seen by this node.
#[derive(Debug, Default)]
pub(crate) struct ClusterHealth {
    /// Whether fewer nodes than a quorum are alive.
    pub(crate) has_no_quorum: AtomicBool,
    /// Whether recoverable events were recently rejected or not kept, or would be.
    pub(crate) are_commits_failing: AtomicBool,
    /// Whether a history was recently reset, or a room's feed interrupted.
    pub(crate) was_history_interrupted: AtomicBool,
    /// Whether a live cluster peer has had no connection with this node for several seconds.
    pub(crate) has_disconnected_peer: AtomicBool,
    /// Whether slots stay without an owner, or with several.
    pub(crate) has_unsettled_slots: AtomicBool,
    /// Whether a node that is linked both ways does not answer gossip.
    pub(crate) is_gossip_stuck: AtomicBool,
    /// Whether a node that this one reaches cannot connect back.
    pub(crate) is_not_dialable: AtomicBool,
}

impl Node {
    /// Returns the hub, which routes emits to the shards.
    pub fn hub(&self) -> &Hub {
        &self.local_node.hub
    }

    /// Returns a sender for the commands of one request or stream.
    pub fn new_sender(&self) -> OrderedSender {
        OrderedSender::new(self.local_node.clone())
    }

    /// Returns the relay, which reaches other nodes and queries sockets and rooms across the
    /// cluster.
    pub fn relay(&self) -> &Arc<ClusterRelay> {
        &self.relay
    }
}

/// Gives direct access to the node-local state in [`LocalNode`].
impl Deref for Node {
    type Target = LocalNode;

    fn deref(&self) -> &LocalNode {
        &self.local_node
    }
}
