//! Accepts and serves connections on the private listener and the admin socket.

use std::{any::Any, convert::Infallible, net::IpAddr, pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use hyper::{
    Method, Request, body::Incoming, header::UPGRADE, server::conn::http1, service::service_fn,
    upgrade::Upgraded,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use tidings_common::{open_files::FileUse, reloadable::Reloadable, tls::ServerCert};
use tidings_dataplane::handler::BoxFuture;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream, UnixListener, UnixStream},
};
use tokio_util::sync::CancellationToken;

use super::{
    PrivateApi,
    authorize::CallerConnection,
    connection::{ConnectionState, SharedStream},
    error::ApiError,
    fast_path,
    response::Response,
};
use crate::{
    accept_limit::{ConnectionPermit, accept_loop},
    auth::admin_rpc::BACKUP_PATH,
    http::{
        admin,
        connection_errors::{detect_wrong_protocol, log_http_error, log_tls_error},
        first_request::PrefixedStream,
        serve::IDLE_TIMEOUT,
    },
};

/// Time allowed for the TLS handshake.
const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Time that an in-flight response gets to complete after shutdown begins.
const SHUTDOWN_GRACE_PERIOD: Duration = Duration::from_secs(5);

/// Time that a connection at the limit on open files has for its request's head, and for a stream.
const SINGLE_REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum size of hyper's read buffer, unless `limits.header` is larger.
const READ_BUFFER_BYTES: usize = 64 << 10;

impl PrivateApi {
    /// Serves the private API until `shutdown`, then finishes in-flight requests and returns.
    pub(crate) async fn serve(
        self: Arc<Self>,
        listener: TcpListener,
        tls: Option<Reloadable<ServerCert>>,
        shutdown: CancellationToken,
    ) {
        let accept = async || {
            let (stream, peer) = listener.accept().await?;
            // Responses are small and latency-sensitive.
            let _ = stream.set_nodelay(true);
            Ok((stream, peer.ip().to_canonical()))
        };
        let serve = |(stream, ip): (TcpStream, IpAddr), mut permit: ConnectionPermit| {
            let (api, tls, shutdown) = (self.clone(), tls.clone(), shutdown.clone());
            async move {
                let keep_alive = FileUse::Backend.admits(&stream);
                let stop = match keep_alive {
                    true => shutdown.clone(),
                    false if FileUse::SingleRequest.admits(&stream) => {
                        cancel_after(&shutdown, SINGLE_REQUEST_TIMEOUT)
                    }
                    false => return,
                };
                let first_byte = permit.wait_for_first_byte(&stream);
                if stop.run_until_cancelled(first_byte).await != Some(true) {
                    return;
                }
                let peer = CallerConnection {
                    ip,
                    is_tls: tls.is_some(),
                };
                let (stream, state) = SharedStream::new(stream);
                let stream: Box<dyn Stream> = match tls {
                    None => Box::new(stream),
                    Some(tls) => {
                        let handshake = tokio::time::timeout(
                            TLS_HANDSHAKE_TIMEOUT,
                            tls.load_full().tls_acceptor.accept(stream),
                        );
                        match stop.run_until_cancelled(handshake).await {
                            Some(Ok(Ok(stream))) => Box::new(stream),
                            Some(Ok(Err(error))) => return log_tls_error(&error, None, ip),
                            _ => return,
                        }
                    }
                };
                if keep_alive {
                    return api
                        .serve_connection(stream, permit, peer, state, &shutdown)
                        .await;
                }
                let (prefix, header_limit) = (Bytes::new(), api.max_header_bytes);
                let handler = refuse_upgrades(api.request_handler(peer, state, stop));
                let io = PrefixedStream { prefix, stream };
                let serving = serve_with_hyper(io, header_limit, false, handler, &shutdown);
                if let Err(error) = Box::pin(serving).await {
                    log_http_error(&error, None, ip);
                }
            }
        };
        accept_loop("private", accept, serve, &shutdown).await;
    }

    /// Serves one connection to the private listener, starting on the fast path.
    async fn serve_connection(
        self: Arc<Self>,
        stream: Box<dyn Stream>,
        permit: ConnectionPermit,
        peer: CallerConnection,
        state: ConnectionState,
        shutdown: &CancellationToken,
    ) {
        let limits = fast_path::ConnectionLimits {
            max_header_bytes: self.max_header_bytes,
            max_body_bytes: self.max_body_bytes,
            idle_timeout: IDLE_TIMEOUT,
            shutdown_grace_period: SHUTDOWN_GRACE_PERIOD,
        };
        let emits = fast_path::ApiEmitHandler {
            api: &self,
            connection: &state,
        };
        let Some((io, _permit)) = fast_path::serve(&emits, stream, permit, limits, shutdown).await
        else {
            return;
        };
        let header_limit = self.max_header_bytes;
        let (ip, wrong_protocol) = (peer.ip, detect_wrong_protocol(&io.prefix, false));
        let handler = self.request_handler(peer, state, shutdown.clone());
        if let Err(error) = serve_with_hyper(io, header_limit, true, handler, shutdown).await {
            log_http_error(&error, wrong_protocol, ip);
        }
    }

    fn request_handler(
        self: Arc<Self>,
        peer: CallerConnection,
        state: ConnectionState,
        stop: CancellationToken,
    ) -> RequestHandler {
        Box::new(move |request| {
            Box::pin(super::serve_request(
                self.clone(),
                request,
                peer,
                state.clone(),
                stop.clone(),
            ))
        })
    }

