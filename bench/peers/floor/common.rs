//! The listener and the encoding that both baseline servers use.

use std::{
    io::{self, Write},
    net::{Ipv4Addr, SocketAddr},
};

use mio::{Interest, Poll, Token, net::TcpListener};
use socket2::{Domain, Socket, Type};

pub(crate) const LISTENER: Token = Token(usize::MAX);
const BACKLOG: i32 = 4096;

/// Listens on a free loopback port, and prints `{"port": …, "version": …}`.
pub(crate) fn listen(poll: &Poll) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into())?;
    socket.listen(BACKLOG)?;
    let mut listener = TcpListener::from_std(socket.into());
    poll.registry()
        .register(&mut listener, LISTENER, Interest::READABLE)?;
    let port = listener.local_addr()?.port();
    let version = env!("CARGO_PKG_VERSION");
    writeln!(
        io::stdout(),
        "{{\"port\": {port}, \"version\": \"{version}\"}}"
    )?;
    Ok(listener)
}

/// Builds the response to a WebSocket upgrade, followed by Engine.IO's open packet.
pub(crate) fn upgrade_response() -> Vec<u8> {
    let head = b"HTTP/1.1 101 Switching Protocols\r\n\r\n";
    [head, &frame(r#"0{"sid":"floor"}"#)[..]].concat()
}

/// Builds the event packet from an emit's `data`, which the load generator puts last in the body.
pub(crate) fn event(request: &str) -> String {
    let data = request
        .split_once("\"data\":")
        .map_or("null}", |(_, data)| data.trim_end());
    format!("42[\"quote\",{}]", data.strip_suffix('}').unwrap_or(data))
}

/// Encodes an unmasked text frame.
pub(crate) fn frame(payload: &str) -> Vec<u8> {
    assert!(payload.len() <= u16::MAX.into(), "frame too long");
    let length = payload.len() as u16;
    let mut frame = match length {
        0..126 => vec![0x81, length as u8],
        _ => vec![0x81, 126, (length >> 8) as u8, length as u8],
    };
    frame.extend_from_slice(payload.as_bytes());
    frame
}
