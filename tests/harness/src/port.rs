//! Allocates ports for processes that must restart on the same address.

use std::net::{TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::Mutex;

/// Ports for tests. They are below the ephemeral range, so the kernel does not assign one to another
/// socket while its owner is down.
const PORTS: Range<u16> = 20_000..32_000;
const BLOCK_SIZE: u16 = 100;

/// Returns a loopback port that is free for TCP and UDP. No other test gets it, in this process or
/// in another.
pub fn find_free_port() -> u16 {
    static UNUSED_PORTS: Mutex<Range<u16>> = Mutex::new(0..0);
    let mut unused = UNUSED_PORTS.lock().expect("no free port");
    loop {
        match unused.find(|port| is_free(*port)) {
            Some(port) => return port,
            None => *unused = reserve_block(),
        }
    }
}

/// Reserves a block of ports until this process exits. The lock is a listener on its first port.
fn reserve_block() -> Range<u16> {
    let lock = |first: &u16| {
        let socket = TcpListener::bind(("127.0.0.1", *first));
        socket.map(std::mem::forget).is_ok()
    };
    let first = PORTS.step_by(BLOCK_SIZE.into()).find(lock);
    let first = first.expect("all ports are reserved");
    first + 1..first + BLOCK_SIZE
}

fn is_free(port: u16) -> bool {
    let address = ("127.0.0.1", port);
    TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok()
}

/// Returns `127.0.0.1:PORT` with a port from [`find_free_port`].
pub fn free_loopback_address() -> String {
    format!("127.0.0.1:{}", find_free_port())
}
