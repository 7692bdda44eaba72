//! What the public listener goes by, and where it meets the shards.

use std::{
    net::{SocketAddr, TcpStream},
    rc::Rc,
    sync::Arc,
};

use super::{body_budget::Bodies, client_ip::Trust, origin::OriginPolicy, public::Routes, serve};
use crate::{
    config::Transports,
    handler::Handler,
    node::Node,
    reloadable::Live,
    shard::{command::Way, thread::Shard},
};

/// What of the configuration holds until the next start.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) transports: Transports,
    /// Where Socket.IO lives; begins and ends in `/`.
    pub(crate) path: String,
    /// Where raw Engine.IO lives, for conformance tests only.
    pub(crate) raw_path: Option<String>,
    /// Bytes in the head of a request.
    pub(crate) header: usize,
}

/// Whom the node lets in; a reload may change it.
#[derive(Clone, Debug)]
pub(crate) struct Access {
    /// Engine.IO connections on this node.
    pub(crate) connections: usize,
    /// Whether no address is held to a limit where namespaces are linked.
    pub(crate) spares_linked: bool,
    /// Who is believed about where a request came from.
    pub(crate) trust: Trust,
    /// Whether these name the client by the PROXY protocol.
    pub(crate) proxy_protocol: bool,
    /// Pages of other hosts that may connect.
    pub(crate) origins: OriginPolicy,
}

impl Access {
    /// Whether each address may open only so many connections.
    pub(crate) fn limits_addresses(&self, handler: &dyn Handler) -> bool {
        !self.spares_linked || !handler.expects_backends()
    }
}

/// The public listener.
pub(crate) struct Front {
    pub(crate) node: Arc<Node>,
    pub(crate) settings: Settings,
    pub(crate) access: Live<Access>,
    /// Public routes beside Socket.IO and health.
    pub(crate) routes: Arc<dyn Routes>,
    /// Room for what clients post.
    pub(crate) bodies: Bodies,
}

/// The public listener as one shard serves it.
#[derive(Clone)]
pub(crate) struct Entrance {
    pub(crate) front: Arc<Front>,
    pub(crate) shard: Rc<Shard>,
}

impl Front {
    /// A listener of a node.
    pub(crate) fn new(
        node: Arc<Node>,
        settings: Settings,
        access: Live<Access>,
        routes: Arc<dyn Routes>,
    ) -> Self {
        Self {
            bodies: Bodies::new(node.settings.payload),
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
        way: Way,
    ) {
        let entrance = Entrance {
            front: self.clone(),
            shard: shard.clone(),
        };
        tokio::task::spawn_local(serve::connection(entrance, stream, address, way));
    }
}
