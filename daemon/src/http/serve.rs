//! Serves one accepted TCP connection: TLS, then HTTP/1.1 until it closes or becomes a WebSocket.
//! If the first request is a WebSocket handshake, it takes a fast path and reaches hyper only if it
//! is rejected.

use std::{
    cell::Cell,
    collections::VecDeque,
    future::{pending, poll_fn},
    net::SocketAddr,
    pin::{Pin, pin},
    task::Poll,
    time::Duration,
};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{
    Response,
    rt::{Read, Write},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use tidings_common::{
    memory::MemoryUse,
    rejection_log::{Cause, log_rejection},
};
use tidings_dataplane::{
    shard::{command::ListenerKind, metrics::OpenStreamGuard, thread::Shard},
    transport::websocket::{DetachedWebSocket, MovableTcpStream, TLS_SEND_BUFFER_BYTES},
};
use tokio::{
    net::TcpStream,
    time::{Instant, timeout, timeout_at},
};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use super::{
    connection_errors::{detect_wrong_protocol, log_http_error, log_tls_error},
    first_request::{self, InitialConnectionData, PrefixedStream},
    proxy_protocol::{self, ProxyReadError},
    public,
    public_body::PublicBody,
    public_state::PublicConnectionContext,
    upgrade::{self, Detach, UpgradeTarget},
    write_timeout::WriteTimeout,
};
use crate::acme;

/// Time allowed for the TLS handshake.
const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Time allowed for the head of the first request, counted from when the connection is ready for
/// HTTP.
const FIRST_HEADER_READ_TIMEOUT: Duration = Duration::from_secs(15);

/// Time allowed for the head of each later request. Longer than proxies keep idle connections
/// (nginx 60 s, Traefik 90 s, Caddy 120 s), so that the node never closes one just as a request is
/// sent on it.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(130);

/// Time allowed for a whole connection, and maximum number of those, at the limit on open files.
const HEALTH_CHECK_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_HEALTH_CHECKS: usize = 32;

/// Typical memory of hyper's buffers and state for one connection.
const HTTP_CONNECTION_BYTES: usize = 20 << 10;

/// The remote end of a connection, before any forwarding header is considered.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RemoteEndpoint {
    /// Remote address of the TCP connection, or the client's address from the PROXY protocol
    /// header.
    pub(crate) address: SocketAddr,
    /// Whether the peer uses TLS to this node, or to the proxy that sent the PROXY header.
    pub(crate) is_tls: bool,
    /// Whether the stream is the bridge for a WebTransport session.
    pub(crate) is_quic: bool,
    /// Whether the peer's forwarding headers may be used, provided that its address is trusted.
    pub(crate) allows_forwarding_headers: bool,
}

/// Counts a request as in flight until dropped, so that a drain can wait for its response.
struct InFlightRequestGuard<'a>(&'a Shard);

impl<'a> InFlightRequestGuard<'a> {
    fn new(shard: &'a Shard) -> Self {
        shard
            .in_flight_request_count
            .set(shard.in_flight_request_count.get() + 1);
        Self(shard)
    }
}

impl Drop for InFlightRequestGuard<'_> {
    fn drop(&mut self) {
        self.0
            .in_flight_request_count
            .set(self.0.in_flight_request_count.get() - 1);
    }
}

/// Answers a health check at the limit on open files. Any other request gets no response, since an
/// event stream would not retry after an error status.
pub(crate) async fn serve_health_check(
    ctx: PublicConnectionContext,
    stream: std::net::TcpStream,
    address: SocketAddr,
) {
    /// Oldest first. The oldest makes way, so that slow or silent clients keep out no health check.
    static OPEN: Mutex<VecDeque<CancellationToken>> = Mutex::new(VecDeque::new());
    let closed = CancellationToken::new();
    let _end = closed.clone().drop_guard();
    {
        let mut open = OPEN.lock();
        open.retain(|it| !it.is_cancelled());
        if open.len() == MAX_HEALTH_CHECKS {
            open.pop_front().inspect(CancellationToken::cancel);
        }
        open.push_back(closed.clone());
    }
    let serving = serve_connection(ctx, stream, address, ListenerKind::Tcp);
    tokio::select! {
        // `serving` must start, because it takes over the stream's count.
        biased;
        _ = timeout(HEALTH_CHECK_TIMEOUT, serving) => {}
        () = closed.cancelled() => {}
    }
}

