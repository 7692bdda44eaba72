//! The least that a process between clients and their server can do: it hands bytes on, one way and the
//! other, and looks at none. What an answer takes longer by way of it is the price of the two hops; no
//! server that stands there can be quicker.
//!
//! `tidings-relay HOST:PORT` prints `{"port": …, "version": …}` once it serves. Errors end a connection:
//! it is for measuring only.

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

/// One way, until one of them ends.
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
