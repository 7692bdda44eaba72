//! WebTransport, Engine.IO's third transport. It runs on HTTP/3 over QUIC, which copes with packet
//! loss and address changes.
//!
//! Each client is bridged to a WebSocket on this node through a local socket pair, so origin
//! checks, limits, slow reader handling and draining apply unchanged.
//!
//! `frames` is PURE and converts between WebTransport and WebSocket framing. `session` speaks
//! HTTP/3.

mod frames;
mod session;

use std::{
    fmt::Write as _,
    io,
    net::UdpSocket,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use aws_lc_rs::hmac;
use frames::{InboundTranscoder, MalformedPacket, OpenPacket, OutboundTranscoder};
use hyper::{
    Uri,
    header::{
        CONNECTION, CONTENT_LENGTH, HOST, HeaderName, HeaderValue, TRANSFER_ENCODING, UPGRADE,
    },
};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use session::Session;
use tidings_common::rejection_log::{Cause, log_rejection};
use tidings_common::{memory::MemoryUse, random, tls::ServerCert};
use tidings_dataplane::{
    memory_budget::{MemoryBudget, ShedAction},
    shard::{
        command::{Command, ListenerKind, ShardHandle},
        metrics::OpenStreamGuard,
    },
    transport::websocket::create_socket_pair,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt},
    net::UnixStream,
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use wtransport::{
    proto::session::SessionRequest,
    quinn::{
        ConnectionId, ConnectionIdGenerator, Endpoint, EndpointConfig, IdleTimeout, Incoming,
        RecvStream, SendStream, ServerConfig, TokioRuntime, TransportConfig,
        crypto::rustls::QuicServerConfig,
    },
};

use crate::node::Node;

/// ALPN identifier of HTTP/3.
const ALPN_H3: &[u8] = b"h3";

/// Maximum number of handshakes in progress, and of QUIC connections without a session. Further
/// ones are refused.
const MAX_PENDING_HANDSHAKES: usize = 1024;

/// Number of pending handshakes above which new clients must validate their address first.
const ADDRESS_VALIDATION_THRESHOLD: usize = 64;

/// Maximum number of concurrent streams per client. HTTP/3 needs some for itself.
const MAX_STREAMS_PER_CLIENT: u32 = 16;

/// QUIC flow control window in bytes, per stream and per connection.
const FLOW_CONTROL_WINDOW: u32 = 256 << 10;

/// Maximum size of one read.
const READ_CHUNK_BYTES: usize = 16 << 10;

/// Receive buffer for a client's datagrams. Clients may send them, but they are never read.
const DATAGRAM_BUFFER_BYTES: usize = 64 << 10;

/// Time that a client has to read the remaining data at close, the same as for a WebSocket.
const CLOSE_FLUSH_TIMEOUT: Duration = Duration::from_secs(15);

/// Store key of the secret for QUIC stateless resets, which tell clients that the node has lost
/// their connection.
const QUIC_RESET_SECRET_STORE_KEY: &str = "quic_key";

/// The WebTransport listener.
pub(crate) struct WebTransportListener {
    endpoint: Endpoint,
    node: Arc<Node>,
    /// Number of file descriptors available for clients.
    fd_limit: usize,
    /// One task per client.
    client_tasks: TaskTracker,
}

/// Generates purely random connection ids. Ids from an earlier run then still look valid, so their
/// clients get a stateless reset instead of waiting for a timeout.
struct RandomConnectionIdGenerator;

impl ConnectionIdGenerator for RandomConnectionIdGenerator {
    fn generate_cid(&mut self) -> ConnectionId {
        ConnectionId::new(&random::bytes::<8>())
    }

    fn cid_len(&self) -> usize {
        8
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

/// Error that ends a WebTransport session.
#[derive(Debug, thiserror::Error)]
enum SessionError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    MalformedPacket(#[from] MalformedPacket),
    #[error("the client disconnected")]
    Closed,
}

impl WebTransportListener {
    /// Listens on `socket`, with the same certificate as the public listener.
    pub(crate) async fn new(
        node: Arc<Node>,
        socket: UdpSocket,
        fd_limit: usize,
    ) -> io::Result<Self> {
        let store = node.recovery_service.store();
        let key = match store
            .get_metadata(QUIC_RESET_SECRET_STORE_KEY)
            .await
            .map_err(io::Error::other)?
        {
            Some(key) => key,
            None => {
                let key = random::bytes::<32>().to_vec();
                let put = store
                    .put_metadata(QUIC_RESET_SECRET_STORE_KEY, key.clone())
                    .await;
                put.map_err(io::Error::other).map(|()| key)?
            }
        };
        let key = hmac::Key::new(hmac::HMAC_SHA256, &key);
        let mut endpoint_config = EndpointConfig::new(Arc::new(key));
        endpoint_config.cid_generator(|| Box::new(RandomConnectionIdGenerator));
        let config = build_quic_server_config(&node)?;
        let runtime = Arc::new(TokioRuntime);
        let endpoint = Endpoint::new(endpoint_config, Some(config), socket, runtime)?;
        Ok(Self {
            endpoint,
            node,
            fd_limit,
            client_tasks: TaskTracker::new(),
        })
    }

    /// Accepts clients until `shutdown` is cancelled.
    pub(crate) async fn serve(self, shutdown: CancellationToken) {
        let handshake_permits = Arc::new(Semaphore::new(MAX_PENDING_HANDSHAKES));
        while let Some(Some(incoming)) = shutdown.run_until_cancelled(self.endpoint.accept()).await
        {
            let clients = self.client_tasks.len();
            let unestablished = self.endpoint.open_connections().saturating_sub(clients);
            let open_files: usize = self
                .node
                .shards
                .iter()
                .map(ShardHandle::open_stream_count)
                .sum();
            let permit = handshake_permits.clone().try_acquire_owned();
            // Each client needs two descriptors for its socket pair.
            let Some(permit) = permit.ok().filter(|_| {
                unestablished < MAX_PENDING_HANDSHAKES && open_files + 2 < self.fd_limit
            }) else {
                let ip = incoming.remote_address().ip().to_canonical();
                log_rejection(Cause::Unavailable, || format!("webtransport from {ip}"));
                incoming.refuse();
                continue;
            };
            let is_under_load = handshake_permits.available_permits()
                < MAX_PENDING_HANDSHAKES - ADDRESS_VALIDATION_THRESHOLD;
            if is_under_load && !incoming.remote_address_validated() {
                // A retry is always possible for an unvalidated address.
                let _ = incoming.retry();
                continue;
            }
            self.client_tasks
                .spawn(serve_client(self.node.clone(), incoming, permit));
        }
        /// Time to wait for sessions to end, and then for their connections. Clients have already
        /// been drained.
        const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
        self.client_tasks.close();
        let _ = timeout(SHUTDOWN_TIMEOUT, self.client_tasks.wait()).await;
        self.endpoint.close(0_u32.into(), b"");
        let _ = timeout(SHUTDOWN_TIMEOUT, self.endpoint.wait_idle()).await;
    }
}

/// Builds the QUIC server configuration with the current certificate.
fn build_quic_server_config(node: &Node) -> io::Result<ServerConfig> {
    let server_cert = node.certificate.server_cert.as_ref();
    let ServerCert { tls_acceptor, .. } =
        &*server_cert.ok_or(io::ErrorKind::Unsupported)?.load_full();
    let mut tls = (**tls_acceptor.config()).clone();
    tls.alpn_protocols = vec![ALPN_H3.to_vec()];
    let tls = QuicServerConfig::try_from(tls).map_err(io::Error::other)?;
    let idle = IdleTimeout::try_from(max_client_silence(node));
    let mut transport = TransportConfig::default();
    transport
        .max_idle_timeout(idle.ok())
        .max_concurrent_bidi_streams(MAX_STREAMS_PER_CLIENT.into())
        .max_concurrent_uni_streams(MAX_STREAMS_PER_CLIENT.into())
        .stream_receive_window(FLOW_CONTROL_WINDOW.into())
        .receive_window(FLOW_CONTROL_WINDOW.into())
        // Keep the backlog in the client's outbox, which is bounded and drops stale data.
        .send_window(FLOW_CONTROL_WINDOW.into())
        .datagram_receive_buffer_size(Some(DATAGRAM_BUFFER_BYTES));
    let mut server_config = ServerConfig::with_crypto(Arc::new(tls));
    server_config.transport_config(Arc::new(transport));
    Ok(server_config)
}

/// Returns the longest time for which any new client may be silent. QUIC needs its idle timeout
/// before the client's linked server is known.
fn max_client_silence(node: &Node) -> Duration {
    node.linked_servers
        .longest_timeout(|options| options.timeouts.max_silence())
}

/// Serves a client until it disconnects. Errors are ignored, since they affect only the client,
/// which sees them itself.
async fn serve_client(node: Arc<Node>, incoming: Incoming, permit: OwnedSemaphorePermit) {
    let upgrade_timeout = node
        .linked_servers
        .longest_timeout(|options| options.timeouts.upgrade_timeout);
    let establishing = establish_websocket_bridge(&node, incoming);
    let established = timeout(upgrade_timeout, establishing).await;
    drop(permit);
    if let Ok(Ok(client)) = established {
        // The node drops a client that is silent for this long, so a blocked write need not wait
        // longer.
        client
            .run(max_client_silence(&node), &node.memory_budget)
            .await;
    }
}

/// A WebTransport session, paired with the WebSocket that represents it on a shard.
struct WebSocketBridge {
    session: Session,
    send_stream: SendStream,
    recv_stream: RecvStream,
    /// Bytes that the client sent after its open packet.
    buffered_client_bytes: Vec<u8>,
    websocket: UnixStream,
    _open_stream_guard: OpenStreamGuard,
}

/// Accepts a session, reads the client's open packet, and sends a WebSocket request for it to a
/// shard.
async fn establish_websocket_bridge(
    node: &Node,
    incoming: Incoming,
) -> Result<WebSocketBridge, SessionError> {
    let connecting = incoming.accept_with(Arc::new(build_quic_server_config(node)?));
    let connecting = connecting.map_err(|_| SessionError::Closed)?;
    let connection = connecting.await.map_err(|_| SessionError::Closed)?;
    let address = connection.remote_address();
    let (session, request) = Session::accept(connection).await?;
    let head = RequestHead::from_session(&request)?;
    let (send_stream, mut recv_stream, mut buffered_client_bytes) = session.accept_stream().await?;
    let opening = loop {
        if let Some((opening, length)) = OpenPacket::parse(&buffered_client_bytes)? {
            buffered_client_bytes.drain(..length);
            break opening;
        }
        if recv_stream.read_buf(&mut buffered_client_bytes).await? == 0 {
            return Err(SessionError::Closed);
        }
    };
    let (mut websocket, stream) = create_socket_pair()?;
    let shard = ShardHandle::choose(&node.shards).ok_or(SessionError::Closed)?;
    let accept = Command::ServeAcceptedStream(stream, address, ListenerKind::Quic);
    let mailbox_permit = shard
        .mailbox
        .reserve()
        .await
        .map_err(|_| SessionError::Closed)?;
    // The shard decrements this for its own end of the pair.
    shard.metrics.open_stream_count.fetch_add(1, Relaxed);
    let counted = OpenStreamGuard::new(shard.metrics.clone());
    mailbox_permit.send(accept);
    let upgrade_request = head.to_upgrade_request(opening.sid.as_deref());
    websocket.write_all(upgrade_request.as_bytes()).await?;
    Ok(WebSocketBridge {
        session,
        send_stream,
        recv_stream,
        buffered_client_bytes,
        websocket,
        _open_stream_guard: counted,
    })
}

/// The URI and headers of a WebTransport request, to be forwarded as HTTP/1.1.
struct RequestHead {
    uri: Uri,
    /// Header lines in HTTP/1.1 format.
    headers: String,
}

impl RequestHead {
    fn from_session(request: &SessionRequest) -> Result<Self, MalformedPacket> {
        let uri = request.path().parse().map_err(|_| MalformedPacket)?;
        let mut headers = String::new();
        let mut add = |name: &HeaderName, value: &str| {
            HeaderValue::from_str(value).map_err(|_| MalformedPacket)?;
            write!(headers, "{name}: {value}\r\n").map_err(|_| MalformedPacket)
        };
        add(&HOST, request.authority())?;
        for (name, value) in request.headers().as_ref() {
            // Skip HTTP/3 pseudo-headers, which are not valid HTTP/1.1 header names.
            let Ok(name) = HeaderName::from_bytes(name.as_bytes()) else {
                continue;
            };
            let own = [CONNECTION, CONTENT_LENGTH, HOST, TRANSFER_ENCODING, UPGRADE];
            if !own.contains(&name) && !name.as_str().starts_with("sec-websocket-") {
                add(&name, value)?;
            }
        }
        Ok(Self { uri, headers })
    }

    /// Formats the WebSocket request for a new connection, or for upgrading the connection `sid`.
    /// Adds `EIO=4`, which clients omit because no other version supports WebTransport.
    fn to_upgrade_request(&self, sid: Option<&str>) -> String {
        let (path, headers) = (self.uri.path(), &self.headers);
        let sid = sid.map(|sid| format!("&sid={}", utf8_percent_encode(sid, NON_ALPHANUMERIC)));
        let sid = sid.unwrap_or_default();
        format!(
            "GET {path}?EIO=4&transport=webtransport{sid} HTTP/1.1\r\n{headers}Connection: Upgrade\r\n\
             Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
        )
    }
}

impl WebSocketBridge {
    /// Forwards packets in both directions until either side closes, or the client reads nothing
    /// for `write_timeout`.
    async fn run(self, write_timeout: Duration, budget: &MemoryBudget) {
        let Self {
            mut session,
            mut send_stream,
            mut recv_stream,
            buffered_client_bytes,
            websocket,
            _open_stream_guard,
        } = self;
        let (mut ws_reader, mut ws_writer) = websocket.into_split();
        let up = async {
            let mut inbound = InboundTranscoder::default();
            let mut out = Vec::new();
            inbound.transcode(&buffered_client_bytes, &mut out)?;
            loop {
                ws_writer.write_all(&out).await?;
                out = Vec::new();
                let chunk = recv_stream.read_chunk(READ_CHUNK_BYTES, true).await;
                let Ok(Some(chunk)) = chunk else {
                    return Ok::<_, SessionError>(());
                };
                inbound.transcode(&chunk.bytes, &mut out)?;
            }
        };
        let connection = session.connection().clone();
        let down = async {
            let (status, mut read) = read_response_head(&mut ws_reader).await?;
            if status != SWITCHING_PROTOCOLS_STATUS {
                return Ok(None);
            }
            let mut outbound = OutboundTranscoder::default();
            loop {
                let mut out = Vec::new();
                outbound.transcode(&read, &mut out);
                // Free the buffer, so that an idle client holds none.
                read = Vec::new();
                // QUIC keeps a copy of all that the client has not acknowledged.
                connection.set_send_window(match budget.requires(ShedAction::ClearCaches) {
                    true => READ_CHUNK_BYTES as u64,
                    false => FLOW_CONTROL_WINDOW.into(),
                });
                tokio::select! {
                    biased;
                    written = send_stream.write_chunk(MemoryUse::ClientQueues.charge_buffer(out)) => {
                        written.map_err(io::Error::other)?;
                    }
                    () = budget.wait_for_write_timeout(write_timeout) => return Ok(None),
                }
                if outbound.is_closed() {
                    break;
                }
                ws_reader.readable().await?;
                read.reserve_exact(READ_CHUNK_BYTES);
                match ws_reader.try_read_buf(&mut read) {
                    Ok(0) => break,
                    Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                    _ => {}
                }
            }
            let (code, reason) = outbound.close_status();
            Ok(Some((code, reason.to_vec())))
        };
        let close_status = tokio::select! {
            _ = up => Some(Default::default()),
            ended = down => ended.unwrap_or_else(|_| Some(Default::default())),
            () = session.closed_by_client() => None,
        };
        // A rejected client needs an error, because it would ignore a close and wait for its timeout.
        let Some((code, reason)) = close_status else {
            return;
        };
        drop((ws_reader, ws_writer));
        // Let the remaining data arrive before closing.
        let _ = send_stream.finish();
        let _ = timeout(CLOSE_FLUSH_TIMEOUT, send_stream.stopped()).await;
        session.close(code, &reason).await;
    }
}

/// HTTP status of a successful WebSocket upgrade.
const SWITCHING_PROTOCOLS_STATUS: u16 = 101;

/// Reads the head of the shard's HTTP response. Returns its status and the bytes that followed it.
async fn read_response_head(
    ws_reader: &mut (impl AsyncRead + Unpin),
) -> io::Result<(u16, Vec<u8>)> {
    let mut read = Vec::new();
    loop {
        let mut headers = [httparse::EMPTY_HEADER; 32];
        let mut response_head = httparse::Response::new(&mut headers);
        let parsed = response_head.parse(&read).map_err(io::Error::other)?;
        if let (httparse::Status::Complete(length), Some(status)) = (parsed, response_head.code) {
            return Ok((status, read.split_off(length)));
        }
        if ws_reader.read_buf(&mut read).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}
