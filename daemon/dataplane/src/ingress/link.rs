//! The link: a WebSocket between this node and a linked server. It carries client traffic to the
//! server and the server's requests back. `docs/link.md` describes the protocol.
//!
//! | module | contents |
//! |---|---|
//! | `wire` | PURE: the MessagePack encoding |
//! | `read_buffer` | frees the read buffer after a large message |
//! | `subscriptions` | the rooms that a server has subscribed to |
//! | `peer_links` | learns of the peers' links before the first client |
//! | `roster` | tells a server of the application's other servers, and of a drain |
//! | `commands` | passes a server's requests to its sender |
//! | `receipt` | tells a server whether its emit is stored |
//! | `idle` | the idle timeout |
//! | `pause` | ends a link after the node was suspended |
//! | `streams` | a second WebSocket, which multiplexes the clients that a server proxies |

mod commands;
mod idle;
mod pause;
mod peer_links;
mod read_buffer;
mod receipt;
mod roster;
mod streams;
mod subscriptions;
mod wire;

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use commands::RequestHandler;
use futures_util::{
    SinkExt, StreamExt,
    future::Either,
    stream::{FuturesUnordered, SplitStream},
};
use idle::IdleTimer;
use pause::PauseDetector;
use read_buffer::ReadBufferShrinker;
use tidings_common::{memory::MemoryUse, utf8::truncate_utf8};
use tidings_protocol::frame::MAX_CLOSE_REASON_BYTES;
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
    ingress::relay::{ClusterRelay, linked_servers::InterServerMessage},
    linked_servers::{LinkedServer, ServerInfo},
    shard::{
        command::Command,
        state::{ShardState, ShardStateCell},
    },
};
pub use peer_links::wait_for_peer_links;
pub use streams::StreamConnection;
use wire::{BASIC_PROTOCOL_VERSION, LinkedServerRequest, PROTOCOL_VERSION, ReadyMessage};
pub use wire::{HelloMessage, PublicEndpoint};

/// Maximum size of one WebSocket message from a server. It may hold several packets of the
/// largest size that `link.max_payload` allows.
const MAX_MESSAGE_BYTES: usize = 1 << 30;

/// Size of the read buffer. Small, because it is zeroed before each read, which adds latency.
const READ_BUFFER_BYTES: usize = 16 << 10;

/// Time allowed for a server to send `ready`. Also bounds sending a close frame.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Interval between WebSocket pings to a server.
const PING_INTERVAL: Duration = Duration::from_millis(2500);

/// Bounds of the silence after which a server counts as hung or gone. Within them, the server
/// chooses.
const MIN_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_IDLE_TIMEOUT: Duration = Duration::from_secs(3600);

/// Size at which a batch of outbound messages is sent.
const MAX_BATCH_BYTES: usize = 256 << 10;

/// The `path` by which an adapter identifies itself. No client can request it.
const ADAPTER_PATH: &str = "adapter";

/// The reason why a link ended.
#[derive(Debug, thiserror::Error)]
enum CloseReason {
    #[error("the backend left")]
    ServerLeft,
    #[error("the connection ended")]
    ConnectionEnded,
    #[error("the server sent nothing for {} s", .0.as_secs())]
    TimedOut(Duration),
    #[error("the server reads events too slowly and has exceeded link.queue")]
    QueueOverflowed,
    #[error("{0}")]
    ProtocolError(String),
    #[error("the API key no longer allows linking")]
    ApiKeyRevoked,
    #[error("this node is shutting down")]
    NodeDraining,
    #[error("this node has not joined its cluster yet")]
    NodeJoining,
    #[error("this node was suspended")]
    NodePaused,
}

impl CloseReason {
    /// Returns the close frame for the server, or `None` if the connection is already gone.
    fn close_frame(&self) -> Option<CloseFrame> {
        let code = match self {
            Self::ConnectionEnded => return None,
            Self::ServerLeft => CloseCode::Normal,
            Self::TimedOut(_)
            | Self::QueueOverflowed
            | Self::NodeDraining
            | Self::NodeJoining
            | Self::NodePaused => CloseCode::Again,
            Self::ProtocolError(_) => CloseCode::Protocol,
            Self::ApiKeyRevoked => CloseCode::Policy,
        };
        Some(CloseFrame {
            code,
            reason: truncate_utf8(&self.to_string(), MAX_CLOSE_REASON_BYTES).into(),
        })
    }
}

