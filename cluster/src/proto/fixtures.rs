//! Test fixtures. Nodes share one IP address and differ by port.

use std::net::SocketAddr;

use super::{GossipMember, Hello, NodeLifecycle, NodeSettings, PROTOCOL_VERSION};

pub(crate) fn test_address(port: u16) -> SocketAddr {
    ([10, 0, 0, 1], port).into()
}

pub(crate) fn test_settings(name: &str, port: u16, has_seeds: bool) -> NodeSettings {
    NodeSettings {
        name: name.into(),
        cluster_name: "test".into(),
        cluster_label: String::new(),
        generation: 10,
        address: test_address(port),
        empty_room_retention_ms: 100,
        has_seeds,
        may_start_alone: true,
        awaits_roster: false,
    }
}

pub(crate) fn test_hello(name: &str, generation: u64, port: u16) -> Hello {
    Hello {
        cluster_name: "test".into(),
        cluster_label: String::new(),
        protocol_version: PROTOCOL_VERSION,
        node_name: name.into(),
        generation,
        address: test_address(port),
        program_version: None,
    }
}

/// Returns the gossip record of a live node.
pub(crate) fn live_member(
    name: &str,
    generation: u64,
    port: u16,
    lifecycle: NodeLifecycle,
) -> GossipMember {
    GossipMember {
        name: name.into(),
        generation,
        address: test_address(port),
        lifecycle,
        is_alive: true,
        room_interest_summary: None,
    }
}
