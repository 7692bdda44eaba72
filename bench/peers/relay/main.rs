//! Baseline for a process between clients and their server: a TCP proxy that copies bytes without
//! parsing them.
//!
//! The latency it adds is the cost of the extra hop in each direction, a lower bound for any
//! gateway.
//!
//! `tidings-relay HOST:PORT` prints `{"port": …, "version": …}` once it listens. Any error closes
//! the connection: it is only for benchmarks.

use std::{
    env,
    io::{self, Read, Write},
    net::{Ipv4Addr, TcpListener, TcpStream},
    thread,
};

const COPY_BUFFER_BYTES: usize = 64 * 1024;

fn main() -> io::Result<()> {
    let server = env::args().nth(1).ok_or(io::ErrorKind::InvalidInput)?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let port = listener.local_addr()?.port();
    let version = env!("CARGO_PKG_VERSION");
    writeln!(
        io::stdout(),
        "{{\"port\":{port},\"version\":\"{version}\"}}"
    )?;
    for client in listener.incoming() {
        let (client, server) = (client?, TcpStream::connect(&server)?);
        let back = (server.try_clone()?, client.try_clone()?);
        thread::spawn(move || copy_stream(client, server));
        thread::spawn(move || copy_stream(back.0, back.1));
    }
    Ok(())
}

/// Copies bytes in one direction until EOF or an error.
fn copy_stream(mut from: TcpStream, mut to: TcpStream) -> io::Result<()> {
    to.set_nodelay(true)?;
    let mut buffer = vec![0; COPY_BUFFER_BYTES];
    loop {
        match from.read(&mut buffer)? {
            0 => return to.shutdown(std::net::Shutdown::Write),
            len => to.write_all(&buffer[..len])?,
        }
    }
}
