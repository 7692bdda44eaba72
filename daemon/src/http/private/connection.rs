//! A backend's connection: whether its caller still waits, and when the node closes it.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Poll},
    time::Duration,
};

use parking_lot::Mutex;
use tidings_dataplane::ingress::relay::may_be_cut_off;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    time::Instant,
};

use super::error::ApiError;
use crate::node::Node;

/// Marks a request that must not start once its caller has given up. After a pause of this node, it
/// could undo what the caller has since done at another.
pub(super) const CANCEL_ON_CLOSE_HEADER: &str = "tidings-cancel-on-close";

/// Time for which a node without a quorum keeps a connection whose calls succeed. It limits the
/// reconnects at a last survivor.
const LIFETIME_WITHOUT_QUORUM: Duration = Duration::from_secs(1);

/// A TCP stream that requests can inspect while hyper or TLS owns it.
pub(super) struct SharedStream(Arc<Mutex<TcpStream>>);

/// The view that a request has of its connection.
#[derive(Clone)]
pub(super) struct ConnectionState {
    stream: Weak<Mutex<TcpStream>>,
    opened_at: Instant,
}

impl SharedStream {
    pub(super) fn new(stream: TcpStream) -> (Self, ConnectionState) {
        let stream = Arc::new(Mutex::new(stream));
        let state = ConnectionState {
            stream: Arc::downgrade(&stream),
            opened_at: Instant::now(),
        };
        (Self(stream), state)
    }

    /// Returns the stream, unless a request is inspecting it.
    pub(super) fn try_into_inner(self) -> Result<TcpStream, Self> {
        Arc::try_unwrap(self.0).map(Mutex::into_inner).map_err(Self)
    }
}

impl ConnectionState {
    /// Fails if the caller has closed the connection. Asks the kernel, because the runtime may not
    /// have seen the close yet.
    pub(super) fn require_open(&self) -> Result<(), ApiError> {
        let stream = self.stream.upgrade();
        match stream.is_none_or(|it| tidings_util::os::has_peer_closed((&*it.lock()).into())) {
            true => Err(ApiError::incomplete_body(
                "the request was skipped, because its caller has closed the connection",
            )),
            false => Ok(()),
        }
    }

    /// Returns whether to close the connection although its call has succeeded. Behind a load
    /// balancer, the next one may reach a node whose events get to most clients.
    pub(super) fn should_close(&self, node: &Node) -> bool {
        may_be_cut_off(node) && self.opened_at.elapsed() >= LIFETIME_WITHOUT_QUORUM
    }
}

impl AsyncRead for SharedStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_read(cx, buf)
    }
}

impl AsyncWrite for SharedStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0.lock()).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0.lock()).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.lock().is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_shutdown(cx)
    }
}