/// Serves an accepted connection until it closes or becomes a WebSocket. `stream` must be
/// non-blocking.
pub(crate) async fn serve_connection(
    ctx: PublicConnectionContext,
    stream: std::net::TcpStream,
    address: SocketAddr,
    ingress: ListenerKind,
) {
    // Count the stream while HTTP or a tunnel holds it. A WebSocket is counted as a connection
    // instead.
    let _counted = OpenStreamGuard::from_already_counted(ctx.shard.state.borrow().metrics.clone());
    let Ok(mut stream) = TcpStream::from_std(stream) else {
        return;
    };
    let is_quic = ingress == ListenerKind::Quic;
    let mut peer = RemoteEndpoint {
        address,
        is_tls: is_quic,
        is_quic,
        // QUIC connections never come through a proxy.
        allows_forwarding_headers: !is_quic,
    };
    if ingress != ListenerKind::Tcp {
        // A socket pair stands for a connection whose PROXY header and TLS handshake are done.
        peer.is_tls |= ctx.listener_state.node.certificate.server_cert.is_some();
        return serve_plaintext(&ctx, stream, peer).await;
    }
    let is_proxied = {
        let access = ctx.listener_state.access_policy.load();
        access.expects_proxy_protocol && access.trusted_proxies.contains(address.ip())
    };
    if is_proxied {
        peer = match proxy_protocol::read_client_from_proxy_header(&mut stream, address).await {
            Ok(client) => client,
            Err(ProxyReadError::NoData) => return,
            Err(error) => {
                let example = || format!("{}: {error}", address.ip().to_canonical());
                return log_rejection(Cause::MissingProxyHeader, example);
            }
        };
    }
    // Box hyper's future, which is large and which most connections never need.
    match &ctx.listener_state.node.certificate.server_cert {
        None => serve_plaintext(&ctx, stream, peer).await,
        Some(tls) => Box::pin(serve_tls(&ctx, &tls.load_full().tls_acceptor, stream, peer)).await,
    }
}

async fn serve_plaintext(
    ctx: &PublicConnectionContext,
    mut stream: TcpStream,
    peer: RemoteEndpoint,
) {
    let header_deadline = Instant::now() + FIRST_HEADER_READ_TIMEOUT;
    let limit = ctx.listener_state.settings.max_header_bytes;
    let first = ctx.shard.read_and_inspect_bytes(&mut stream, |bytes| {
        InitialConnectionData::parse(bytes, limit)
    });
    let Ok(Some(InitialConnectionData {
        bytes: prefix,
        websocket_request,
    })) = timeout_at(header_deadline, first).await
    else {
        return;
    };
    let wrong_protocol = detect_wrong_protocol(&prefix, false);
    let mut rejection = None;
    if let Some((request, length)) = websocket_request
        && !ctx.serves_only_health
        && let Some((response, purpose)) =
            public::handle_websocket_handshake(ctx, peer, &request).await
    {
        if let Some(purpose) = purpose {
            let response = first_request::encode_response_head(&response);
            let response = match purpose {
                UpgradeTarget::NewConnection { .. } => Some(response),
                // These are the first bytes written to the stream, so a short write means that it
                // is broken.
                UpgradeTarget::LocalPollingConnection { .. } | UpgradeTarget::TunnelToPeer(_) => {
                    match stream.try_write(&response) {
                        Ok(written) if written == response.len() => None,
                        _ => return,
                    }
                }
            };
            let purpose = match purpose {
                UpgradeTarget::TunnelToPeer(tunnel) => {
                    let prefix = prefix.slice(length..);
                    let join = tunnel.copy_bidirectional(PrefixedStream { prefix, stream });
                    return Box::pin(ctx.shard.run_peer_tunnel(join)).await;
                }
                other => other,
            };
            let detached = DetachedWebSocket {
                stream: MovableTcpStream::RegisteredWithRuntime(stream),
                tls: None,
                read_ahead_bytes: prefix[length..].to_vec(),
                per_message_deflate: purpose.per_message_deflate(),
            };
            return upgrade::attach_websocket(&ctx.shard, purpose, response, detached).await;
        }
        rejection = Some(response);
    }
    let budget = ctx.shard.data_plane.memory_budget.clone();
    let io = TokioIo::new(WriteTimeout::new(PrefixedStream { prefix, stream }, budget));
    let served = Box::pin(serve_with_hyper(ctx, io, peer, header_deadline, rejection)).await;
    if let Err(error) = served {
        log_http_error(&error, wrong_protocol, peer.address.ip());
    }
}

