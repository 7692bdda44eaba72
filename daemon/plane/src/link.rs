//! The link: an application's own process that is linked to this node over a WebSocket. What clients say
//! goes to it, and what it asks for is done. `docs/link.md` describes the protocol.
//!
//! | module | what it is |
//! |---|---|
//! | `wire` | PURE: what is said as MessagePack |
//! | `wishes` | what a backend asks for, in order |

mod commands;
mod wire;

use std::{
    sync::{Arc, Mutex, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{
    SinkExt, StreamExt,
    future::Either,
    stream::{FuturesUnordered, SplitStream},
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    time::{MissedTickBehavior, timeout},
};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{
        self, Message,
        protocol::{CloseFrame, Role, WebSocketConfig, frame::coding::CloseCode},
    },
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use crate::{
    handler::BoxFuture,
    hub::{
        LocalNode,
        linked_servers::{LinkThread, NonShardThread},
    },
    linked_servers::{LinkedServer, ServerInfo},
    locks::lock,
    protocol::frame::{MAX_CLOSE_REASON_BYTES, truncate_utf8},
    relay::{Relay, linked_servers::ServerMessage},
    shard::{command::Command, state::ShardState},
};
use commands::RequestHandler;
pub use wire::{Hello, PublicEndpoint};
use wire::{PROTOCOL_VERSION, Ready, ServerRequest};

/// Bytes in one message from a backend.
const MAX_MESSAGE_BYTES: usize = 256 << 20;

/// Bytes read at once. All of them are cleared before each read, so many would cost every answer time.
const READ_BUFFER_BYTES: usize = 16 << 10;

/// How long a backend may take to say who it is.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// How often a backend is asked for a sign of life.
const PING_INTERVAL: Duration = Duration::from_millis(2500);

/// How long one may be silent: its event loop hangs, or it is gone.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Bytes after which words are sent rather than gathered.
const MAX_BATCH_BYTES: usize = 256 << 10;

/// Why a link ended.
#[derive(Debug, thiserror::Error)]
enum CloseReason {
    #[error("the backend left")]
    ServerLeft,
    #[error("the connection ended")]
    Closed,
    #[error("the backend was silent for {} s", IDLE_TIMEOUT.as_secs())]
    TimedOut,
    #[error("{0}")]
    ProtocolError(String),
    #[error("the key does not allow it any more")]
    KeyRevoked,
    #[error("this node is shutting down")]
    Draining,
}

impl CloseReason {
    /// What the backend is told: the code, and why.
    fn close_frame(&self) -> Option<CloseFrame> {
        let code = match self {
            Self::Closed => return None,
            Self::ServerLeft => CloseCode::Normal,
            Self::TimedOut | Self::Draining => CloseCode::Again,
            Self::ProtocolError(_) => CloseCode::Protocol,
            Self::KeyRevoked => CloseCode::Policy,
        };
        Some(CloseFrame {
            code,
            reason: truncate_utf8(&self.to_string(), MAX_CLOSE_REASON_BYTES).into(),
        })
    }
}

/// A link that is about to be served.
pub struct Link {
    /// What the backend is told first.
    pub hello: Hello,
    /// The clients that it gets.
    pub local: Arc<LocalNode>,
    /// The way to other nodes.
    pub relay: Arc<Relay>,
    /// What has come by it already.
    pub read_ahead: Bytes,
    /// Canceled once the node leaves.
    pub draining: CancellationToken,
    /// Ends once the key of the backend holds no more.
    pub revoked: AbortOnDropHandle<()>,
}

impl Link {
    /// Has a shard's thread serve it to its end: what it says to that shard's clients, and they to it, wakes no
    /// other.
    pub fn serve_on_shard(self, stream: std::net::TcpStream) -> BoxFuture<()> {
        let shards = self.local.shards.clone();
        let nth = self.local.linked_servers.linked().len() % shards.len();
        let load = shards[nth].metrics.clone();
        let serve = move |state: &mut ShardState| {
            let Some(shard) = state.state_cell() else {
                return;
            };
            tokio::task::spawn_local(async move {
                if let Ok(stream) = TcpStream::from_std(stream) {
                    load.links.fetch_add(1, Relaxed);
                    self.serve_on(stream, shard).await;
                    load.links.fetch_sub(1, Relaxed);
                }
            });
        };
        Box::pin(async move {
            let _ = shards[nth].mailbox.send(Command::run(serve)).await;
        })
    }

    /// Serves it to its end.
    pub async fn serve<S: AsyncRead + AsyncWrite + Unpin>(self, stream: S) {
        self.serve_on(stream, NonShardThread).await;
    }

    async fn serve_on<S: AsyncRead + AsyncWrite + Unpin>(
        self,
        stream: S,
        link_thread: impl LinkThread,
    ) {
        let Self {
            hello,
            local,
            relay,
            read_ahead,
            draining,
            revoked,
        } = self;
        let config = WebSocketConfig::default()
            .read_buffer_size(READ_BUFFER_BYTES)
            .max_message_size(Some(MAX_MESSAGE_BYTES))
            .max_frame_size(Some(MAX_MESSAGE_BYTES));
        let (read_ahead, role) = (read_ahead.into(), Role::Server);
        let socket =
            WebSocketStream::from_partially_read(stream, read_ahead, role, Some(config)).await;
        let (mut out, mut incoming) = socket.split();
        // Clients may come as soon as the backend knows that it is linked.
        local.hub.yield_namespaces(&local).await;
        let handshake = async {
            out.send(Message::Binary(wire::hello(&hello)))
                .await
                .map_err(|_| CloseReason::Closed)?;
            read_ready(&mut incoming).await
        };
        let handshake = timeout(HANDSHAKE_TIMEOUT, handshake)
            .await
            .unwrap_or(Err(CloseReason::TimedOut));
        let (ready, rest) = match handshake {
            Ok(handshake) => handshake,
            Err(reason) => {
                tracing::warn!(why = %reason, "a backend was not linked");
                let _ = timeout(
                    HANDSHAKE_TIMEOUT,
                    out.send(Message::Close(reason.close_frame())),
                )
                .await;
                return;
            }
        };
        tracing::info!(
            backend = &*ready.name,
            id = &*ready.id,
            "a backend is linked"
        );
        let accepts_clients = ready.accepts_clients;
        let server = local.linked_servers.register(server_info(ready));
        if accepts_clients {
            local.linked_servers.mark_accepting(&server);
        }
        let last_received_at = Arc::new(Mutex::new(Instant::now()));
        // A task of its own: what ends a link is not looked at with each word.
        let watchdog = AbortOnDropHandle::new(tokio::spawn(watch_for_close(
            last_received_at.clone(),
            revoked,
            draining,
        )));
        let writing = async {
            let mut pings = tokio::time::interval(PING_INTERVAL);
            pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                // Both are cancel-safe.
                let sent = tokio::select! {
                    messages = server.next_batch() => {
                        let mut sent = Ok(());
                        for message in wire::outbound_messages(&messages, MAX_BATCH_BYTES) {
                            sent = sent.and(out.send(Message::Binary(message)).await);
                        }
                        sent
                    }
                    _ = pings.tick() => out.send(Message::Ping(Default::default())).await,
                };
                if sent.is_err() {
                    return CloseReason::Closed;
                }
            }
        };
        let reading = async {
            let mut handler =
                RequestHandler::new(local.clone(), relay.clone(), server.clone(), link_thread);
            if handler.execute(rest).await.is_break() {
                return CloseReason::ServerLeft;
            }
            loop {
                let Some(Ok(message)) = incoming.next().await else {
                    return CloseReason::Closed;
                };
                *lock(&last_received_at) = Instant::now();
                let Message::Binary(bytes) = message else {
                    continue;
                };
                match wire::read(&bytes) {
                    Ok(requests) => {
                        if handler.execute(requests).await.is_break() {
                            return CloseReason::ServerLeft;
                        }
                    }
                    Err(error) => {
                        return CloseReason::ProtocolError(format!("not understood: {error}"));
                    }
                }
            }
        };
        // Each is looked at only when it was woken: to look for a message is to clear a buffer for it.
        let mut both = FuturesUnordered::from_iter([Either::Left(writing), Either::Right(reading)]);
        let reason = tokio::select! {
            Some(reason) = both.next() => reason,
            reason = watchdog => reason.unwrap_or(CloseReason::Closed),
        };
        drop(both);
        unregister(&local, &relay, &server, &reason);
        if let Some(frame) = reason.close_frame() {
            let _ = timeout(HANDSHAKE_TIMEOUT, out.send(Message::Close(Some(frame)))).await;
        }
    }
}

/// Waits until a link is over for another reason than the backend's word: it has been silent since it was heard
/// last, its key is revoked, or the node leaves.
async fn watch_for_close(
    last_received_at: Arc<Mutex<Instant>>,
    revoked: AbortOnDropHandle<()>,
    draining: CancellationToken,
) -> CloseReason {
    let silent = async {
        loop {
            let since = *lock(&last_received_at);
            match IDLE_TIMEOUT.checked_sub(since.elapsed()) {
                Some(left) if !left.is_zero() => tokio::time::sleep(left).await,
                _ => return,
            }
        }
    };
    tokio::select! {
        () = silent => CloseReason::TimedOut,
        _ = revoked => CloseReason::KeyRevoked,
        () = draining.cancelled() => CloseReason::Draining,
    }
}

/// Who a backend says it is, and what it said with that.
async fn read_ready<S: AsyncRead + AsyncWrite + Unpin>(
    incoming: &mut SplitStream<WebSocketStream<S>>,
) -> Result<(Ready, Vec<ServerRequest>), CloseReason> {
    loop {
        let message = incoming.next().await.ok_or(CloseReason::Closed)?;
        let bytes = match message {
            Ok(Message::Binary(bytes)) => bytes,
            Ok(_) => continue,
            Err(tungstenite::Error::Capacity(error)) => {
                return Err(CloseReason::ProtocolError(error.to_string()));
            }
            Err(_) => return Err(CloseReason::Closed),
        };
        let requests =
            wire::read(&bytes).map_err(|error| CloseReason::ProtocolError(error.to_string()))?;
        let mut requests = requests.into_iter();
        return match requests.next() {
            Some(ServerRequest::Ready(ready))
                if !(1..=PROTOCOL_VERSION).contains(&ready.protocol) =>
            {
                let protocol = ready.protocol;
                let detail =
                    format!("protocol {protocol} is not spoken here, only 1 to {PROTOCOL_VERSION}");
                Err(CloseReason::ProtocolError(detail))
            }
            Some(ServerRequest::Ready(ready)) if !ready.id.is_empty() && ready.id.len() <= 64 => {
                let name = ready.name.chars().take(80).collect();
                Ok((Ready { name, ..ready }, requests.collect()))
            }
            _ => Err(CloseReason::ProtocolError(
                "the first word must be ready, with an id".into(),
            )),
        };
    }
}

/// What the shards go by.
fn server_info(ready: Ready) -> ServerInfo {
    let path = ready.path.map(|path| path.trim_end_matches('/').into());
    ServerInfo {
        id: ready.id.into(),
        name: ready.name,
        application: ready.application.into(),
        path,
        supports_failover: ready.supports_failover,
    }
}

/// Others get its clients, and are told that it is gone.
fn unregister(local: &LocalNode, relay: &Relay, server: &Arc<LinkedServer>, reason: &CloseReason) {
    let info = &server.info;
    let clients = server.clients();
    match reason {
        CloseReason::ServerLeft | CloseReason::Draining => {
            tracing::info!(
                backend = &*info.name,
                id = &*info.id,
                clients,
                "a backend has left"
            );
        }
        _ => {
            tracing::warn!(backend = &*info.name, id = &*info.id, clients, why = %reason, "a backend is lost");
        }
    }
    local.linked_servers.mark_lost(server);
    let message = ServerMessage {
        from: info.id.to_string(),
        to: None,
        body: None,
    };
    relay.send_to_servers(local, &message);
}

/// Gives clients of backends that are gone to others, for as long as the node lives.
pub async fn run_failover_loop(local: Arc<LocalNode>) {
    const RETRY_INTERVAL: Duration = Duration::from_secs(1);
    loop {
        let _ = timeout(RETRY_INTERVAL, local.linked_servers.changed.notified()).await;
        local.hub.run_failover(&local).await;
    }
}
