//! Settings and shared state of the public listener, and its entry point on the shards.

use std::{
    net::{SocketAddr, TcpStream},
    rc::Rc,
    sync::Arc,
};

use super::{
    body_budget::BodyBudget, client_ip::TrustedProxies, origin::OriginPolicy, public::AppRoutes,
    serve,
};
use crate::{
    config::Transports,
    handler::Handler,
    node::Node,
    reloadable::Reloadable,
    shard::{command::Ingress, thread::Shard},
};

/// Settings of the public listener that only a restart can change.
#[derive(Clone, Debug)]
pub(crate) struct PublicSettings {
    pub(crate) transports: Transports,
    /// URL path of Socket.IO. Starts and ends with `/`.
    pub(crate) path: String,
    /// URL path of raw Engine.IO, for conformance tests only.
    pub(crate) raw_path: Option<String>,
    /// Maximum size of a request head.
    pub(crate) max_header_bytes: usize,
}

/// Rules for which clients may connect. Can be changed by a reload.
#[derive(Clone, Debug)]
pub(crate) struct AccessPolicy {
    /// Maximum number of Engine.IO connections on this node.
    pub(crate) max_connections: usize,
    /// Whether the per-address connection rate limit is off when any namespace is linked.
    pub(crate) skip_ip_limit_if_linked: bool,
    /// Proxies whose forwarding headers are trusted.
    pub(crate) trusted_proxies: TrustedProxies,
    /// Whether trusted proxies send a PROXY protocol header.
    pub(crate) proxy_protocol: bool,
    /// Cross-site origins that may connect.
    pub(crate) origins: OriginPolicy,
}

impl AccessPolicy {
    /// Returns whether the per-address connection rate limit applies.
    pub(crate) fn limits_by_ip(&self, handler: &dyn Handler) -> bool {
        !self.skip_ip_limit_if_linked || !handler.has_linked_namespaces()
    }
}

/// State of the public listener, shared by all shards.
pub(crate) struct PublicState {
    pub(crate) node: Arc<Node>,
    pub(crate) settings: PublicSettings,
    pub(crate) access: Reloadable<AccessPolicy>,
    /// Public routes other than Socket.IO and health checks.
    pub(crate) routes: Arc<dyn AppRoutes>,
    /// Memory budget for the bodies that clients POST.
    pub(crate) body_budget: BodyBudget,
}

/// The public listener's state, together with the shard that is serving a connection.
#[derive(Clone)]
pub(crate) struct PublicContext {
    pub(crate) state: Arc<PublicState>,
    pub(crate) shard: Rc<Shard>,
}

impl PublicState {
    /// Creates the state for a node's public listener.
    pub(crate) fn new(
        node: Arc<Node>,
        settings: PublicSettings,
        access: Reloadable<AccessPolicy>,
        routes: Arc<dyn AppRoutes>,
    ) -> Self {
        Self {
            body_budget: BodyBudget::new(node.settings.max_payload_bytes),
            node,
            settings,
            access,
            routes,
        }
    }

    /// Spawns a task on `shard` that serves an accepted connection.
    pub(crate) fn serve(
        self: &Arc<Self>,
        shard: &Rc<Shard>,
        stream: TcpStream,
        address: SocketAddr,
        ingress: Ingress,
    ) {
        let ctx = PublicContext {
            state: self.clone(),
            shard: shard.clone(),
        };
        tokio::task::spawn_local(serve::serve_connection(ctx, stream, address, ingress));
    }
}
