//! Baseline server for fan-out benchmarks: a bare loop that writes one pre-encoded frame to every
//! socket.
//!
//! Its cost is the kernel's cost for the sends, so no server can be cheaper without sending less
//! often. It implements only as much of the protocol as a `tidings-load` client needs.
//!
//! `--join N` coalesces the frames of N emits into one write per socket, and flushes the rest of a
//! burst after 2 ms without an emit. This is the baseline for servers that coalesce frames.
//!
//! `--greeting N` sends each client an event with N bytes of data, in one write with the
//! acknowledgement of its subscription. This is the baseline for joining a presence room.
//!
//! Prints `{"port": …, "version": …}` once it listens. Exits on any error: it is only for
//! benchmarks.

mod common;

use std::{
    env,
    io::{self, Read, Write},
    time::Duration,
};

use mio::{
    Events, Interest, Poll, Token,
    net::{TcpListener, TcpStream},
};

use crate::common::{LISTENER, event, frame, listen, upgrade_response};

const READ_BUFFER_BYTES: usize = 64 * 1024;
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
    /// The frames that answer a subscription.
    subscription_response: Vec<u8>,
}

fn main() -> io::Result<()> {
    let join = numeric_option("--join")?.unwrap_or(1);
    let mut subscription_response = frame(r#"430[{"ok":true}]"#);
    if let Some(bytes) = numeric_option("--greeting")? {
        subscription_response.extend(frame(&format!(r#"42["greeting","{}"]"#, "x".repeat(bytes))));
    }
    let poll = Poll::new()?;
    let listener = listen(&poll)?;
    let floor = BaselineServer {
        poll,
        listener,
        peers: Vec::new(),
        buffer: vec![0; READ_BUFFER_BYTES],
        pending: (Vec::new(), 0),
        join,
        subscription_response,
    };
    floor.serve()
}

/// Returns the number that follows `name` on the command line.
fn numeric_option(name: &str) -> io::Result<Option<usize>> {
    let value = env::args().skip_while(|argument| argument != name).nth(1);
    value
        .map(|value| value.parse().map_err(io::Error::other))
        .transpose()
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
                    2 => stream.write_all(&self.subscription_response),
                    _ => Ok(()),
                }
            }
            Peer::Http if input.starts_with(b"GET ") => {
                *peer = Peer::WebSocket { frames: 0 };
                stream.write_all(&upgrade_response())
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
