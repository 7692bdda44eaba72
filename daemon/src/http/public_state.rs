//! Settings and shared state of the public listener, and its entry point on the shards.

use std::{
    net::{SocketAddr, TcpStream},
    rc::Rc,
    sync::Arc,
};

use tidings_common::reloadable::Reloadable;
use tidings_config::EnabledTransports;
use tidings_dataplane::{
    handler::ApplicationHandler,
    shard::{command::ListenerKind, thread::Shard},
};
use tokio::task::spawn_local;

use super::{
    body_budget::BodyMemoryBudget, client_ip::TrustedProxies, origin::OriginPolicy,
    public::AppRoutes, serve,
};
use crate::node::Node;

/// Settings of the public listener that only a restart can change.
#[derive(Clone, Debug)]
pub(crate) struct PublicListenerSettings {
    pub(crate) transports: EnabledTransports,
    /// URL path of Socket.IO. Starts and ends with `/`.
    pub(crate) socket_io_path: String,
    /// URL path of Server-Sent Events, unless they are disabled.
    pub(crate) sse_path: Option<String>,
    /// URL path of raw Engine.IO, for conformance tests only.
    pub(crate) raw_engine_io_path: Option<String>,
    /// Maximum size of a request head.
    pub(crate) max_header_bytes: usize,
}

/// Rules for which clients may connect. Can be changed by a reload.
#[derive(Clone, Debug)]
pub(crate) struct AccessPolicy {
    /// Maximum number of Engine.IO connections on this node.
    pub(crate) max_connections: usize,
    /// Whether the per-address connection rate limit is off when any namespace is linked.
    pub(crate) linked_servers_disable_ip_limit: bool,
    /// Proxies whose forwarding headers are trusted.
    pub(crate) trusted_proxies: TrustedProxies,
    /// Whether trusted proxies send a PROXY protocol header.
    pub(crate) expects_proxy_protocol: bool,
    /// Cross-site origins that may connect.
    pub(crate) origin_policy: OriginPolicy,
}

impl AccessPolicy {
    /// Returns whether the per-address connection rate limit applies.
    pub(crate) fn applies_ip_rate_limit(&self, handler: &dyn ApplicationHandler) -> bool {
        !self.linked_servers_disable_ip_limit || !handler.has_linked_namespaces()
    }
}

/// State of the public listener, shared by all shards.
pub(crate) struct PublicListenerState {
    pub(crate) node: Arc<Node>,
    pub(crate) settings: PublicListenerSettings,
    pub(crate) access_policy: Reloadable<AccessPolicy>,
    /// Public routes other than Socket.IO and health checks.
    pub(crate) app_routes: Arc<dyn AppRoutes>,
    /// Memory budget for the bodies that clients POST.
    pub(crate) body_memory_budget: BodyMemoryBudget,
}

/// The public listener's state, together with the shard that is serving a connection.
#[derive(Clone)]
pub(crate) struct PublicConnectionContext {
    pub(crate) listener_state: Arc<PublicListenerState>,
    pub(crate) shard: Rc<Shard>,
    /// Whether the connection has a descriptor that clients may not keep.
    pub(crate) serves_only_health: bool,
}

impl PublicListenerState {
    /// Creates the state for a node's public listener.
    pub(crate) fn new(
        node: Arc<Node>,
        settings: PublicListenerSettings,
        access_policy: Reloadable<AccessPolicy>,
        app_routes: Arc<dyn AppRoutes>,
    ) -> Self {
        Self {
            body_memory_budget: BodyMemoryBudget::new(
                node.settings.max_payload_bytes,
                node.memory_budget.limit_bytes(),
            ),
            node,
            settings,
            access_policy,
            app_routes,
        }
    }

    /// Spawns a task on `shard` that serves an accepted connection.
    pub(crate) fn spawn_connection_task(
        self: &Arc<Self>,
        shard: &Rc<Shard>,
        stream: TcpStream,
        address: SocketAddr,
        ingress: ListenerKind,
    ) {
        let ctx = PublicConnectionContext {
            listener_state: self.clone(),
            shard: shard.clone(),
            serves_only_health: ingress == ListenerKind::TcpAtFileLimit,
        };
        match ctx.serves_only_health {
            true => spawn_local(serve::serve_health_check(ctx, stream, address)),
            false => spawn_local(serve::serve_connection(ctx, stream, address, ingress)),
        };
    }
}
