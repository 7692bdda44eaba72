//! One accepted TCP connection: TLS, then HTTP/1.1 until it ends or becomes a WebSocket. One whose
//! first request asks for a WebSocket never gets as far as hyper, unless it is refused.

use std::{cell::Cell, convert::Infallible, net::SocketAddr, pin::pin, time::Duration};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{
    Response,
    rt::{Read, Write},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{
    net::TcpStream,
    time::{Instant, timeout, timeout_at},
};
use tokio_rustls::TlsAcceptor;

use super::{
    first_request::{self, FirstRead, PrefixedStream},
    proxy_protocol::{self, ProxyReadError},
    public,
    public_state::PublicContext,
    upgrade::{self, UpgradeTarget},
};
use crate::{
    acme,
    rejection_log::{Cause, log_rejection},
    shard::{
        command::{Ingress, OpenStreamGuard},
        thread::Shard,
    },
    transport::websocket::{DetachedWebSocket, Stream},
};

/// How long a peer may take for the TLS handshake.
const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a peer may take for the head of its first request, from when bytes can come.
const HEADER_TIMEOUT: Duration = Duration::from_secs(15);

/// The same for each further request. Proxies keep idle connections for a minute: one that was closed
/// at the moment of a request would cost that.
const IDLE_TIMEOUT: Duration = Duration::from_secs(75);

/// Where a request came from, before any header is believed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Peer {
    /// The address of the TCP connection, or of the client for whom a trusted proxy passes it through.
    pub(crate) address: SocketAddr,
    /// Whether it speaks TLS to this node, or to that proxy.
    pub(crate) secure: bool,
    /// Whether its headers may name somebody else, if the address is trusted.
    pub(crate) may_forward: bool,
}

/// Counts a request while it is being answered, so that a drain can wait for the answer.
struct RequestGuard<'a>(&'a Shard);

impl<'a> RequestGuard<'a> {
    fn new(shard: &'a Shard) -> Self {
        shard.requests.set(shard.requests.get() + 1);
        Self(shard)
    }
}

impl Drop for RequestGuard<'_> {
    fn drop(&mut self) {
        self.0.requests.set(self.0.requests.get() - 1);
    }
}

/// Serves one accepted connection until it ends or is a WebSocket. `stream` is non-blocking.
pub(crate) async fn serve_connection(
    ctx: PublicContext,
    stream: std::net::TcpStream,
    address: SocketAddr,
    ingress: Ingress,
) {
    // It counts for as long as HTTP or a tunnel holds it; a WebSocket counts as a connection.
    let _counted = OpenStreamGuard::already_counted(ctx.shard.state.borrow().metrics.clone());
    let Ok(mut stream) = TcpStream::from_std(stream) else {
        return;
    };
    let is_quic = ingress == Ingress::Quic;
    let mut peer = Peer {
        address,
        secure: is_quic,
        // No proxy passes that on.
        may_forward: !is_quic,
    };
    if is_quic {
        return serve_plaintext(&ctx, stream, peer).await;
    }
    let is_proxied = {
        let access = ctx.state.access.load();
        access.proxy_protocol && access.trusted_proxies.contains(address.ip())
    };
    if is_proxied {
        peer = match proxy_protocol::read_peer(&mut stream, address).await {
            Ok(client) => client,
            Err(ProxyReadError::NoData) => return,
            Err(error) => {
                let example = || format!("{}: {error}", address.ip());
                return log_rejection(Cause::MissingProxyHeader, example);
            }
        };
    }
    // What hyper keeps is large, and most connections need none of it.
    match &ctx.state.node.certificate.current {
        None => serve_plaintext(&ctx, stream, peer).await,
        Some(tls) => Box::pin(serve_tls(&ctx, &tls.load_full().acceptor, stream, peer)).await,
    }
}

/// Tells the log of a proxy that names its clients by the PROXY protocol and is not asked to.
fn warn_if_proxy_header(first: &[u8], peer: Peer) {
    if proxy_protocol::starts_with_header(first) {
        log_rejection(Cause::UnexpectedProxyHeader, || {
            peer.address.ip().to_string()
        });
    }
}

