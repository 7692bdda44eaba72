//! Baseline server for replicated events: one of three bare loops that give an event the same hops
//! and the same two copies as a cluster does.
//!
//! An emit enters at the first node and goes to its room's owner. The owner and a follower write it
//! to their logs. Then the first node responds and the last delivers. If one of those is the
//! follower, it does not wait for the owner's commit. Each iteration of the loop makes one write to
//! the log, and one to each socket that has output.
//!
//! The baseline does less than Tidings: it uses plain TCP instead of QUIC, and has no JSON parser,
//! cursors, indexes, expiry, fsync or failover. A streaming caller's responses are not ordered, so
//! one slow emit does not hold up the others.
//!
//! `tidings-floor-replicated LOG [HOST:PORT…]` takes the addresses of the nodes that started before
//! it. Exits on invalid input or a failed write: it is only for benchmarks.

mod common;

use std::{
    collections::{HashMap, VecDeque},
    env,
    fs::File,
    io::{self, BufWriter, Read, Write},
    mem, net,
};

use anyhow::{Context, Result, bail};
use mio::{
    Events, Interest, Poll, Token,
    net::{TcpListener, TcpStream},
};

use crate::common::{LISTENER, event, frame, listen, upgrade_response};

const NODE_COUNT: usize = 3;
const FIRST_NODE: usize = 0;
const LAST_NODE: usize = NODE_COUNT - 1;
const BUFFER_BYTES: usize = 256 * 1024;

// The kinds of message between nodes, in the order of an event's hops.
const APPEND: &str = "append";
const REPLICATE: &str = "replicate";
const COMMIT: &str = "commit";
const DELIVER: &str = "deliver";
const RESPOND: &str = "respond";

/// An event in transit. Between nodes, it is the line `KIND CALLER USER PACKET`.
#[derive(Clone, Copy)]
struct Emit<'a> {
    /// The caller's connection on the first node.
    caller: usize,
    user: usize,
    packet: &'a str,
}

/// Kind of peer on a connection.
#[derive(Clone, Copy)]
enum Role {
    Unknown,
    Client { is_connected: bool },
    Caller { is_streaming: bool },
    Node,
}

struct Connection {
    stream: TcpStream,
    role: Role,
    input: Vec<u8>,
    output: Vec<u8>,
}

struct Node {
    index: usize,
    poll: Poll,
    log: BufWriter<File>,
    connections: Vec<Connection>,
    /// Connection IDs by node index.
    nodes: [usize; NODE_COUNT],
    /// Connection IDs by user number.
    clients: HashMap<usize, usize>,
    /// For each follower, the packets that it has not acknowledged yet.
    uncommitted: [VecDeque<String>; NODE_COUNT],
    /// IDs of the connections that have output.
    unflushed: Vec<usize>,
}

fn main() -> Result<()> {
    let mut arguments = env::args().skip(1);
    let log = File::create(
        arguments
            .next()
            .context("usage: tidings-floor-replicated LOG [HOST:PORT…]")?,
    )?;
    let mut node = Node {
        index: arguments.len(),
        poll: Poll::new()?,
        log: BufWriter::with_capacity(BUFFER_BYTES, log),
        connections: Vec::new(),
        nodes: [0; NODE_COUNT],
        uncommitted: Default::default(),
        clients: HashMap::new(),
        unflushed: Vec::new(),
    };
    for (index, address) in arguments.enumerate() {
        let mut stream = net::TcpStream::connect(address)?;
        stream.write_all(&[node.index as u8])?;
        stream.set_nonblocking(true)?;
        let id = node.add_connection(TcpStream::from_std(stream), Role::Node)?;
        node.nodes[index] = id;
    }
    let listener = listen(&node.poll)?;
    node.serve(&listener)
}

