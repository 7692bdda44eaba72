//! Connections to the private listener and to the admin socket, until they end or the node leaves.

use std::{any::Any, convert::Infallible, net::IpAddr, pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use hyper::{
    Method, Request, body::Incoming, server::conn::http1, service::service_fn, upgrade::Upgraded,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream, UnixListener, UnixStream},
};
use tokio_util::sync::CancellationToken;

use super::{Api, authorize::Origin, fast_path, response::Response};
use crate::{
    accept_limit::{Place, accept_all},
    app::admin_rpc::BACKUP,
    handler::BoxFuture,
    http::{admin, first_request::Ahead},
    reloadable::Live,
    tls::Shown,
};

/// How long a peer may take for the head of a request, and a kept connection may be idle.
const HEADER_TIMEOUT: Duration = Duration::from_secs(75);

/// How long a peer may take for the TLS handshake.
const TLS_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a peer may take, once the node is leaving, to read the answer that is under way.
const GRACE: Duration = Duration::from_secs(5);

/// The cap of hyper's read buffer, unless `limits.header` is larger.
const READ_BUFFER: usize = 64 << 10;

impl Api {
    /// Serves the private API until `shutdown`; then answers what was asked before, and returns.
    pub(crate) async fn serve(
        self: Arc<Self>,
        listener: TcpListener,
        tls: Option<Live<Shown>>,
        shutdown: CancellationToken,
    ) {
        let accept = async || {
            let (stream, peer) = listener.accept().await?;
            // Answers are small and each is wanted at once.
            let _ = stream.set_nodelay(true);
            Ok((stream, peer.ip().to_canonical()))
        };
        let serve = |(stream, ip): (TcpStream, IpAddr), mut place: Place| {
            let (api, tls, shutdown) = (self.clone(), tls.clone(), shutdown.clone());
            async move {
                let speaks = place.has_spoken(&stream);
                if shutdown.run_until_cancelled(speaks).await != Some(true) {
                    return;
                }
                let from = Origin {
                    ip,
                    secure: tls.is_some(),
                };
                let stream: Box<dyn Stream> = match tls {
                    None => Box::new(stream),
                    Some(tls) => {
                        let handshake =
                            tokio::time::timeout(TLS_TIMEOUT, tls.keep().acceptor.accept(stream));
                        match shutdown.run_until_cancelled(handshake).await {
                            Some(Ok(Ok(stream))) => Box::new(stream),
                            _ => return,
                        }
                    }
                };
                api.serve_one(stream, place, from, &shutdown).await;
            }
        };
        accept_all("private", accept, serve, &shutdown).await;
    }

    /// Serves one connection to the private listener.
    async fn serve_one(
        self: Arc<Self>,
        stream: Box<dyn Stream>,
        place: Place,
        from: Origin,
        shutdown: &CancellationToken,
    ) {
        let terms = fast_path::Terms {
            header: self.header_limit,
            body: self.body_limit,
            idle: HEADER_TIMEOUT,
            grace: GRACE,
        };
        let Some((io, _place)) = fast_path::serve(&self, stream, place, terms, shutdown).await
        else {
            return;
        };
        let (stop, header_limit) = (shutdown.clone(), self.header_limit);
        let respond: Respond = Box::new(move |request| {
            Box::pin(super::answer(self.clone(), request, from, stop.clone()))
        });
        connection(io, header_limit, respond, shutdown).await;
    }

    /// Serves the admin socket, as [`Api::serve`] does the private API. Whoever may write to the
    /// socket may ask.
    pub(crate) async fn serve_admin(
        self: Arc<Self>,
        listener: UnixListener,
        shutdown: CancellationToken,
    ) {
        let accept = async || Ok(listener.accept().await?.0);
        let serve = |stream: UnixStream, place: Place| {
            let (api, shutdown) = (self.clone(), shutdown.clone());
            async move {
                // Whoever may open the socket may be silent on it.
                let _place = place.for_good();
                let respond: Respond = Box::new(move |request| {
                    let api = api.clone();
                    Box::pin(async move { admin_answer(&api, request).await })
                });
                let (bytes, stream) = (Bytes::new(), Box::new(stream) as Box<dyn Stream>);
                connection(Ahead { bytes, stream }, READ_BUFFER, respond, &shutdown).await;
            }
        };
        accept_all("admin", accept, serve, &shutdown).await;
    }
}

/// What a connection reads and writes. One type for all, so that hyper is compiled for one.
pub(super) trait Stream: AsyncRead + AsyncWrite + Unpin + Send + Any {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + Any> Stream for T {}

/// The same, as hyper has it.
type Io = Ahead<Box<dyn Stream>>;

/// What is behind an upgrade, and what has come by it already.
pub(super) fn taken_over(upgraded: Upgraded) -> Option<(Box<dyn Stream>, Bytes)> {
    let parts = upgraded.downcast::<TokioIo<Io>>().ok()?;
    let Ahead { bytes, stream } = parts.io.into_inner();
    Some((stream, [parts.read_buf, bytes].concat().into()))
}

/// The TCP connection that a stream is, if it is one.
pub(super) fn as_tcp(stream: Box<dyn Stream>) -> Result<TcpStream, Box<dyn Stream>> {
    if (&*stream as &dyn Any).is::<TcpStream>() {
        let stream: Box<dyn Any> = stream;
        return Ok(*stream.downcast().expect("it was looked at"));
    }
    Err(stream)
}

/// Answers requests.
type Respond = Box<dyn Fn(Request<Incoming>) -> BoxFuture<Response> + Send + Sync>;

/// Serves one connection; at `shutdown` it ends after the answer that is under way.
async fn connection(io: Io, header_limit: usize, respond: Respond, shutdown: &CancellationToken) {
    let service = service_fn(|request| {
        let response = respond(request);
        async { Ok::<_, Infallible>(response.await) }
    });
    let mut connection = pin!(
        http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HEADER_TIMEOUT)
            .max_buf_size(READ_BUFFER.max(header_limit))
            .serve_connection(TokioIo::new(io), service)
            .with_upgrades()
    );
    // A connection that breaks concerns nobody but its caller, which sees it.
    tokio::select! {
        // A request that was read already is under way.
        biased;
        _ = connection.as_mut() => return,
        () = shutdown.cancelled() => connection.as_mut().graceful_shutdown(),
    }
    let _ = tokio::time::timeout(GRACE, connection).await;
}

async fn admin_answer(api: &Api, request: Request<Incoming>) -> Response {
    let (head, body) = request.into_parts();
    if head.method == Method::GET && head.uri.path() == BACKUP {
        let answered = super::backup::answer(api).await;
        return answered.unwrap_or_else(|refusal| refusal.response());
    }
    let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
    match super::body::read(&api.bodies, &head.headers, body, api.body_limit).await {
        Ok((body, _taken)) => admin::answer(api, head.method.as_str(), path, &body)
            .await
            .response(),
        Err(refusal) => refusal.response(),
    }
}
