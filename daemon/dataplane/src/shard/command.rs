//! Commands to a shard, and the handle through which the rest of the node sends them.

use std::{
    net::SocketAddr,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use bytes::Bytes;
use tokio::sync::{Notify, mpsc, oneshot};

use crate::{
    event::Emit,
    handler::Effect,
    linked_servers::message::{ClientCommand, ClientNumber},
    protocol::poll_response::{PollResponse, PostResponse},
    shard::{
        keys::SocketKey,
        metrics::ShardMetrics,
        state::{ParkedState, ShardState},
    },
    transport::websocket::DetachedWebSocket,
};

/// Capacity of a shard's mailbox. When it is full, API calls and links wait, and the acceptor
/// retries.
pub const MAILBOX_CAPACITY: usize = 1024;

/// The listener on which a client's stream arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ingress {
    /// The public TCP listener.
    Tcp,
    /// QUIC, which is already encrypted. The shard gets one end of a local socket pair.
    Quic,
}

/// A message in a shard's mailbox.
pub enum Command {
    /// Serves a newly accepted stream from the given client address.
    Accept(std::net::TcpStream, SocketAddr, Ingress),
    /// Attaches a WebSocket to a polling connection on this shard.
    Adopt {
        /// Engine.IO session id.
        sid: Arc<str>,
        /// The WebSocket, not yet registered with a runtime.
        websocket: Box<DetachedWebSocket>,
    },
    /// A long poll for a connection on this shard.
    Poll {
        /// Engine.IO session id.
        sid: Arc<str>,
        /// Receives the response once there are packets to send.
        reply: oneshot::Sender<PollResponse>,
    },
    /// The client aborted its pending poll.
    PollAborted {
        /// Engine.IO session id.
        sid: Arc<str>,
    },
    /// A POST for a connection on this shard.
    Post {
        /// Engine.IO session id.
        sid: Arc<str>,
        /// The encoded packets.
        body: Bytes,
        /// Receives the response.
        reply: oneshot::Sender<PostResponse>,
    },
    /// An emit with recipients on this shard.
    Emit(Arc<Emit>),
    /// Effects from a handler's asynchronous work.
    Effects {
        /// The socket to apply them to.
        socket: SocketKey,
        /// The effects, in order.
        effects: Vec<Effect>,
        /// Id of the snapshot that they complete, if any.
        snapshot_id: Option<u64>,
    },
    /// A linked server's commands for clients on this shard.
    ClientCommands {
        /// The server's number.
        server: u64,
        /// The commands, in order.
        commands: Vec<(ClientNumber, ClientCommand)>,
    },
    /// Runs a closure on the shard's state: a query, an operator action, or the completion of a
    /// job.
    Run(Box<dyn FnOnce(&mut ShardState) + Send>),
    /// Closes all connections gradually, so that clients move to other nodes.
    Drain {
        /// Period over which the closes are spread.
        spread: std::time::Duration,
        /// Signalled when all connections are closed.
        done: oneshot::Sender<()>,
    },
}

impl Command {
    /// Creates a command that runs `act` on the shard's state.
    pub(crate) fn run(act: impl FnOnce(&mut ShardState) + Send + 'static) -> Self {
        Self::Run(Box::new(act))
    }
}

/// Handle to a shard for the rest of the node.
#[derive(Clone)]
pub struct ShardHandle {
    /// The shard's command queue.
    pub mailbox: mpsc::Sender<Command>,
    /// Wakes the shard's loop for work other than commands.
    pub wake: Arc<Notify>,
    /// The shard's metrics.
    pub metrics: Arc<ShardMetrics>,
    /// The shard's state while its thread is parked.
    pub parked_state: Arc<ParkedState>,
}

impl ShardHandle {
    /// Returns the number of connections and streams, including those still in the mailbox.
    pub fn open_streams(&self) -> usize {
        self.metrics.streams.load(Relaxed) + self.metrics.connections.load(Relaxed)
    }
}
