//! Clients that reached another node than the one that holds their connection. Their polls and
//! posts are carried one by one; a WebSocket becomes a tunnel of bytes, and the holder's shard has
//! one end of a local pair of sockets in its place.
//!
//! Who a client is, and what its address may, was decided at its handshake; what is carried is not
//! looked at again.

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
    shard::command::{Command, OpenStreamGuard, ShardHandle},
    transport::websocket::{DetachedWebSocket, Stream, pair},
};

/// How long a peer may take to say whether it has a connection.
const TUNNEL_OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// What a node has carried.
#[derive(Debug, Default)]
pub(super) struct ProxyCounters {
    requests_sent: AtomicU64,
    requests_received: AtomicU64,
    outbound_tunnels: AtomicUsize,
    inbound_tunnels: AtomicUsize,
}

/// What a node carries for clients whose connections are elsewhere, and has carried to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProxyStats {
    /// Polls and posts that were carried to peers.
    pub requests_sent: u64,
    /// Polls and posts that peers carried here.
    pub requests_received: u64,
    /// WebSockets here whose connections are held by peers.
    pub outbound_tunnels: usize,
    /// Connections here whose WebSockets are at peers.
    pub inbound_tunnels: usize,
}

/// The way of a WebSocket to the node that holds its connection, which waits for it.
pub struct Tunnel {
    peer_stream: ClientTunnel,
    relay: Arc<Relay>,
}

/// Counts for as long as it lives.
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
    /// Joins it with the client's stream until both have ended, or either broke.
    pub async fn splice<S>(self, stream: S)
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let _open = GaugeGuard::new(&self.relay.proxy_counters.outbound_tunnels);
        // Both ends see how it went; there is nobody else to tell.
        let _ = self.peer_stream.splice(stream).await;
    }
}

impl Relay {
    /// What is carried.
    pub fn proxy_stats(&self) -> ProxyStats {
        let counters = &self.proxy_counters;
        ProxyStats {
            requests_sent: counters.requests_sent.load(Relaxed),
            requests_received: counters.requests_received.load(Relaxed),
            outbound_tunnels: counters.outbound_tunnels.load(Relaxed),
            inbound_tunnels: counters.inbound_tunnels.load(Relaxed),
        }
    }

    /// Carries a poll. To be dropped when the client goes away: the holder then knows.
    pub async fn proxy_poll(&self, boot: BootTag, sid: &str) -> PollResponse {
        match self.proxy_request(boot, sid, None).await {
            Ok(body) => PollResponse::Packets(body, None),
            Err(rejection) => PollResponse::Rejected(rejection),
        }
    }

    /// Carries a post.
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

    /// Opens the way of a WebSocket to the holder, if that has the connection.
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

    /// Why the holder cannot be asked: it is gone for good, or may be back.
    fn unreachable_rejection(&self, boot: BootTag) -> Rejection {
        match self.peers.peer_by_boot_tag(boot) {
            Some(_) => Rejection::Unavailable,
            None => Rejection::UnknownSid,
        }
    }

    /// Answers a request that a peer carried here. Dropped when its client goes away.
    pub(super) async fn handle_proxied_request(&self, request: Bytes) -> Bytes {
        self.proxy_counters.requests_received.fetch_add(1, Relaxed);
        let response = match (self.local(), ProxiedRequest::decode(&request)) {
            (Some(local), Some(request)) => serve_locally(&local, request).await,
            _ => Err(Rejection::UnknownSid),
        };
        encode_response(response)
    }

    /// Takes in a WebSocket that a peer carries here, until it ends.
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
        // The shard counts one file for its connection; the other end of the pair is one more.
        let _file = OpenStreamGuard::new(holder.metrics.clone());
        let _open = GaugeGuard::new(&self.proxy_counters.inbound_tunnels);
        if holder.mailbox.send(adopt).await.is_ok() {
            // As in `Tunnel::join`.
            let _ = peer_stream.splice(local_end).await;
        }
    }

    /// Makes ready for a WebSocket, if its connection is here.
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
            tracing::warn!(%error, "a carried client cannot be taken in");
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

/// All that it takes to take in a WebSocket.
struct PreparedTunnel {
    /// The shard that has the connection.
    holder: ShardHandle,
    /// What to tell it.
    adopt: Command,
    /// The end of the pair that is not the shard's.
    local_end: UnixStream,
}

/// Answers a request of a client of this node.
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
