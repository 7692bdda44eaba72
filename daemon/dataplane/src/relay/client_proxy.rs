//! Proxies clients to the node that holds their connection.
//!
//! Polls and POSTs are proxied one at a time. A WebSocket becomes a byte tunnel, and the holder's
//! shard gets one end of a local socket pair in its place. Identity and address limits were checked
//! at the handshake and are not checked again.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use tidings_cluster::ClientTunnel;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::UnixStream,
    sync::oneshot,
    time::timeout,
};

use super::{
    Relay,
    proxied_request::{ProxiedRequest, decode_response, encode_response},
};
use crate::{
    hub::LocalNode,
    ids::BootTag,
    protocol::poll_response::{PollResponse, PostResponse, Rejection},
    shard::{
        command::{Command, ShardHandle},
        metrics::OpenStreamGuard,
    },
    transport::websocket::{DetachedWebSocket, Stream, pair},
};

/// Time allowed for a peer to accept or reject a tunnel.
const TUNNEL_OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// Atomic counters behind `ProxyStats`.
#[derive(Debug, Default)]
pub(super) struct ProxyCounters {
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
    /// Open WebSockets on this node whose connections peers hold.
    pub outbound_tunnels: usize,
    /// Connections on this node whose WebSockets are open on peers.
    pub inbound_tunnels: usize,
}

/// An open tunnel to the node that holds a WebSocket's connection.
pub struct Tunnel {
    peer_stream: ClientTunnel,
    relay: Arc<Relay>,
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

impl Tunnel {
    /// Copies bytes between the tunnel and the client's stream until both end or either fails.
    pub async fn splice<S>(self, stream: S)
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let _open = GaugeGuard::new(&self.relay.proxy_counters.outbound_tunnels);
        // Both ends observe any failure, so there is nothing to report.
        let _ = self.peer_stream.splice(stream).await;
    }
}

impl Relay {
    /// Returns the current proxy statistics.
    pub fn proxy_stats(&self) -> ProxyStats {
        let counters = &self.proxy_counters;
        ProxyStats {
            requests_sent: counters.requests_sent.load(Relaxed),
            requests_received: counters.requests_received.load(Relaxed),
            outbound_tunnels: counters.outbound_tunnels.load(Relaxed),
            inbound_tunnels: counters.inbound_tunnels.load(Relaxed),
        }
    }

    /// Proxies a poll. Drop the future when the client disconnects, which notifies the holder.
    pub async fn proxy_poll(&self, boot: BootTag, sid: &str) -> PollResponse {
        match self.proxy_request(boot, sid, None).await {
            Ok(body) => PollResponse::Packets(body, None),
            Err(rejection) => PollResponse::Rejected(rejection),
        }
    }

    /// Proxies a POST.
    pub async fn proxy_post(&self, boot: BootTag, sid: &str, body: Bytes) -> PostResponse {
        match self.proxy_request(boot, sid, Some(body)).await {
            Ok(_) => PostResponse::ok().0,
            Err(rejection) => PostResponse::Rejected(rejection),
        }
    }

    async fn proxy_request(
        &self,
        boot: BootTag,
        sid: &str,
        body: Option<Bytes>,
    ) -> Result<Bytes, Rejection> {
        let (Some(cluster), Some(holder)) = (self.cluster(), self.peers.peer_by_boot_tag(boot))
        else {
            return Err(Rejection::UnknownSid);
        };
        self.proxy_counters.requests_sent.fetch_add(1, Relaxed);
        let sid = sid.to_owned();
        let request = ProxiedRequest { sid, body }.encode();
        let response = cluster.proxy_request(&holder, request).await.ok();
        let response = response.and_then(|response| decode_response(&response));
        response.unwrap_or_else(|| Err(self.unreachable_rejection(boot)))
    }

    /// Opens a tunnel for a WebSocket. Fails if the holder is unreachable or lacks the connection.
    pub async fn open_tunnel(
        self: &Arc<Self>,
        boot: BootTag,
        sid: &str,
    ) -> Result<Tunnel, Rejection> {
        let (Some(cluster), Some(holder)) = (self.cluster(), self.peers.peer_by_boot_tag(boot))
        else {
            return Err(Rejection::UnknownSid);
        };
        let opening = async {
            let mut peer_stream = cluster.open_tunnel(&holder, sid.as_bytes()).await.ok()?;
            let verdict = peer_stream.recv_head().await.ok()?;
            Some((peer_stream, decode_response(&verdict)?))
        };
        let opened = timeout(TUNNEL_OPEN_TIMEOUT, opening).await.ok().flatten();
        let (peer_stream, verdict) = opened.ok_or_else(|| self.unreachable_rejection(boot))?;
        verdict.map(|_| Tunnel {
            peer_stream,
            relay: self.clone(),
        })
    }

