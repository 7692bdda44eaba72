//! Allocates ports for processes that must restart on the same address.

use std::net::{TcpListener, UdpSocket};
use std::sync::atomic::{AtomicU32, Ordering};

/// Returns a loopback port that is free for TCP and UDP. It is below the ephemeral range, so the
/// kernel does not assign it to another socket while its owner is down.
pub fn find_free_port() -> u16 {
    const FIRST_PORT: u32 = 20_000;
    const PORT_COUNT: u32 = 12_000;
    static NEXT_PORT_OFFSET: AtomicU32 = AtomicU32::new(0);
    // Concurrent test binaries start at different offsets.
    let start = std::process::id() % 120 * 100;
    let port = (0..PORT_COUNT).find_map(|_| {
        let port = FIRST_PORT
            + start.wrapping_add(NEXT_PORT_OFFSET.fetch_add(1, Ordering::Relaxed)) % PORT_COUNT;
        let port = u16::try_from(port).expect("port is below 32,000");
        let address = ("127.0.0.1", port);
        let is_free = TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok();
        is_free.then_some(port)
    });
    port.expect("no free port")
}

/// Returns `127.0.0.1:PORT` with a port from [`find_free_port`].
pub fn free_loopback_address() -> String {
    format!("127.0.0.1:{}", find_free_port())
}
