//! Baseline server for fan-out benchmarks: a bare loop that writes one pre-encoded frame to every
//! socket.
//!
//! Its cost is the kernel's cost for the sends, so no server can be cheaper without sending less
//! often. It implements only as much of the protocol as a `tidings-load` client needs.
//!
//! `--join N` coalesces the frames of N emits into one write per socket, and flushes the rest of a
//! burst after 2 ms without an emit. This is the baseline for servers that coalesce frames.
//!
//! Prints `{"port": …, "version": …}` once it listens. Exits on any error: it is only for
//! benchmarks.

use std::{
    env,
    io::{self, Read, Write},
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use mio::{
    Events, Interest, Poll, Token,
    net::{TcpListener, TcpStream},
};
use socket2::{Domain, Socket, Type};

const LISTENER: Token = Token(usize::MAX);
const READ_BUFFER_BYTES: usize = 64 * 1024;
const BACKLOG: i32 = 4096;
/// Maximum time that coalesced frames wait for the next emit.
const COALESCE_LINGER: Duration = Duration::from_millis(2);

/// State of a connection.
enum Peer {
    /// Plain HTTP: a new connection, or one that posts emits.
    Http,
    /// Upgraded to WebSocket; `frames` counts the frames received.
    WebSocket {
        frames: usize,
    },
    Closed,
}

struct BaselineServer {
    poll: Poll,
    listener: TcpListener,
    peers: Vec<(TcpStream, Peer)>,
    buffer: Vec<u8>,
    /// Coalesced frames not yet written, and the number of emits in them.
    pending: (Vec<u8>, usize),
    /// Number of emits per write.
    join: usize,
}

fn main() -> io::Result<()> {
    let join = match env::args().nth(2) {
        Some(emits) => emits.parse().map_err(io::Error::other)?,
        None => 1,
    };
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into())?;
    socket.listen(BACKLOG)?;
    let mut listener = TcpListener::from_std(socket.into());
    let poll = Poll::new()?;
    poll.registry()
        .register(&mut listener, LISTENER, Interest::READABLE)?;
    let port = listener.local_addr()?.port();
    let version = env!("CARGO_PKG_VERSION");
    writeln!(
        io::stdout(),
        "{{\"port\": {port}, \"version\": \"{version}\"}}"
    )?;
    let floor = BaselineServer {
        poll,
        listener,
        peers: Vec::new(),
        buffer: vec![0; READ_BUFFER_BYTES],
        pending: (Vec::new(), 0),
        join,
    };
    floor.serve()
}

impl BaselineServer {
    fn serve(mut self) -> io::Result<()> {
        let mut events = Events::with_capacity(1024);
        loop {
            let (_, waiting) = self.pending;
            self.poll
                .poll(&mut events, (waiting > 0).then_some(COALESCE_LINGER))?;
            if events.is_empty() {
                self.flush()?;
            }
            for event in &events {
                match event.token() {
                    LISTENER => self.accept()?,
                    Token(number) => self.read(number)?,
                }
            }
        }
    }

    fn accept(&mut self) -> io::Result<()> {
        loop {
            match self.listener.accept() {
                Ok((mut stream, _)) => {
                    stream.set_nodelay(true)?;
                    let token = Token(self.peers.len());
                    self.poll
                        .registry()
                        .register(&mut stream, token, Interest::READABLE)?;
                    self.peers.push((stream, Peer::Http));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }

    fn read(&mut self, number: usize) -> io::Result<()> {
        let (stream, peer) = &mut self.peers[number];
        let count = match stream.read(&mut self.buffer) {
            Ok(0) | Err(_) => {
                *peer = Peer::Closed;
                return self.poll.registry().deregister(stream);
            }
            Ok(count) => count,
        };
        let input = &self.buffer[..count];
        match peer {
            Peer::WebSocket { frames } => {
                *frames += 1;
                match frames {
                    1 => stream.write_all(&frame(r#"40{"sid":"floor"}"#)),
                    2 => stream.write_all(&frame(r#"430[{"ok":true}]"#)),
                    _ => Ok(()),
                }
            }
            Peer::Http if input.starts_with(b"GET ") => {
                *peer = Peer::WebSocket { frames: 0 };
                stream.write_all(b"HTTP/1.1 101 Switching Protocols\r\n\r\n")?;
                stream.write_all(&frame(r#"0{"sid":"floor"}"#))
            }
            Peer::Http => {
                // Several emits may have arrived at once.
                let requests = String::from_utf8_lossy(input).into_owned();
                requests
                    .split("POST ")
                    .skip(1)
                    .try_for_each(|request| self.emit(number, &frame(&event(request))))
            }
            Peer::Closed => Ok(()),
        }
    }

    fn emit(&mut self, emitter: usize, frame: &[u8]) -> io::Result<()> {
        let (frames, emits) = &mut self.pending;
        frames.extend_from_slice(frame);
        *emits += 1;
        if *emits >= self.join {
            self.flush()?;
        }
        self.peers[emitter]
            .0
            .write_all(b"HTTP/1.1 202 Accepted\r\nContent-Length: 0\r\n\r\n")
    }

    /// Writes the pending frames to every WebSocket, with one write each.
    fn flush(&mut self) -> io::Result<()> {
        let (frames, emits) = &mut self.pending;
        for (stream, peer) in &mut self.peers {
            if matches!(peer, Peer::WebSocket { .. }) {
                stream.write_all(frames)?;
            }
        }
        frames.clear();
        *emits = 0;
        Ok(())
    }
}

/// Builds the event packet from an emit's `data`, which the load generator puts last in the body.
fn event(request: &str) -> String {
    let data = request
        .split_once("\"data\":")
        .map_or("null}", |(_, data)| data.trim_end());
    format!("42[\"quote\",{}]", data.strip_suffix('}').unwrap_or(data))
}

/// Encodes an unmasked text frame.
fn frame(payload: &str) -> Vec<u8> {
    let length = payload.len() as u16;
    let mut frame = match length {
        0..126 => vec![0x81, length as u8],
        _ => vec![0x81, 126, (length >> 8) as u8, length as u8],
    };
    frame.extend_from_slice(payload.as_bytes());
    frame
}