    /// Serves the admin socket, like [`PrivateApi::serve`]. Write access to the socket is the only
    /// authorization.
    pub(crate) async fn serve_admin_socket(
        self: Arc<Self>,
        listener: UnixListener,
        shutdown: CancellationToken,
    ) {
        let accept = async || Ok(listener.accept().await?.0);
        let serve = |stream: UnixStream, permit: ConnectionPermit| {
            let (api, shutdown) = (self.clone(), shutdown.clone());
            async move {
                // Anyone who can open the socket is trusted, so idle connections are not evicted.
                let _permit = permit.exempt_from_eviction();
                let handler: RequestHandler = Box::new(move |request| {
                    let api = api.clone();
                    Box::pin(async move { handle_admin_request(&api, request).await })
                });
                let (prefix, stream) = (Bytes::new(), Box::new(stream) as Box<dyn Stream>);
                // Only our own commands connect here, and they report errors themselves.
                let _ = serve_with_hyper(
                    PrefixedStream { prefix, stream },
                    READ_BUFFER_BYTES,
                    true,
                    handler,
                    &shutdown,
                )
                .await;
            }
        };
        accept_loop("admin", accept, serve, &shutdown).await;
    }
}

/// Keeps a link from holding a descriptor that is meant for single requests.
fn refuse_upgrades(handler: RequestHandler) -> RequestHandler {
    Box::new(move |request| match request.headers().get(UPGRADE) {
        // Some HTTP clients offer an upgrade to HTTP/2 with every request.
        Some(protocol) if protocol != "h2c" => {
            let error = ApiError::unavailable("this node is at its limit on open files");
            Box::pin(std::future::ready(error.to_http_response()))
        }
        _ => handler(request),
    })
}

/// Returns a token that is cancelled with `parent`, or after `delay`.
fn cancel_after(parent: &CancellationToken, delay: Duration) -> CancellationToken {
    let token = parent.child_token();
    let guard = token.clone().drop_guard();
    tokio::spawn(async move {
        tokio::time::sleep(delay).await;
        drop(guard);
    });
    token
}

/// A connection's byte stream. Used as a trait object so that hyper is instantiated only once.
pub(super) trait Stream: AsyncRead + AsyncWrite + Unpin + Send + Any {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + Any> Stream for T {}

/// The stream type given to hyper, including any bytes that the fast path has already read.
type HyperIoStream = PrefixedStream<Box<dyn Stream>>;

/// Takes the stream back from hyper after an upgrade, with the bytes already read from it.
pub(super) fn into_raw_stream(upgraded: Upgraded) -> Option<(Box<dyn Stream>, Bytes)> {
    let parts = upgraded.downcast::<TokioIo<HyperIoStream>>().ok()?;
    let PrefixedStream { prefix, stream } = parts.io.into_inner();
    Some((stream, [parts.read_buf, prefix].concat().into()))
}

/// Downcasts to a plain TCP stream, or returns the stream unchanged if it is something else.
pub(super) fn try_into_tcp(stream: Box<dyn Stream>) -> Result<TcpStream, Box<dyn Stream>> {
    if (&*stream as &dyn Any).is::<SharedStream>() {
        let stream: Box<dyn Any> = stream;
        let stream: Box<SharedStream> = stream.downcast().expect("the type was just checked");
        return stream.try_into_inner().map_err(|it| Box::new(it) as _);
    }
    Err(stream)
}

/// A type-erased HTTP request handler.
type RequestHandler = Box<dyn Fn(Request<Incoming>) -> BoxFuture<Response> + Send + Sync>;

/// Serves one connection with hyper. On `shutdown`, closes it after the in-flight response.
async fn serve_with_hyper(
    io: HyperIoStream,
    header_limit: usize,
    keep_alive: bool,
    handler: RequestHandler,
    shutdown: &CancellationToken,
) -> hyper::Result<()> {
    let service = service_fn(|request| {
        let response = handler(request);
        async { Ok::<_, Infallible>(response.await) }
    });
    let mut hyper_connection = pin!(
        http1::Builder::new()
            .timer(TokioTimer::new())
            .keep_alive(keep_alive)
            .header_read_timeout(if keep_alive {
                IDLE_TIMEOUT
            } else {
                SINGLE_REQUEST_TIMEOUT
            })
            .max_buf_size(READ_BUFFER_BYTES.max(header_limit))
            .serve_connection(TokioIo::new(io), service)
            .with_upgrades()
    );
    tokio::select! {
        // Poll the connection first, so that a request that has already arrived counts as in
        // flight.
        biased;
        ended = hyper_connection.as_mut() => return ended,
        () = shutdown.cancelled() => hyper_connection.as_mut().graceful_shutdown(),
    }
    let ended = tokio::time::timeout(SHUTDOWN_GRACE_PERIOD, hyper_connection).await;
    ended.unwrap_or(Ok(()))
}

async fn handle_admin_request(api: &PrivateApi, request: Request<Incoming>) -> Response {
    let (head, body) = request.into_parts();
    if head.method == Method::GET && head.uri.path() == BACKUP_PATH {
        let result = super::backup::stream_backup_response(api).await;
        return result.unwrap_or_else(|error| error.to_http_response());
    }
    let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
    match super::body::read(
        &api.body_memory_budget,
        &head.headers,
        body,
        api.max_body_bytes,
    )
    .await
    {
        Ok((body, _permit)) => admin::handle_request(api, head.method.as_str(), path, &body)
            .await
            .into_http_response(),
        Err(error) => error.to_http_response(),
    }
}
