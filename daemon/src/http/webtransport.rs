//! WebTransport, Engine.IO's third transport: HTTP/3 over QUIC, which goes on where packets are lost and addresses
//! change. Each client is joined with a WebSocket of this node by a local pair of sockets, so what holds for those holds
//! for it: origins, limits, slow readers, drain.
//!
//! `frames` is PURE: what a client speaks, made into the frames of a WebSocket and back.

mod frames;

use std::{
    fmt::Write as _,
    io,
    net::{SocketAddr, UdpSocket},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use hyper::{
    Uri,
    header::{
        CONNECTION, CONTENT_LENGTH, HOST, HeaderName, HeaderValue, TRANSFER_ENCODING, UPGRADE,
    },
};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use ring::hmac;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt},
    net::UnixStream,
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};
use tokio_util::sync::CancellationToken;
use wtransport::{
    Connection, RecvStream, SendStream, VarInt,
    endpoint::{IncomingSessionFuture, SessionRequest},
    quinn::{
        ConnectionId, ConnectionIdGenerator, Endpoint, EndpointConfig, IdleTimeout, Incoming,
        ServerConfig, TokioRuntime, TransportConfig, crypto::rustls::QuicServerConfig,
    },
};

use crate::{
    node::Node,
    random,
    shard::command::{Command, Ingress, OpenStreamGuard, ShardHandle},
    tls::ServerCert,
    transport::websocket::pair,
};
use frames::{InboundTranscoder, MalformedPacket, OpenPacket, OutboundTranscoder};

/// What clients speak, as TLS calls it.
const ALPN_H3: &[u8] = b"h3";

/// Clients that may be on their way in at once, and connections that never became one; further ones are refused.
const MAX_PENDING_HANDSHAKES: usize = 1024;

/// With more than this on their way in, each has to prove its address first.
const ADDRESS_VALIDATION_THRESHOLD: usize = 64;

/// Streams that a client may open: HTTP/3 has some of its own.
const MAX_STREAMS: u32 = 16;

/// Bytes that may be on their way from a client, on a stream and in all.
const FLOW_CONTROL_WINDOW: u32 = 256 << 10;

/// Bytes taken at once.
const READ_CHUNK_BYTES: usize = 16 << 10;

/// Bytes of datagrams that are kept of a client. It may send some, though nobody reads them.
const DATAGRAM_BUFFER_BYTES: usize = 64 << 10;

/// How long a client may take for the last that it is told, as one with a WebSocket.
const CLOSE_LINGER: Duration = Duration::from_secs(15);

/// The name of the key in the store by which clients know that a node has lost them.
const RESET_KEY_NAME: &str = "quic_key";

/// The listener.
pub(crate) struct WebTransport {
    endpoint: Endpoint,
    node: Arc<Node>,
    /// Files that clients may have open.
    fd_limit: usize,
    /// As many as there are clients, and one.
    clients: Arc<()>,
}

/// Names connections at random: those of an earlier start are told apart from noise by nothing, so whoever
/// uses one is told that it is gone, rather than left to wait.
struct RandomCidGenerator;

impl ConnectionIdGenerator for RandomCidGenerator {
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

/// The code with which one ends that never became a client.
const REJECTED_CLOSE_CODE: VarInt = VarInt::from_u32(0);

/// What became of a client that did not get in.
#[derive(Debug, thiserror::Error)]
enum SessionError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Malformed(#[from] MalformedPacket),
    #[error("the client is gone")]
    Closed,
}

impl WebTransport {
    /// Listens on a socket. Clients are shown what those of the public listener are.
    pub(crate) async fn new(
        node: Arc<Node>,
        socket: UdpSocket,
        fd_limit: usize,
    ) -> io::Result<Self> {
        let store = node.recovery.store();
        let key = match store.meta(RESET_KEY_NAME).await.map_err(io::Error::other)? {
            Some(key) => key,
            None => {
                let key = random::bytes::<32>().to_vec();
                let put = store.put_meta(RESET_KEY_NAME, key.clone()).await;
                put.map_err(io::Error::other).map(|()| key)?
            }
        };
        let key = hmac::Key::new(hmac::HMAC_SHA256, &key);
        let mut endpoint_config = EndpointConfig::new(Arc::new(key));
        endpoint_config.cid_generator(|| Box::new(RandomCidGenerator));
        let config = server_config(&node)?;
        let runtime = Arc::new(TokioRuntime);
        let endpoint = Endpoint::new(endpoint_config, Some(config), socket, runtime)?;
        Ok(Self {
            endpoint,
            node,
            fd_limit,
            clients: Arc::new(()),
        })
    }