impl Node {
    fn serve(mut self, listener: &TcpListener) -> Result<()> {
        let mut events = Events::with_capacity(1024);
        let mut buffer = vec![0; BUFFER_BYTES];
        loop {
            self.poll.poll(&mut events, None)?;
            for event in &events {
                match event.token() {
                    LISTENER => self.accept(listener)?,
                    Token(id) => self.read(id, &mut buffer)?,
                }
            }
            // The log comes first: nothing is acknowledged before it is written.
            self.log.flush()?;
            for id in self.unflushed.drain(..) {
                let Connection { stream, output, .. } = &mut self.connections[id];
                // The loads keep too few events in flight to fill a socket's buffer.
                stream.write_all(output)?;
                output.clear();
            }
        }
    }

    fn accept(&mut self, listener: &TcpListener) -> Result<()> {
        loop {
            match listener.accept() {
                Ok((stream, _)) => self.add_connection(stream, Role::Unknown)?,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error.into()),
            };
        }
    }

    fn add_connection(&mut self, mut stream: TcpStream, role: Role) -> Result<usize> {
        let id = self.connections.len();
        stream.set_nodelay(true)?;
        self.poll
            .registry()
            .register(&mut stream, Token(id), Interest::READABLE)?;
        self.connections.push(Connection {
            stream,
            role,
            input: Vec::new(),
            output: Vec::new(),
        });
        Ok(id)
    }

    fn read(&mut self, id: usize, buffer: &mut [u8]) -> Result<()> {
        let Connection { stream, input, .. } = &mut self.connections[id];
        let mut input = mem::take(input);
        // A connection that fails is treated as closed: it has no further input.
        while let Ok(count) = stream.read(buffer) {
            input.extend_from_slice(&buffer[..count]);
            if count < buffer.len() {
                break;
            }
        }
        let mut used = 0;
        while let Some(length) = self.handle_input(id, &input[used..])? {
            used += length;
        }
        input.drain(..used);
        self.connections[id].input = input;
        Ok(())
    }

    /// Handles the start of `input`. Returns the number of bytes used, or `None` if it needs more.
    fn handle_input(&mut self, id: usize, input: &[u8]) -> Result<Option<usize>> {
        if input.is_empty() {
            return Ok(None);
        }
        match self.connections[id].role {
            Role::Unknown => Ok(Some(self.identify(id, input))),
            Role::Client { is_connected } => {
                self.handle_client_frame(id, input, is_connected)?;
                Ok(Some(input.len()))
            }
            Role::Caller { .. } => {
                // An emit ends with its `data` object. Headers and chunk sizes are skipped.
                let Some(end) = input.windows(2).position(|bytes| bytes == b"}}") else {
                    return Ok(None);
                };
                let request = str::from_utf8(&input[..end + 2])?;
                let emit = Emit {
                    caller: id,
                    user: user_number(request)?,
                    packet: &event(request),
                };
                let (owner, _) = replicas(emit.user);
                self.send(owner, APPEND, emit)?;
                Ok(Some(request.len()))
            }
            Role::Node => {
                let Some(end) = input.iter().position(|byte| *byte == b'\n') else {
                    return Ok(None);
                };
                let mut fields = str::from_utf8(&input[..end])?.splitn(4, ' ');
                let mut field = || fields.next().context("parsing a message: missing field");
                let kind = field()?;
                let emit = Emit {
                    caller: field()?.parse()?,
                    user: field()?.parse()?,
                    packet: field()?,
                };
                self.handle_message(kind, emit)?;
                Ok(Some(end + 1))
            }
        }
    }

    /// Sets the role of a new connection from its first bytes, and returns how many it used.
    fn identify(&mut self, id: usize, input: &[u8]) -> usize {
        let (role, used) = if input.starts_with(b"GET ") {
            self.queue(id, &upgrade_response());
            let is_connected = false;
            (Role::Client { is_connected }, input.len())
        } else if input.starts_with(b"POST ") {
            let is_streaming = String::from_utf8_lossy(input).contains("chunked");
            if is_streaming {
                self.queue(id, b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n");
            }
            (Role::Caller { is_streaming }, 0)
        } else {
            self.nodes[usize::from(input[0])] = id;
            (Role::Node, 1)
        };
        self.connections[id].role = role;
        used
    }

    /// Answers CONNECT, then the subscription. Each arrives as one short frame.
    fn handle_client_frame(&mut self, id: usize, input: &[u8], is_connected: bool) -> Result<()> {
        if is_connected {
            self.queue(id, &frame(r#"430[{"ok":true}]"#));
            return Ok(());
        }
        let (header, masked) = input
            .split_at_checked(6)
            .context("parsing CONNECT: frame too short")?;
        let unmasked = masked.iter().zip(header[2..].iter().cycle());
        let packet = String::from_utf8(unmasked.map(|(byte, mask)| byte ^ mask).collect())?;
        self.clients.insert(user_number(&packet)?, id);
        self.connections[id].role = Role::Client { is_connected: true };
        self.queue(id, &frame(r#"40{"sid":"floor"}"#));
        Ok(())
    }

    fn handle_message(&mut self, kind: &str, emit: Emit<'_>) -> Result<()> {
        let (owner, follower) = replicas(emit.user);
        let without_packet = Emit { packet: "", ..emit };
        match kind {
            APPEND => {
                self.log.write_all(emit.packet.as_bytes())?;
                self.uncommitted[follower].push_back(emit.packet.to_owned());
                self.send(follower, REPLICATE, emit)?;
            }
            REPLICATE => {
                self.log.write_all(emit.packet.as_bytes())?;
                match follower {
                    FIRST_NODE => self.handle_message(RESPOND, emit)?,
                    LAST_NODE => self.handle_message(DELIVER, emit)?,
                    _ => {}
                }
                self.send(owner, COMMIT, without_packet)?;
            }
            COMMIT => {
                let packet = self.uncommitted[follower].pop_front();
                let packet = &packet.context("committing an event: none is pending")?;
                if follower != LAST_NODE {
                    self.send(LAST_NODE, DELIVER, Emit { packet, ..emit })?;
                }
                if follower != FIRST_NODE {
                    self.send(FIRST_NODE, RESPOND, without_packet)?;
                }
            }
            DELIVER => self.queue(self.clients[&emit.user], &frame(emit.packet)),
            RESPOND => match self.connections[emit.caller].role {
                Role::Caller { is_streaming: true } => self.queue(emit.caller, b"3\r\n{}\n\r\n"),
                _ => self.queue(
                    emit.caller,
                    b"HTTP/1.1 202 Accepted\r\nContent-Length: 0\r\n\r\n",
                ),
            },
            _ => bail!("parsing a message: unknown kind {kind}"),
        }
        Ok(())
    }

    fn send(&mut self, node: usize, kind: &str, emit: Emit<'_>) -> Result<()> {
        if node == self.index {
            return self.handle_message(kind, emit);
        }
        let output = self.output(self.nodes[node]);
        writeln!(
            output,
            "{kind} {} {} {}",
            emit.caller, emit.user, emit.packet
        )?;
        Ok(())
    }

    fn queue(&mut self, id: usize, bytes: &[u8]) {
        self.output(id).extend_from_slice(bytes);
    }

    /// Returns a connection's output buffer, which is written at the end of this iteration.
    fn output(&mut self, id: usize) -> &mut Vec<u8> {
        let output = &mut self.connections[id].output;
        if output.is_empty() {
            self.unflushed.push(id);
        }
        output
    }
}

/// Returns the owner and the follower of a user's room. All six pairs are used equally.
fn replicas(user: usize) -> (usize, usize) {
    let owner = user % NODE_COUNT;
    (owner, (owner + 1 + user % 2) % NODE_COUNT)
}

/// Returns the number in the first `user-N"` of `text`.
fn user_number(text: &str) -> Result<usize> {
    let (number, _) = text
        .split_once("user-")
        .and_then(|(_, rest)| rest.split_once('"'))
        .context("parsing a user's number: not found")?;
    Ok(number.parse()?)
}