/// An accepted link that is ready to be served.
pub struct ServerLink {
    /// The first message to the server.
    pub hello_message: HelloMessage,
    /// The local node, whose clients are routed to the linked server.
    pub local_node: Arc<LocalNode>,
    /// Relay to the other nodes.
    pub cluster_relay: Arc<ClusterRelay>,
    /// Bytes that were read along with the upgrade request.
    pub read_ahead_bytes: Bytes,
    /// Cancelled when the node drains.
    pub drain_token: CancellationToken,
    /// Completes when the server's API key is no longer valid.
    pub api_key_revocation_watcher: AbortOnDropHandle<()>,
}

impl ServerLink {
    /// Serves the link on a shard's thread, so that traffic with that shard's clients wakes no
    /// other thread.
    pub fn serve_on_shard(self, stream: std::net::TcpStream) -> BoxFuture<()> {
        let shards = self.local_node.shards.clone();
        let nth = self.local_node.linked_servers.connected_servers().len() % shards.len();
        let load = shards[nth].metrics.clone();
        let serve = move |_: &mut ShardState| {
            let Some(shard) = ShardStateCell::current() else {
                return;
            };
            tokio::task::spawn_local(async move {
                if let Ok(stream) = TcpStream::from_std(stream) {
                    load.server_link_count.fetch_add(1, Relaxed);
                    self.serve_on_thread(stream, shard).await;
                    load.server_link_count.fetch_sub(1, Relaxed);
                }
            });
        };
        Box::pin(async move {
            let _ = shards[nth].mailbox.send(Command::from_closure(serve)).await;
        })
    }

    /// Serves the link on the current task until it closes.
    pub async fn serve<S: AsyncRead + AsyncWrite + Unpin>(self, stream: S) {
        self.serve_on_thread(stream, NonShardThread).await;
    }

