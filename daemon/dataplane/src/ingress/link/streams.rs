//! The stream connection: one WebSocket over which a linked server multiplexes the clients that it
//! proxies. Each stream stands for a TCP connection to the public listener.
//!
//! It is separate from the link's WebSocket, because the node stops reading that one while shards
//! are overloaded, and credit must not wait behind the emits that need it. The reader here never
//! waits for a stream.

mod bridge;
mod frame;

use std::{
    collections::{HashMap, hash_map::Entry},
    net::SocketAddr,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use bytes::Bytes;
use futures_util::{SinkExt, StreamExt, future::Either, stream::FuturesUnordered};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpStream, UnixStream},
    sync::mpsc,
    time::{MissedTickBehavior, timeout},
};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{
        Message,
        protocol::{Role, WebSocketConfig},
    },
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use super::{CloseReason, HANDSHAKE_TIMEOUT, PING_INTERVAL, READ_BUFFER_BYTES};
use crate::{
    hub::LocalNode,
    shard::{
        command::{Command, ListenerKind, ShardHandle},
        metrics::OpenStreamGuard,
    },
    transport::websocket::create_socket_pair,
};
use bridge::Bridge;
use frame::{Frame, StreamError};

/// Maximum size of one WebSocket message from a server.
const MAX_MESSAGE_BYTES: usize = 16 << 20;

/// Maximum number of frames that wait for the connection, and that share one WebSocket message.
const MAX_QUEUED_FRAMES: usize = 256;

/// An accepted stream connection that is ready to be served.
pub struct StreamConnection {
    /// The node whose shards serve the streams.
    pub local_node: Arc<LocalNode>,
    /// The server's address, which counts as the peer address of every stream.
    pub peer: SocketAddr,
    /// Bytes that were read along with the upgrade request.
    pub read_ahead_bytes: Bytes,
    /// Cancelled when the node drains.
    pub drain_token: CancellationToken,
    /// Completes when the server's API key is no longer valid.
    pub api_key_revocation_watcher: AbortOnDropHandle<()>,
}

impl StreamConnection {
    /// Serves the connection on a shard's thread, preferably one that serves a link.
    pub async fn serve_on_shard(self, stream: std::net::TcpStream) {
        let shards = self.local_node.shards.iter();
        let shard = shards.min_by_key(|shard| {
            let has_link = shard.metrics.server_link_count.load(Relaxed) > 0;
            (!has_link, shard.open_stream_count())
        });
        let Some(mailbox) = shard.map(|shard| shard.mailbox.clone()) else {
            return;
        };
        let serve = Command::from_closure(move |_| {
            if let Ok(stream) = TcpStream::from_std(stream) {
                tokio::task::spawn_local(self.serve(stream));
            }
        });
        let _ = mailbox.send(serve).await;
    }

    /// Serves the connection on the current task until it closes, which closes its streams.
    pub async fn serve<S: AsyncRead + AsyncWrite + Unpin>(self, stream: S) {
        let config = WebSocketConfig::default()
            .read_buffer_size(READ_BUFFER_BYTES)
            .max_message_size(Some(MAX_MESSAGE_BYTES))
            .max_frame_size(Some(MAX_MESSAGE_BYTES));
        let (read_ahead, role) = (self.read_ahead_bytes.into(), Role::Server);
        let socket =
            WebSocketStream::from_partially_read(stream, read_ahead, role, Some(config)).await;
        let (mut out, mut incoming) = socket.split();
        let (frames_tx, mut frames_rx) = mpsc::channel(MAX_QUEUED_FRAMES);
        let mut streams = StreamTable {
            local_node: self.local_node,
            peer: self.peer,
            frames_tx,
            bridges: HashMap::new(),
        };
        let writing = async {
            let mut pings = tokio::time::interval(PING_INTERVAL);
            pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
            let mut frames = Vec::new();
            loop {
                // Both are cancel-safe. The table keeps the channel open.
                let message = tokio::select! {
                    _ = frames_rx.recv_many(&mut frames, MAX_QUEUED_FRAMES) => {
                        Message::Binary(frames.concat().into())
                    }
                    _ = pings.tick() => Message::Ping(Bytes::new()),
                };
                frames.clear();
                if out.send(message).await.is_err() {
                    return CloseReason::ConnectionEnded;
                }
            }
        };
        let reading = async {
            while let Some(Ok(message)) = incoming.next().await {
                if let Message::Binary(bytes) = message
                    && let Err(error) = streams.apply_frames(&bytes)
                {
                    tracing::warn!(%error, "closed a linked server's stream connection");
                    return CloseReason::ProtocolError(error.to_string());
                }
            }
            CloseReason::ConnectionEnded
        };
        // `FuturesUnordered` polls each half only when it is woken.
        let mut both = FuturesUnordered::from_iter([Either::Left(writing), Either::Right(reading)]);
        let reason = tokio::select! {
            Some(reason) = both.next() => reason,
            _ = self.api_key_revocation_watcher => CloseReason::ApiKeyRevoked,
            () = self.drain_token.cancelled() => CloseReason::NodeDraining,
        };
        drop(both);
        drop((streams, frames_rx));
        if let Some(frame) = reason.close_frame() {
            let _ = timeout(HANDSHAKE_TIMEOUT, out.send(Message::Close(Some(frame)))).await;
        }
    }
}