async fn serve_tls(
    ctx: &PublicConnectionContext,
    acceptor: &TlsAcceptor,
    stream: TcpStream,
    peer: RemoteEndpoint,
) {
    let mut wrong_protocol = None;
    let handshake = async {
        let mut first = [0; 16];
        let len = stream.peek(&mut first).await?;
        wrong_protocol = detect_wrong_protocol(&first[..len], true);
        let budget = ctx.shard.data_plane.memory_budget.clone();
        acceptor.accept(WriteTimeout::new(stream, budget)).await
    };
    let mut stream = match timeout(TLS_HANDSHAKE_TIMEOUT, handshake).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => return log_tls_error(&error, wrong_protocol, peer.address.ip()),
        Err(_) => return,
    };
    // An ACME TLS-ALPN challenge is complete after the handshake.
    if stream.get_ref().1.alpn_protocol() == Some(acme::ACME_TLS_ALPN) {
        return;
    }
    stream
        .get_mut()
        .1
        .set_buffer_limit(Some(TLS_SEND_BUFFER_BYTES));
    let peer = RemoteEndpoint {
        is_tls: true,
        ..peer
    };
    let header_deadline = Instant::now() + FIRST_HEADER_READ_TIMEOUT;
    let io = TokioIo::new(stream);
    if let Err(error) = serve_with_hyper(ctx, io, peer, header_deadline, None).await {
        log_http_error(&error, None, peer.address.ip());
    }
}

/// Serves HTTP with hyper. The first request head must arrive by `header_deadline`.
/// `first_response` is the response to that request, if the fast path has already rejected it.
///
/// An event stream takes the connection from hyper, whose buffers it does not need.
async fn serve_with_hyper<I>(
    ctx: &PublicConnectionContext,
    io: I,
    peer: RemoteEndpoint,
    header_deadline: Instant,
    first_response: Option<Response<Full<Bytes>>>,
) -> hyper::Result<()>
where
    I: Detach + Read + Write + Unpin + Send + 'static,
{
    let _charge = MemoryUse::Connections.charge(HTTP_CONNECTION_BYTES);
    let (first_response, got_request) = (Cell::new(first_response), Cell::new(false));
    let accepted_stream = &Cell::new(None);
    let service = service_fn(|request| {
        got_request.set(true);
        let (ctx, first_response) = (ctx.clone(), first_response.take());
        async move {
            let _request_guard = InFlightRequestGuard::new(&ctx.shard);
            if ctx.serves_only_health && !public::is_health_check(&ctx.listener_state, &request) {
                return Err("no file is left for a client");
            }
            Ok(match first_response {
                Some(response) => response.map(PublicBody::Full),
                None if public::is_sse_request(&ctx.listener_state, &request) => {
                    // Boxed, so that a pending poll does not carry this future's state.
                    match Box::pin(public::handle_sse_request(&ctx, peer, request)).await {
                        (response, None) => response.map(PublicBody::Full),
                        (head, Some(stream)) => {
                            accepted_stream.set(Some((head, stream)));
                            pending().await
                        }
                    }
                }
                None => public::handle_request(&ctx, peer, request).await,
            })
        }
    });
    let mut connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIMEOUT)
        .max_buf_size(ctx.listener_state.settings.max_header_bytes.max(8192))
        .half_close(false)
        .keep_alive(!ctx.serves_only_health)
        .serve_connection(io, service)
        .with_upgrades();
    let mut serving = pin!(poll_fn(|cx| match Pin::new(&mut connection).poll(cx) {
        Poll::Ready(ended) => Poll::Ready(ended.map(|()| None)),
        Poll::Pending => accepted_stream
            .take()
            .map_or(Poll::Pending, |it| Poll::Ready(Ok(Some(it)))),
    }));
    // hyper's own timeout only starts after the first read, so enforce the original deadline here.
    let accepted = match timeout_at(header_deadline, &mut serving).await {
        Ok(accepted) => accepted?,
        Err(_) if got_request.get() => serving.await?,
        Err(_) => None,
    };
    if let Some((head, stream)) = accepted
        && let Some(parts) = connection.into_parts()
    {
        stream.start(head, parts.io.detach(&[]));
    }
    Ok(())
}
