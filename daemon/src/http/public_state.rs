//! What the public listener goes by, and where it meets the shards.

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

/// What of the configuration holds until the next start.
#[derive(Clone, Debug)]
pub(crate) struct PublicSettings {
    pub(crate) transports: Transports,
    /// Where Socket.IO lives; begins and ends in `/`.
    pub(crate) path: String,
    /// Where raw Engine.IO lives, for conformance tests only.
    pub(crate) raw_path: Option<String>,
    /// Bytes in the head of a request.
    pub(crate) max_header_bytes: usize,
}

/// Whom the node lets in; a reload may change it.
#[derive(Clone, Debug)]
pub(crate) struct AccessPolicy {
    /// Engine.IO connections on this node.
    pub(crate) max_connections: usize,
    /// Whether no address is held to a limit where namespaces are linked.
    pub(crate) skip_ip_limit_if_linked: bool,
    /// Who is believed about where a request came from.
    pub(crate) trusted_proxies: TrustedProxies,
    /// Whether these name the client by the PROXY protocol.
    pub(crate) proxy_protocol: bool,
    /// Pages of other hosts that may connect.
    pub(crate) origins: OriginPolicy,
}

impl AccessPolicy {
    /// Whether each address may open only so many connections.
    pub(crate) fn limits_by_ip(&self, handler: &dyn Handler) -> bool {
        !self.skip_ip_limit_if_linked || !handler.has_linked_namespaces()
    }
}

/// The public listener.
pub(crate) struct PublicState {
    pub(crate) node: Arc<Node>,
    pub(crate) settings: PublicSettings,
    pub(crate) access: Reloadable<AccessPolicy>,
    /// Public routes beside Socket.IO and health.
    pub(crate) routes: Arc<dyn AppRoutes>,
    /// Room for what clients post.
    pub(crate) body_budget: BodyBudget,
}

/// The public listener as one shard serves it.
#[derive(Clone)]
pub(crate) struct PublicContext {
    pub(crate) state: Arc<PublicState>,
    pub(crate) shard: Rc<Shard>,
}

impl PublicState {
    /// A listener of a node.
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

    /// Serves an accepted connection on its shard.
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