async fn serve_plaintext(ctx: &PublicContext, mut stream: TcpStream, peer: Peer) {
    let header_deadline = Instant::now() + HEADER_TIMEOUT;
    let limit = ctx.state.settings.max_header_bytes;
    let first = ctx
        .shard
        .read_once(&mut stream, |bytes| FirstRead::parse(bytes, limit));
    let Ok(Some(FirstRead { bytes, websocket })) = timeout_at(header_deadline, first).await else {
        return;
    };
    warn_if_proxy_header(&bytes, peer);
    let mut rejection = None;
    if let Some((request, length)) = websocket
        && let Some((response, purpose)) = public::upgrade(ctx, peer, &request).await
    {
        if let Some(purpose) = purpose {
            let response = first_request::encode_response_head(&response);
            let response = match purpose {
                UpgradeTarget::Open { .. } => Some(response),
                // The first bytes on a fresh stream; if it does not take them, it is broken.
                UpgradeTarget::Upgrade { .. } | UpgradeTarget::Tunnel(_) => {
                    match stream.try_write(&response) {
                        Ok(written) if written == response.len() => None,
                        _ => return,
                    }
                }
            };
            let purpose = match purpose {
                UpgradeTarget::Tunnel(tunnel) => {
                    let bytes = bytes.slice(length..);
                    let join = tunnel.splice(PrefixedStream { bytes, stream });
                    return Box::pin(ctx.shard.run_tunnel(join)).await;
                }
                other => other,
            };
            let detached = DetachedWebSocket {
                stream: Stream::Registered(stream),
                tls: None,
                read_ahead: bytes[length..].to_vec(),
            };
            return upgrade::attach_websocket(&ctx.shard, purpose, response, detached).await;
        }
        rejection = Some(response);
    }
    let io = TokioIo::new(PrefixedStream { bytes, stream });
    Box::pin(serve_with_hyper(ctx, io, peer, header_deadline, rejection)).await;
}

async fn serve_tls(ctx: &PublicContext, acceptor: &TlsAcceptor, stream: TcpStream, peer: Peer) {
    let handshake = async {
        let mut first = [0; 16];
        let len = stream.peek(&mut first).await?;
        warn_if_proxy_header(&first[..len], peer);
        acceptor.accept(stream).await
    };
    if let Ok(Ok(stream)) = timeout(TLS_HANDSHAKE_TIMEOUT, handshake).await {
        // A CA has seen in the handshake what it came for.
        if stream.get_ref().1.alpn_protocol() == Some(acme::ACME_TLS_ALPN) {
            return;
        }
        let peer = Peer {
            secure: true,
            ..peer
        };
        let header_deadline = Instant::now() + HEADER_TIMEOUT;
        serve_with_hyper(ctx, TokioIo::new(stream), peer, header_deadline, None).await;
    }
}

/// Lets hyper serve, if the head of a request has come by `head_by`. `first` is the answer to the
/// first request, where that is decided already.
async fn serve_with_hyper<I>(
    ctx: &PublicContext,
    io: I,
    peer: Peer,
    header_deadline: Instant,
    first_response: Option<Response<Full<Bytes>>>,
) where
    I: Read + Write + Unpin + Send + 'static,
{
    let (first_response, got_request) = (Cell::new(first_response), Cell::new(false));
    let service = service_fn(|request| {
        got_request.set(true);
        let (ctx, first_response) = (ctx.clone(), first_response.take());
        async move {
            let _request_guard = RequestGuard::new(&ctx.shard);
            Ok::<_, Infallible>(match first_response {
                Some(response) => response,
                None => public::reply(&ctx, peer, request).await,
            })
        }
    });
    let mut serving = pin!(
        http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(IDLE_TIMEOUT)
            .max_buf_size(ctx.state.settings.max_header_bytes.max(8192))
            .half_close(false)
            .serve_connection(io, service)
            .with_upgrades()
    );
    // Hyper's own limit begins when hyper does, which is after the first bytes. A connection that
    // breaks concerns nobody but its client, which sees it.
    if timeout_at(header_deadline, &mut serving).await.is_err() && got_request.get() {
        let _ = serving.await;
    }
}
