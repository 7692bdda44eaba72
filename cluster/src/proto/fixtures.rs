//! Test fixtures. Nodes share one IP address and differ by port.

use std::net::SocketAddr;

use super::{GossipMember, Hello, Lifecycle, NodeSettings, PROTOCOL_VERSION};

pub(crate) fn test_address(port: u16) -> SocketAddr {
    ([10, 0, 0, 1], port).into()
}

pub(crate) fn settings(name: &str, port: u16, has_seeds: bool) -> NodeSettings {
    NodeSettings {
        name: name.into(),
        cluster: "test".into(),
        generation: 10,
        address: test_address(port),
        linger_ms: 100,
        has_seeds,
        may_be_alone: true,
    }
}

pub(crate) fn hello(name: &str, generation: u64, port: u16) -> Hello {
    Hello {
        cluster: "test".into(),
        protocol: PROTOCOL_VERSION,
        name: name.into(),
        generation,
        address: test_address(port),
    }
}

/// Returns the gossip record of a live node.
pub(crate) fn live_member(
    name: &str,
    generation: u64,
    port: u16,
    lifecycle: Lifecycle,
) -> GossipMember {
    GossipMember {
        name: name.into(),
        generation,
        address: test_address(port),
        lifecycle,
        alive: true,
        interest: None,
    }
}