    async fn serve_on_thread<S: AsyncRead + AsyncWrite + Unpin>(
        self,
        stream: S,
        link_thread: impl LinkThread,
    ) {
        let Self {
            hello_message,
            local_node,
            cluster_relay,
            read_ahead_bytes,
            drain_token,
            api_key_revocation_watcher,
        } = self;
        let config = WebSocketConfig::default()
            .read_buffer_size(READ_BUFFER_BYTES)
            .max_message_size(Some(MAX_MESSAGE_BYTES))
            .max_frame_size(Some(MAX_MESSAGE_BYTES));
        let (read_ahead, role) = (read_ahead_bytes.into(), Role::Server);
        let socket =
            WebSocketStream::from_partially_read(stream, read_ahead, role, Some(config)).await;
        let (mut out, mut incoming) = socket.split();
        let handshake_guard = local_node.linked_servers.begin_link_handshake();
        let handshake = async {
            // A node that is still joining would have to drop the server's emits.
            let started = timeout(HANDSHAKE_TIMEOUT, local_node.wait_for_startup()).await;
            started.map_err(|_| CloseReason::NodeJoining)?;
            if local_node.linked_servers.handover_started.is_cancelled() {
                return Err(CloseReason::NodeDraining);
            }
            // The socket's buffer is empty, so this does not block.
            out.send(Message::Binary(wire::encode_hello(&hello_message)))
                .await
                .map_err(|_| CloseReason::ConnectionEnded)?;
            let ready = timeout(HANDSHAKE_TIMEOUT, read_ready_message(&mut incoming)).await;
            ready.unwrap_or(Err(CloseReason::TimedOut(HANDSHAKE_TIMEOUT)))
        };
        let (mut ready, mut rest) = match handshake.await {
            Ok(handshake) => handshake,
            Err(reason) => {
                drop(handshake_guard);
                if !matches!(reason, CloseReason::NodeDraining | CloseReason::ServerLeft) {
                    tracing::warn!(why = %reason, "link handshake failed");
                }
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
            "linked server connected"
        );
        if ready.accepts_clients {
            // Last, so that a `judge` in the same batch applies to the first client.
            rest.push(LinkedServerRequest::StartAcceptingClients {});
        }
        let options = std::mem::take(&mut ready.options);
        let idle_timeout =
            Duration::from_millis(ready.idle_timeout_ms).clamp(MIN_IDLE_TIMEOUT, MAX_IDLE_TIMEOUT);
        let info = server_info_from_ready(ready);
        let hub = &local_node.hub;
        if !info.is_adapter && hub.cede_namespaces_to_linked_servers(&local_node).await {
            // Peers forward broadcasts only once they know that this node does not log them.
            cluster_relay.exchange_summaries().await;
        }
        let server = local_node.linked_servers.register(info);
        local_node.linked_servers.configure(&server, &options);
        let idle_timer = IdleTimer::default();
        let pauses = PauseDetector::new();
        // A separate task, so that these conditions are not polled for every message.
        let watchdog = AbortOnDropHandle::new(tokio::spawn(wait_for_close_reason(
            server.clone(),
            idle_timer.clone(),
            idle_timeout,
            pauses.clone(),
            api_key_revocation_watcher,
            drain_token,
        )));
        let writing = async {
            let mut pings = tokio::time::interval(PING_INTERVAL);
            pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                // Both are cancel-safe.
                let sent = tokio::select! {
                    messages = server.next_message_batch() => {
                        let mut sent = Ok(());
                        let batches = wire::encode_batches(&messages, MAX_BATCH_BYTES);
                        drop(messages);
                        let bytes = batches.iter().map(Bytes::len).sum();
                        let _charge = MemoryUse::BackendQueues.charge(bytes);
                        for message in batches {
                            sent = sent.and(out.send(Message::Binary(message)).await);
                        }
                        sent
                    }
                    _ = pings.tick() => out.send(Message::Ping(Default::default())).await,
                };
                if sent.is_err() {
                    return CloseReason::ConnectionEnded;
                }
            }
        };
        let mut handler = RequestHandler::new(
            local_node.clone(),
            cluster_relay,
            server.clone(),
            link_thread,
        );
        let reading = async {
            if handler.execute_batch(rest).await.is_break() {
                return CloseReason::ServerLeft;
            }
            drop(handshake_guard);
            handler.wait_until_announced().await;
            let mut buffer_shrinker = ReadBufferShrinker::default();
            loop {
                // Both are cancel-safe.
                let message = tokio::select! {
                    biased;
                    Some(request) = handler.next_due() => {
                        handler.complete(request).await;
                        continue;
                    }
                    message = idle_timer.run_during(incoming.next()) => message,
                };
                let Some(Ok(message)) = message else {
                    return CloseReason::ConnectionEnded;
                };
                if pauses.was_paused() {
                    return CloseReason::NodePaused;
                }
                buffer_shrinker.on_message(&message);
                let Message::Binary(bytes) = message else {
                    continue;
                };
                match wire::decode_batch(&bytes) {
                    Ok(requests) => {
                        if handler.execute_batch(requests).await.is_break() {
                            return CloseReason::ServerLeft;
                        }
                        // One read can hold many batches; the pings must not wait for all of them.
                        tokio::task::coop::consume_budget().await;
                    }
                    Err(error) => {
                        return CloseReason::ProtocolError(format!("not understood: {error}"));
                    }
                }
            }
        };
        // `FuturesUnordered` polls each half only when it is woken; every read attempt zeroes a
        // buffer.
        let mut both = FuturesUnordered::from_iter([Either::Left(writing), Either::Right(reading)]);
        let reason = tokio::select! {
            Some(reason) = both.next() => reason,
            reason = watchdog => reason.unwrap_or(CloseReason::ConnectionEnded),
        };
        drop(both);
        handler.finish().await;
        drop(handler);
        unregister_lost_server(&local_node, &server, &reason);
        if let Some(frame) = reason.close_frame() {
            let _ = timeout(HANDSHAKE_TIMEOUT, out.send(Message::Close(Some(frame)))).await;
        }
    }
}

