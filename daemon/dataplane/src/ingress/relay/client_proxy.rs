//! Proxies clients to the node that holds their connection.
//!
//! Polls and POSTs are proxied one at a time. A WebSocket becomes a byte tunnel, and the holder's
//! shard gets one end of a local socket pair in its place. Identity and address limits were checked
//! at the handshake and are not checked again.

use std::{
    sync::{
        Arc, LazyLock,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use tidings_cluster::ClientTunnel;
use tidings_common::memory::MemoryUse;
use tidings_protocol::{
    poll_body::PollBody,
    poll_response::{PollResponse, PostResponse, Rejection},
    reason::Transport,
    request_stamp::RequestStamp,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::UnixStream,
    sync::oneshot,
    time::timeout,
};

use super::{
    LocalNodeHandle,
    proxied_request::{ProxiedRequest, decode_response, encode_response},
    transport_options::RemoteTransportOptions,
    tunnel_header::{DEFLATE_ACCEPTED, TunnelHeader, TunnelKind},
};
use crate::{
    byte_permits::BytePermits,
    hub::LocalNode,
    ids::NodeBootHash,
    peers::Peers,
    shard::{
        command::{Command, ShardHandle},
        metrics::OpenStreamGuard,
    },
    transport::websocket::{DetachedWebSocket, MovableTcpStream, create_socket_pair},
};

/// Time allowed for a peer to accept or reject a tunnel.
const TUNNEL_OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// Size of a proxied poll's response above which it needs a permit.
const LARGE_RESPONSE_BYTES: usize = 16 << 10;

/// Limits the large responses on their way to peers, each of which is a copy.
static LARGE_RESPONSE_PERMITS: LazyLock<BytePermits> = LazyLock::new(|| BytePermits::new(16 << 20));

/// Proxies clients to peers, and serves the clients that peers proxy to this node.
pub struct ClientProxy {
    peers: Arc<Peers>,
    local_node: LocalNodeHandle,
    /// Shared with the open tunnels.
    counters: Arc<ProxyCounters>,
    /// The options under which proxied requests are served.
    pub transport_options: RemoteTransportOptions,
}

/// Atomic counters behind `ProxyStats`.
#[derive(Debug, Default)]
struct ProxyCounters {
    requests_sent: AtomicU64,
    requests_received: AtomicU64,
    outbound_tunnels: AtomicUsize,
    inbound_tunnels: AtomicUsize,
}

/// Statistics of client traffic proxied to and from peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProxyStats {
    /// Polls and POSTs proxied to peers.
    pub requests_sent: u64,
    /// Polls and POSTs that peers proxied to this node.
    pub requests_received: u64,
    /// Open WebSockets on this node that are tunnelled to the peer that holds their Engine.IO
    /// connection.
    pub outbound_tunnels: usize,
    /// Engine.IO connections on this node whose WebSockets are tunnelled in from peers.
    pub inbound_tunnels: usize,
}

/// An open tunnel to the node that holds a WebSocket's connection.
pub struct WebSocketTunnel {
    peer_stream: ClientTunnel,
    counters: Arc<ProxyCounters>,
    /// Whether the peer accepted the client's offer of permessage-deflate.
    uses_deflate: bool,
}

/// Increments a gauge, and decrements it on drop.
struct GaugeGuard<'a>(&'a AtomicUsize);

impl<'a> GaugeGuard<'a> {
    fn new(count: &'a AtomicUsize) -> Self {
        count.fetch_add(1, Relaxed);
        Self(count)
    }
}

impl Drop for GaugeGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

impl WebSocketTunnel {
    /// Returns whether the peer accepted the client's offer of permessage-deflate.
    pub fn uses_deflate(&self) -> bool {
        self.uses_deflate
    }

    /// Copies bytes between the tunnel and the client's stream until both end or either fails.
    pub async fn copy_bidirectional<S>(self, stream: S)
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let _open = GaugeGuard::new(&self.counters.outbound_tunnels);
        // Both ends observe any failure, so there is nothing to report.
        let _ = self.peer_stream.copy_bidirectional(stream).await;
    }
}

impl ClientProxy {
    pub(super) fn new(peers: Arc<Peers>, local_node: LocalNodeHandle) -> Self {
        Self {
            transport_options: RemoteTransportOptions::new(peers.clone()),
            peers,
            local_node,
            counters: Arc::default(),
        }
    }

    /// Returns the current proxy statistics.
    pub fn stats(&self) -> ProxyStats {
        let counters = &self.counters;
        ProxyStats {
            requests_sent: counters.requests_sent.load(Relaxed),
            requests_received: counters.requests_received.load(Relaxed),
            outbound_tunnels: counters.outbound_tunnels.load(Relaxed),
            inbound_tunnels: counters.inbound_tunnels.load(Relaxed),
        }
    }

