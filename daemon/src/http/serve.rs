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
    first_request::{self, Ahead, First},
    proxy_protocol::{self, Unnamed},
    public,
    public_state::Entrance,
    upgrade::{self, Purpose},
};
use crate::{
    acme,
    rejection_log::{Cause, refused},
    shard::{
        command::{OpenStream, Way},
        thread::Shard,
    },
    transport::websocket::{Detached, Stream},
};

/// How long a peer may take for the TLS handshake.
const TLS_TIMEOUT: Duration = Duration::from_secs(10);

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
struct Answering<'a>(&'a Shard);

impl<'a> Answering<'a> {
    fn new(shard: &'a Shard) -> Self {
        shard.requests.set(shard.requests.get() + 1);
        Self(shard)
    }
}

impl Drop for Answering<'_> {
    fn drop(&mut self) {
        self.0.requests.set(self.0.requests.get() - 1);
    }
}

/// Serves one accepted connection until it ends or is a WebSocket. `stream` is non-blocking.
pub(crate) async fn connection(
    at: Entrance,
    stream: std::net::TcpStream,
    address: SocketAddr,
    way: Way,
) {
    // It counts for as long as HTTP or a tunnel holds it; a WebSocket counts as a connection.
    let _counted = OpenStream::counted(at.shard.state.borrow().load.clone());
    let Ok(mut stream) = TcpStream::from_std(stream) else {
        return;
    };
    let is_quic = way == Way::Quic;
    let mut peer = Peer {
        address,
        secure: is_quic,
        // No proxy passes that on.
        may_forward: !is_quic,
    };
    if is_quic {
        return plain(&at, stream, peer).await;
    }
    let is_proxied = {
        let access = at.front.access.now();
        access.proxy_protocol && access.trust.has(address.ip())
    };
    if is_proxied {
        peer = match proxy_protocol::peer(&mut stream, address).await {
            Ok(named) => named,
            Err(Unnamed::Silent) => return,
            Err(why) => {
                let example = || format!("{}: {why}", address.ip());
                return refused(Cause::NoProxyHeader, example);
            }
        };
    }
    // What hyper keeps is large, and most connections need none of it.
    match &at.front.node.certificate.shown {
        None => plain(&at, stream, peer).await,
        Some(tls) => Box::pin(encrypted(&at, &tls.keep().acceptor, stream, peer)).await,
    }
}

/// Tells the log of a proxy that names its clients by the PROXY protocol and is not asked to.
fn look_for_proxy(first: &[u8], peer: Peer) {
    if proxy_protocol::is_header(first) {
        refused(Cause::ProxyHeader, || peer.address.ip().to_string());
    }
}

async fn plain(at: &Entrance, mut stream: TcpStream, peer: Peer) {
    let head_by = Instant::now() + HEADER_TIMEOUT;
    let limit = at.front.settings.header;
    let first = at
        .shard
        .read_once(&mut stream, |bytes| First::of(bytes, limit));
    let Ok(Some(First { bytes, websocket })) = timeout_at(head_by, first).await else {
        return;
    };
    look_for_proxy(&bytes, peer);
    let mut refusal = None;
    if let Some((request, length)) = websocket
        && let Some((answer, purpose)) = public::upgrade(at, peer, &request).await
    {
        if let Some(purpose) = purpose {
            let answer = first_request::encode(&answer);
            let answer = match purpose {
                Purpose::Open { .. } => Some(answer),
                // The first bytes on a fresh stream; if it does not take them, it is broken.
                Purpose::Upgrade { .. } | Purpose::Tunnel(_) => match stream.try_write(&answer) {
                    Ok(written) if written == answer.len() => None,
                    _ => return,
                },
            };
            let purpose = match purpose {
                Purpose::Tunnel(tunnel) => {
                    let bytes = bytes.slice(length..);
                    let join = tunnel.join(Ahead { bytes, stream });
                    return Box::pin(at.shard.carry(join)).await;
                }
                other => other,
            };
            let detached = Detached {
                stream: Stream::Here(stream),
                tls: None,
                read_ahead: bytes[length..].to_vec(),
            };
            return upgrade::assign(&at.shard, purpose, answer, detached).await;
        }
        refusal = Some(answer);
    }
    let io = TokioIo::new(Ahead { bytes, stream });
    Box::pin(serve(at, io, peer, head_by, refusal)).await;
}

async fn encrypted(at: &Entrance, acceptor: &TlsAcceptor, stream: TcpStream, peer: Peer) {
    let handshake = async {
        let mut first = [0; 16];
        let len = stream.peek(&mut first).await?;
        look_for_proxy(&first[..len], peer);
        acceptor.accept(stream).await
    };
    if let Ok(Ok(stream)) = timeout(TLS_TIMEOUT, handshake).await {
        // A CA has seen in the handshake what it came for.
        if stream.get_ref().1.alpn_protocol() == Some(acme::PROTOCOL) {
            return;
        }
        let peer = Peer {
            secure: true,
            ..peer
        };
        let head_by = Instant::now() + HEADER_TIMEOUT;
        serve(at, TokioIo::new(stream), peer, head_by, None).await;
    }
}

/// Lets hyper serve, if the head of a request has come by `head_by`. `first` is the answer to the
/// first request, where that is decided already.
async fn serve<I>(
    at: &Entrance,
    io: I,
    peer: Peer,
    head_by: Instant,
    first: Option<Response<Full<Bytes>>>,
) where
    I: Read + Write + Unpin + Send + 'static,
{
    let (first, asked) = (Cell::new(first), Cell::new(false));
    let service = service_fn(|request| {
        asked.set(true);
        let (at, first) = (at.clone(), first.take());
        async move {
            let _answering = Answering::new(&at.shard);
            Ok::<_, Infallible>(match first {
                Some(answer) => answer,
                None => public::answer(&at, peer, request).await,
            })
        }
    });
    let mut serving = pin!(
        http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(IDLE_TIMEOUT)
            .max_buf_size(at.front.settings.header.max(8192))
            .half_close(false)
            .serve_connection(io, service)
            .with_upgrades()
    );
    // Hyper's own limit begins when hyper does, which is after the first bytes. A connection that
    // breaks concerns nobody but its client, which sees it.
    if timeout_at(head_by, &mut serving).await.is_err() && asked.get() {
        let _ = serving.await;
    }
}