/// Waits until the server has been silent for `idle_timeout`, its queue overflows, its key is
/// revoked, or the node drains or was suspended.
async fn wait_for_close_reason(
    server: Arc<LinkedServer>,
    idle_timer: IdleTimer,
    idle_timeout: Duration,
    pauses: PauseDetector,
    revoked: AbortOnDropHandle<()>,
    draining: CancellationToken,
) -> CloseReason {
    tokio::select! {
        () = idle_timer.expired(idle_timeout) => CloseReason::TimedOut(idle_timeout),
        () = server.queue_overflowed.notified() => CloseReason::QueueOverflowed,
        () = pauses.wait_for_pause() => CloseReason::NodePaused,
        _ = revoked => CloseReason::ApiKeyRevoked,
        () = draining.cancelled() => CloseReason::NodeDraining,
    }
}

/// Reads the server's `ready` message, and returns it with any further requests in the same batch.
async fn read_ready_message<S: AsyncRead + AsyncWrite + Unpin>(
    incoming: &mut SplitStream<WebSocketStream<S>>,
) -> Result<(ReadyMessage, Vec<LinkedServerRequest>), CloseReason> {
    loop {
        let message = incoming.next().await.ok_or(CloseReason::ConnectionEnded)?;
        let bytes = match message {
            Ok(Message::Binary(bytes)) => bytes,
            // The server is already linked through another of this node's addresses.
            Ok(Message::Close(_)) => return Err(CloseReason::ServerLeft),
            Ok(_) => continue,
            Err(tungstenite::Error::Capacity(error)) => {
                return Err(CloseReason::ProtocolError(error.to_string()));
            }
            Err(_) => return Err(CloseReason::ConnectionEnded),
        };
        let requests = wire::decode_batch(&bytes)
            .map_err(|error| CloseReason::ProtocolError(error.to_string()))?;
        let mut requests = requests.into_iter();
        return match requests.next() {
            Some(LinkedServerRequest::Ready(ready))
                if ![BASIC_PROTOCOL_VERSION, PROTOCOL_VERSION]
                    .contains(&ready.protocol_version) =>
            {
                let protocol = ready.protocol_version;
                let detail = format!(
                    "protocol {protocol} is not spoken here, only {BASIC_PROTOCOL_VERSION} and \
                     {PROTOCOL_VERSION}; use the @tidings/socket.io of this node's version"
                );
                Err(CloseReason::ProtocolError(detail))
            }
            Some(LinkedServerRequest::Ready(ready))
                if !ready.id.is_empty() && ready.id.len() <= 64 =>
            {
                let name = ready.name.chars().take(80).collect();
                Ok((ReadyMessage { name, ..ready }, requests.collect()))
            }
            _ => Err(CloseReason::ProtocolError(
                "the first word must be ready, with an id".into(),
            )),
        };
    }
}

/// Extracts the server's identity and configuration from its `ready` message.
fn server_info_from_ready(ready: ReadyMessage) -> ServerInfo {
    let is_adapter = ready.path.as_deref() == Some(ADAPTER_PATH);
    let url_path = ready.path.map(|path| path.trim_end_matches('/').into());
    ServerInfo {
        id: ready.id.into(),
        name: ready.name,
        application_name: ready.application.into(),
        url_path,
        supports_failover: ready.supports_failover,
        delivers_events: ready.delivers_events,
        is_adapter,
        wants_roster: ready.wants_roster,
    }
}

/// Marks a server as lost, which starts failover, and notifies the other servers.
fn unregister_lost_server(local: &LocalNode, server: &Arc<LinkedServer>, reason: &CloseReason) {
    let info = &server.info;
    let clients = server.client_count();
    match reason {
        CloseReason::ServerLeft | CloseReason::NodeDraining => {
            tracing::info!(
                backend = &*info.name,
                id = &*info.id,
                clients,
                "linked server disconnected"
            );
        }
        _ => {
            tracing::warn!(backend = &*info.name, id = &*info.id, clients, why = %reason, "linked server lost");
        }
    }
    local.linked_servers.mark_lost(server);
    let message = InterServerMessage {
        sender_id: info.id.to_string(),
        recipient_id: None,
        body: None,
    };
    message.send(local);
}

/// Fails over the clients of lost servers for as long as the node runs.
pub async fn run_failover_loop(local: Arc<LocalNode>) {
    const RETRY_INTERVAL: Duration = Duration::from_secs(1);
    loop {
        let _ = timeout(
            RETRY_INTERVAL,
            local.linked_servers.availability_changed.notified(),
        )
        .await;
        local.hub.fail_over_lost_servers(&local).await;
    }
}