    /// Proxies a long-poll request to the node that holds the connection. Drop the future when the
    /// client disconnects, which notifies that node.
    pub async fn proxy_poll(
        &self,
        boot: NodeBootHash,
        sid: &str,
        stamp: Option<RequestStamp>,
    ) -> PollResponse {
        match self.proxy_request(boot, sid, stamp, None).await {
            Ok(body) => {
                let body = MemoryUse::ClientQueues.charge_buffer(body.into());
                PollResponse::Packets(PollBody::from_encoded(body), None)
            }
            Err(rejection) => PollResponse::Rejected(rejection),
        }
    }

    /// Proxies a POST.
    pub async fn proxy_post(
        &self,
        boot: NodeBootHash,
        sid: &str,
        stamp: Option<RequestStamp>,
        body: Bytes,
    ) -> PostResponse {
        match self.proxy_request(boot, sid, stamp, Some(body)).await {
            Ok(_) => PostResponse::ok_with_written_signal().0,
            Err(rejection) => PostResponse::Rejected(rejection),
        }
    }

    async fn proxy_request(
        &self,
        boot: NodeBootHash,
        sid: &str,
        stamp: Option<RequestStamp>,
        post_body: Option<Bytes>,
    ) -> Result<Bytes, Rejection> {
        let (Some(cluster), Some(holder)) =
            (self.peers.cluster(), self.peers.peer_by_boot_hash(boot))
        else {
            return Err(Rejection::UnknownSid);
        };
        self.counters.requests_sent.fetch_add(1, Relaxed);
        let sid = sid.to_owned();
        let request = ProxiedRequest {
            sid,
            stamp,
            post_body,
        }
        .encode();
        let response = cluster.proxy_client_request(&holder, request).await.ok();
        let response = response.and_then(|response| decode_response(&response));
        response.unwrap_or_else(|| Err(self.rejection_for_unreachable_peer(boot)))
    }

    /// Opens a tunnel for a WebSocket to the node that holds its connection. Fails if that node is
    /// unreachable or lacks the connection. That node does the compressing, so it decides whether
    /// to accept the client's offer of permessage-deflate.
    pub async fn open_tunnel(
        &self,
        boot: NodeBootHash,
        sid: &str,
        transport: Transport,
        offers_deflate: bool,
    ) -> Result<WebSocketTunnel, Rejection> {
        let kind = match transport {
            Transport::WebTransport => TunnelKind::WebTransport,
            _ if offers_deflate => TunnelKind::OffersDeflate,
            _ => TunnelKind::Plain,
        };
        let header = TunnelHeader { sid, kind };
        let (Some(cluster), Some(holder)) =
            (self.peers.cluster(), self.peers.peer_by_boot_hash(boot))
        else {
            return Err(Rejection::UnknownSid);
        };
        let opening = async {
            let mut peer_stream = cluster
                .open_client_tunnel(&holder, &header.encode())
                .await
                .ok()?;
            let verdict = peer_stream.recv_header().await.ok()?;
            Some((peer_stream, decode_response(&verdict)?))
        };
        let opened = timeout(TUNNEL_OPEN_TIMEOUT, opening).await.ok().flatten();
        let (peer_stream, verdict) =
            opened.ok_or_else(|| self.rejection_for_unreachable_peer(boot))?;
        verdict.map(|body| WebSocketTunnel {
            uses_deflate: body == DEFLATE_ACCEPTED,
            peer_stream,
            counters: self.counters.clone(),
        })
    }

    /// Returns the rejection for a client whose connection is on an unreachable node: transient if
    /// that node is still a live peer, otherwise permanent.
    fn rejection_for_unreachable_peer(&self, boot: NodeBootHash) -> Rejection {
        match self.is_live_peer(boot) {
            true => Rejection::Unavailable,
            false => Rejection::UnknownSid,
        }
    }

    /// Returns whether `boot` identifies the current run of a live peer.
    pub fn is_live_peer(&self, boot: NodeBootHash) -> bool {
        self.peers.peer_by_boot_hash(boot).is_some()
    }

    /// Serves a poll or POST that a peer proxied. The future is dropped if the client disconnects.
    pub(super) async fn handle_proxied_request(&self, request: Bytes) -> Bytes {
        self.counters.requests_received.fetch_add(1, Relaxed);
        let response = match (self.local_node.upgrade(), ProxiedRequest::decode(&request)) {
            (Some(local), Some(request)) => serve_proxied_request(&local, request).await,
            _ => Err(Rejection::UnknownSid),
        };
        match response {
            Ok(body) if body.remaining_bytes() > LARGE_RESPONSE_BYTES => {
                let permit = LARGE_RESPONSE_PERMITS.acquire(body.remaining_bytes()).await;
                permit.hold_with(encode_response(Ok(body.into_bytes())))
            }
            response => encode_response(response.map(PollBody::into_bytes)),
        }
    }