    /// Where it listens.
    pub(crate) fn address(&self) -> io::Result<SocketAddr> {
        self.endpoint.local_addr()
    }

    /// Takes clients in until the node closes.
    pub(crate) async fn serve(self, shutdown: CancellationToken) {
        let handshake_permits = Arc::new(Semaphore::new(MAX_PENDING_HANDSHAKES));
        while let Some(Some(incoming)) = shutdown.run_until_cancelled(self.endpoint.accept()).await
        {
            let clients = Arc::strong_count(&self.clients);
            let unestablished = self.endpoint.open_connections().saturating_sub(clients);
            let open_files: usize = self.node.shards.iter().map(ShardHandle::open_streams).sum();
            let permit = handshake_permits.clone().try_acquire_owned();
            // Each takes one file for either end of its pair.
            let Some(permit) = permit.ok().filter(|_| {
                unestablished < MAX_PENDING_HANDSHAKES && open_files + 2 < self.fd_limit
            }) else {
                incoming.refuse();
                continue;
            };
            let is_under_load = handshake_permits.available_permits()
                < MAX_PENDING_HANDSHAKES - ADDRESS_VALIDATION_THRESHOLD;
            if is_under_load && !incoming.remote_address_validated() {
                // It can be asked, as it has proved nothing.
                let _ = incoming.retry();
                continue;
            }
            let (node, client) = (self.node.clone(), self.clients.clone());
            tokio::spawn(serve_client(node, incoming, client, permit));
        }
        /// Clients have left by now, or will not.
        const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
        self.endpoint.close(0_u32.into(), b"");
        let _ = timeout(SHUTDOWN_TIMEOUT, self.endpoint.wait_idle()).await;
    }
}

/// What a client is shown now, and may do.
fn server_config(node: &Node) -> io::Result<ServerConfig> {
    let server_cert = node.certificate.current.as_ref();
    let ServerCert { acceptor, .. } = &*server_cert.ok_or(io::ErrorKind::Unsupported)?.load_full();
    let mut tls = (**acceptor.config()).clone();
    tls.alpn_protocols = vec![ALPN_H3.to_vec()];
    let tls = QuicServerConfig::try_from(tls).map_err(io::Error::other)?;
    let timing = &node.settings.timing;
    let idle = IdleTimeout::try_from(timing.ping_interval + timing.ping_timeout);
    let mut transport = TransportConfig::default();
    transport
        .max_idle_timeout(idle.ok())
        .max_concurrent_bidi_streams(MAX_STREAMS.into())
        .max_concurrent_uni_streams(MAX_STREAMS.into())
        .stream_receive_window(FLOW_CONTROL_WINDOW.into())
        .receive_window(FLOW_CONTROL_WINDOW.into())
        // What waits for a client waits in its outbox, which is bounded and drops what is stale.
        .send_window(FLOW_CONTROL_WINDOW.into())
        .datagram_receive_buffer_size(Some(DATAGRAM_BUFFER_BYTES));
    let mut server_config = ServerConfig::with_crypto(Arc::new(tls));
    server_config.transport_config(Arc::new(transport));
    Ok(server_config)
}

/// Serves a client to its end. What goes wrong concerns nobody but the client, which sees it.
async fn serve_client(
    node: Arc<Node>,
    incoming: Incoming,
    _client: Arc<()>,
    permit: OwnedSemaphorePermit,
) {
    let timing = &node.settings.timing;
    let mut session = None;
    let established = timeout(
        timing.upgrade_timeout,
        establish(&node, incoming, &mut session),
    )
    .await;
    drop(permit);
    match established {
        // The node gives one up that is silent for so long, and then nobody reads here.
        Ok(Ok(client)) => client.run(timing.ping_interval + timing.ping_timeout).await,
        _ => session
            .into_iter()
            .for_each(|session: Connection| session.close(REJECTED_CLOSE_CODE, b"")),
    }
}

/// A client and its WebSocket.
struct Bridge {
    connection: Connection,
    send: SendStream,
    recv: RecvStream,
    /// What it has sent behind its first packet.
    read_ahead: Vec<u8>,
    websocket: UnixStream,
    _counted: OpenStreamGuard,
}

/// Lets a client say which connection it has, and asks the node for a WebSocket for it.
async fn establish(
    node: &Node,
    incoming: Incoming,
    session: &mut Option<Connection>,
) -> Result<Bridge, SessionError> {
    let connecting = incoming.accept_with(Arc::new(server_config(node)?));
    let connecting = connecting.map_err(|_| SessionError::Closed)?;
    let request = IncomingSessionFuture::with_quic_connecting(connecting).await;
    let request = request.map_err(|_| SessionError::Closed)?;
    let (address, head) = (
        request.remote_address(),
        RequestHead::from_session(&request)?,
    );
    let connection = request.accept().await.map_err(|_| SessionError::Closed)?;
    let connection = session.insert(connection);
    let (send, mut recv) = connection
        .accept_bi()
        .await
        .map_err(|_| SessionError::Closed)?;
    let mut read_ahead = Vec::new();
    let opening = loop {
        if let Some((opening, length)) = OpenPacket::parse(&read_ahead)? {
            read_ahead.drain(..length);
            break opening;
        }
        if recv.read_buf(&mut read_ahead).await? == 0 {
            return Err(SessionError::Closed);
        }
    };
    let (mut websocket, stream) = pair()?;
    let shards = node.shards.iter();
    let shard = shards
        .min_by_key(|shard| shard.open_streams())
        .ok_or(SessionError::Closed)?;
    let accept = Command::Accept(stream, address, Ingress::Quic);
    let mailbox_permit = shard
        .mailbox
        .reserve()
        .await
        .map_err(|_| SessionError::Closed)?;
    // The shard counts its end of the pair down itself.
    shard.metrics.streams.fetch_add(1, Relaxed);
    let counted = OpenStreamGuard::new(shard.metrics.clone());
    mailbox_permit.send(accept);
    let upgrade_request = head.to_upgrade_request(opening.sid.as_deref());
    websocket.write_all(upgrade_request.as_bytes()).await?;
    let connection = session.take().ok_or(SessionError::Closed)?;
    Ok(Bridge {
        connection,
        send,
        recv,
        read_ahead,
        websocket,
        _counted: counted,
    })
}

/// What a client asked for, as it is asked of the node.
struct RequestHead {
    uri: Uri,
    /// Lines of headers.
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
        for (name, value) in request.headers() {
            // What is no header of HTTP/1.1 says how HTTP/3 is spoken.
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

    /// The request for a WebSocket: a new one, or one for a connection that polls. There is no other version
    /// of Engine.IO that speaks WebTransport, and so its client does not name it.
    fn to_upgrade_request(&self, sid: Option<&str>) -> String {
        let (path, headers) = (self.uri.path(), &self.headers);
        let sid = sid.map(|sid| format!("&sid={}", utf8_percent_encode(sid, NON_ALPHANUMERIC)));
        let sid = sid.unwrap_or_default();
        format!(
            "GET {path}?EIO=4&transport=websocket{sid} HTTP/1.1\r\n{headers}Connection: Upgrade\r\n\
             Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
        )
    }
}

impl Bridge {
    /// Carries packets both ways until either side ends, or the client reads nothing for so long.
    async fn run(self, write_timeout: Duration) {
        let Self {
            connection,
            mut send,
            mut recv,
            read_ahead,
            websocket,
            _counted,
        } = self;
        let (mut ws_reader, mut ws_writer) = websocket.into_split();
        let up = async {
            let mut inbound = InboundTranscoder::default();
            let mut out = Vec::new();
            inbound.push(&read_ahead, &mut out)?;
            loop {
                ws_writer.write_all(&out).await?;
                out = Vec::new();
                let chunk = recv
                    .quic_stream_mut()
                    .read_chunk(READ_CHUNK_BYTES, true)
                    .await;
                let Ok(Some(chunk)) = chunk else {
                    return Ok::<_, SessionError>(());
                };
                inbound.push(&chunk.bytes, &mut out)?;
            }
        };
        let down = async {
            let (status, mut read) = response_head(&mut ws_reader).await?;
            if status != SWITCHING_PROTOCOLS {
                return Ok((status, Vec::new()));
            }
            let mut outbound = OutboundTranscoder::default();
            loop {
                let mut out = Vec::new();
                outbound.push(&read, &mut out);
                // Whoever is silent keeps no buffer.
                read = Vec::new();
                let written = timeout(write_timeout, send.write_all(&out)).await?;
                written.map_err(io::Error::other)?;
                drop(out);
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
            Ok((code, reason.to_vec()))
        };
        let ended = tokio::select! {
            _ = up => None,
            ended = down => ended.ok(),
            _ = connection.closed() => None,
        };
        let (code, reason) = ended.unwrap_or_default();
        // All that was said before must arrive first.
        let _ = timeout(CLOSE_LINGER, send.finish()).await;
        connection.close(VarInt::from_u32(code.into()), &reason);
    }
}

/// The status of an answer that makes a WebSocket of a connection.
const SWITCHING_PROTOCOLS: u16 = 101;

/// Reads the head of the node's answer: its status, and what came behind it.
async fn response_head(ws_reader: &mut (impl AsyncRead + Unpin)) -> io::Result<(u16, Vec<u8>)> {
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
