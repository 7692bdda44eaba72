//! Nodes for tests: each is at a port of its own.

use std::net::SocketAddr;

use super::{Gossiped, Hello, Lifecycle, PROTOCOL, Settings};

pub(crate) fn at(port: u16) -> SocketAddr {
    ([10, 0, 0, 1], port).into()
}

pub(crate) fn settings(name: &str, port: u16, has_seeds: bool) -> Settings {
    Settings {
        name: name.into(),
        cluster: "test".into(),
        generation: 10,
        address: at(port),
        linger_ms: 100,
        has_seeds,
        may_be_alone: true,
    }
}

pub(crate) fn hello(name: &str, generation: u64, port: u16) -> Hello {
    Hello {
        cluster: "test".into(),
        protocol: PROTOCOL,
        name: name.into(),
        generation,
        address: at(port),
    }
}

/// What gossip says of one that is alive.
pub(crate) fn seen(name: &str, generation: u64, port: u16, lifecycle: Lifecycle) -> Gossiped {
    Gossiped {
        name: name.into(),
        generation,
        address: at(port),
        lifecycle,
        alive: true,
        interest: None,
    }
}