    /// Accepts a WebSocket tunnel from a peer and serves it until it ends.
    pub(super) async fn accept_tunnel(&self, header: Bytes, mut peer_stream: ClientTunnel) {
        let prepared = self.prepare_tunnel(&header).await;
        let verdict = match &prepared {
            Ok(tunnel) if tunnel.uses_deflate => Ok(Bytes::from_static(DEFLATE_ACCEPTED)),
            Ok(_) => Ok(Bytes::new()),
            Err(rejection) => Err(*rejection),
        };
        let sent = peer_stream
            .send_header_response(&encode_response(verdict))
            .await;
        let (
            Ok(()),
            Ok(PreparedTunnel {
                connection_shard,
                attach_socket_command,
                socket_pair_end,
                ..
            }),
        ) = (sent, prepared)
        else {
            return;
        };
        // The shard counts one file descriptor for the connection; this end of the pair is another.
        let _file = OpenStreamGuard::new(connection_shard.metrics.clone());
        let _open = GaugeGuard::new(&self.counters.inbound_tunnels);
        if connection_shard
            .mailbox
            .send(attach_socket_command)
            .await
            .is_ok()
        {
            // Both ends observe any failure, so there is nothing to report.
            let _ = peer_stream.copy_bidirectional(socket_pair_end).await;
        }
    }

    /// Checks that the connection exists on this node, and creates the socket pair for its tunnel.
    async fn prepare_tunnel(&self, header: &[u8]) -> Result<PreparedTunnel, Rejection> {
        let header = TunnelHeader::decode(header).ok_or(Rejection::UnknownSid)?;
        let sid: Arc<str> = header.sid.into();
        let local = self.local_node.upgrade().ok_or(Rejection::UnknownSid)?;
        let shard = local.local_shard_of_sid(&sid)?;
        let holder = &local.shards[shard];
        let (reply, options) = oneshot::channel();
        let lookup_sid = sid.clone();
        let lookup = Command::from_closure(move |state| {
            let _ = reply.send(state.connections().transport_options(&lookup_sid));
        });
        let _ = holder.mailbox.send(lookup).await;
        let options = options.await.ok().flatten().ok_or(Rejection::UnknownSid)?;
        let (socket_pair_end, stream) = create_socket_pair().map_err(|error| {
            tidings_common::warn_throttled!(
                error = error,
                "failed to create a socket pair for a proxied WebSocket"
            );
            Rejection::Unavailable
        })?;
        let per_message_deflate = options
            .compression()
            .per_message_deflate
            .filter(|_| header.kind == TunnelKind::OffersDeflate);
        let websocket = DetachedWebSocket {
            stream: MovableTcpStream::Unregistered(stream),
            tls: None,
            read_ahead_bytes: Vec::new(),
            per_message_deflate,
        };
        let attach_socket_command = Command::AttachUpgradeWebSocket {
            sid,
            transport: header.kind.transport(),
            websocket: Box::new(websocket),
        };
        let connection_shard = holder.clone();
        Ok(PreparedTunnel {
            connection_shard,
            attach_socket_command,
            socket_pair_end,
            uses_deflate: per_message_deflate.is_some(),
        })
    }
}

/// The resources for accepting a tunnel.
struct PreparedTunnel {
    /// The shard that holds the connection.
    connection_shard: ShardHandle,
    /// The command that gives the shard its end of the socket pair.
    attach_socket_command: Command,
    /// The tunnel's end of the socket pair.
    socket_pair_end: UnixStream,
    /// Whether the client's offer of permessage-deflate is accepted.
    uses_deflate: bool,
}

/// Serves a poll or POST for a connection on this node.
async fn serve_proxied_request(
    local: &LocalNode,
    request: ProxiedRequest,
) -> Result<PollBody, Rejection> {
    let shard = local.local_shard_of_sid(&request.sid)?;
    let sid = Arc::from(request.sid);
    match request.post_body {
        None => match local
            .route_long_poll_to_shard(shard, sid, request.stamp)
            .await
        {
            PollResponse::Packets(body, _) => Ok(body),
            PollResponse::Rejected(rejection) => Err(rejection),
        },
        Some(body) => match local
            .route_post_to_shard(shard, sid, request.stamp, body)
            .await
        {
            PostResponse::Ok(_) => Ok(PollBody::new(Vec::new())),
            PostResponse::Rejected(rejection) => Err(rejection),
        },
    }
}