    /// Returns the rejection for an unreachable holder: transient if it is still a live peer,
    /// otherwise permanent.
    fn unreachable_rejection(&self, boot: BootTag) -> Rejection {
        match self.peers.peer_by_boot_tag(boot) {
            Some(_) => Rejection::Unavailable,
            None => Rejection::UnknownSid,
        }
    }

    /// Serves a poll or POST that a peer proxied. The future is dropped if the client disconnects.
    pub(super) async fn handle_proxied_request(&self, request: Bytes) -> Bytes {
        self.proxy_counters.requests_received.fetch_add(1, Relaxed);
        let response = match (self.local(), ProxiedRequest::decode(&request)) {
            (Some(local), Some(request)) => serve_locally(&local, request).await,
            _ => Err(Rejection::UnknownSid),
        };
        encode_response(response)
    }

    /// Accepts a WebSocket tunnel from a peer and serves it until it ends.
    pub(super) async fn accept_tunnel(&self, sid: Bytes, mut peer_stream: ClientTunnel) {
        let prepared = self.prepare_tunnel(&sid).await;
        let verdict = match &prepared {
            Ok(_) => Ok(Bytes::new()),
            Err(rejection) => Err(*rejection),
        };
        let sent = peer_stream.send_response(&encode_response(verdict)).await;
        let (
            Ok(()),
            Ok(PreparedTunnel {
                holder,
                adopt,
                local_end,
            }),
        ) = (sent, prepared)
        else {
            return;
        };
        // The shard counts one file descriptor for the connection; this end of the pair is another.
        let _file = OpenStreamGuard::new(holder.metrics.clone());
        let _open = GaugeGuard::new(&self.proxy_counters.inbound_tunnels);
        if holder.mailbox.send(adopt).await.is_ok() {
            // Both ends observe any failure, so there is nothing to report.
            let _ = peer_stream.splice(local_end).await;
        }
    }

    /// Checks that the connection exists on this node, and creates the socket pair for its tunnel.
    async fn prepare_tunnel(&self, sid: &[u8]) -> Result<PreparedTunnel, Rejection> {
        let sid: Arc<str> = std::str::from_utf8(sid)
            .map_err(|_| Rejection::UnknownSid)?
            .into();
        let local = self.local().ok_or(Rejection::UnknownSid)?;
        let shard = local.shard_of(&sid)?;
        let holder = &local.shards[shard];
        let (reply, exists) = oneshot::channel();
        let lookup_sid = sid.clone();
        let lookup = Command::run(move |state| {
            let _ = reply.send(state.has_connection(&lookup_sid));
        });
        let _ = holder.mailbox.send(lookup).await;
        if !exists.await.unwrap_or(false) {
            return Err(Rejection::UnknownSid);
        }
        let (local_end, stream) = pair().map_err(|error| {
            tracing::warn!(%error, "failed to create a socket pair for a proxied WebSocket");
            Rejection::Unavailable
        })?;
        let websocket = DetachedWebSocket {
            stream: Stream::Unregistered(stream),
            tls: None,
            read_ahead: Vec::new(),
        };
        let adopt = Command::Adopt {
            sid,
            websocket: Box::new(websocket),
        };
        let holder = holder.clone();
        Ok(PreparedTunnel {
            holder,
            adopt,
            local_end,
        })
    }
}

/// The resources for accepting a tunnel.
struct PreparedTunnel {
    /// The shard that holds the connection.
    holder: ShardHandle,
    /// The command that gives the shard its end of the socket pair.
    adopt: Command,
    /// The tunnel's end of the socket pair.
    local_end: UnixStream,
}

/// Serves a poll or POST for a connection on this node.
async fn serve_locally(local: &LocalNode, request: ProxiedRequest) -> Result<Bytes, Rejection> {
    let shard = local.shard_of(&request.sid)?;
    let sid = Arc::from(request.sid);
    match request.body {
        None => match local.poll(shard, sid).await {
            PollResponse::Packets(body, _) => Ok(body),
            PollResponse::Rejected(rejection) => Err(rejection),
        },
        Some(body) if body.len() > local.settings.max_payload_bytes => Err(Rejection::TooLarge),
        Some(body) => match local.post(shard, sid, body).await {
            PostResponse::Ok(_) => Ok(Bytes::new()),
            PostResponse::Rejected(rejection) => Err(rejection),
        },
    }
}