/// The open streams of one connection. Dropping the table closes them.
struct StreamTable {
    local_node: Arc<LocalNode>,
    peer: SocketAddr,
    frames_tx: mpsc::Sender<Vec<u8>>,
    bridges: HashMap<u32, Arc<Bridge>>,
}

impl StreamTable {
    /// Applies the frames of one message. Frames for unknown streams are ignored.
    fn apply_frames(&mut self, mut bytes: &[u8]) -> Result<(), StreamError> {
        while !bytes.is_empty() {
            let (id, frame) = Frame::take(&mut bytes)?;
            match (frame, self.bridges.entry(id)) {
                (Frame::Open, Entry::Vacant(_)) => self.open(id),
                (_, Entry::Vacant(_)) => {}
                (Frame::Open, Entry::Occupied(_)) => return Err(StreamError::AlreadyOpen(id)),
                (Frame::Data(payload), Entry::Occupied(bridge)) => {
                    if !bridge.get().push_input(payload) {
                        return Err(StreamError::CreditExceeded(id));
                    }
                }
                (Frame::Credit(credit), Entry::Occupied(bridge)) => {
                    bridge.get().add_output_credit(credit);
                }
                (Frame::End, Entry::Occupied(bridge)) => bridge.get().end_input(),
                (Frame::Close, Entry::Occupied(bridge)) => bridge.remove().close(),
            }
        }
        Ok(())
    }

    fn open(&mut self, id: u32) {
        let bridge = Arc::new(Bridge::new(id, self.frames_tx.clone()));
        self.bridges.insert(id, bridge.clone());
        let (node, peer) = (self.local_node.clone(), self.peer);
        tokio::spawn(async move {
            let connected = connect_to_shard(&node, peer).await;
            match connected {
                Some((socket, _counted)) => bridge.run(socket).await,
                None => bridge.send(Frame::End).await,
            }
        });
    }
}

impl Drop for StreamTable {
    fn drop(&mut self) {
        self.bridges.values().for_each(|bridge| bridge.close());
    }
}

/// Gives one end of a socket pair to a shard, and returns the other. Returns `None`
/// if the node is out of file descriptors.
async fn connect_to_shard(
    node: &LocalNode,
    peer: SocketAddr,
) -> Option<(UnixStream, OpenStreamGuard)> {
    let shard = ShardHandle::choose(&node.shards)?;
    let mailbox_permit = shard.mailbox.reserve().await.ok()?;
    let (socket, stream) = create_socket_pair().ok()?;
    // The shard decrements this for its own end of the pair.
    shard.metrics.open_stream_count.fetch_add(1, Relaxed);
    let counted = OpenStreamGuard::new(shard.metrics.clone());
    mailbox_permit.send(Command::ServeAcceptedStream(
        stream,
        peer,
        ListenerKind::Link,
    ));
    Some((socket, counted))
}
