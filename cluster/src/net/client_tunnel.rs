//! Tunnels a client's byte stream between the node that it reached and the node that holds its
//! connection.

use std::{
    io,
    mem::MaybeUninit,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use quinn::{RecvStream, SendStream};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::OwnedSemaphorePermit,
    time::Sleep,
};

use super::{
    flow::{FlowControl, MAX_CHUNK_BYTES},
    stream::{TUNNEL_STREAM, length_prefixed},
};

/// Maximum size of a tunnel's head, and of the reply to it.
const MAX_HEAD_BYTES: usize = 64 << 10;

/// Time for which one direction may stay open after the other has closed.
const HALF_CLOSE_TIMEOUT: Duration = Duration::from_secs(20);

/// Maximum copy rounds for one client before yielding to other tasks.
const MAX_ROUNDS_PER_POLL: usize = 4;

/// A stream that carries one client's bytes between the node that it reached and the node that
/// holds its connection.
pub struct ClientTunnel {
    pub(super) send: SendStream,
    pub(super) receive: RecvStream,
    /// Counts against the link's limit of proxied clients. Held by the end that opened the tunnel.
    pub(super) permit: Option<OwnedSemaphorePermit>,
}

impl ClientTunnel {
    /// Writes the head, which describes the tunneled client.
    pub(super) async fn send_head(&mut self, head: &[u8]) -> io::Result<()> {
        let bytes = [&[TUNNEL_STREAM], &length_prefixed(head)[..]].concat();
        self.send.write_all(&bytes).await.map_err(io::Error::from)
    }

    /// Replies to the head. Must be called before any client data is exchanged.
    pub async fn send_response(&mut self, reply: &[u8]) -> io::Result<()> {
        let bytes = length_prefixed(reply);
        self.send.write_all(&bytes).await.map_err(io::Error::from)
    }

    /// Reads the head, or, at the end that opened the tunnel, the peer's reply to it.
    pub async fn recv_head(&mut self) -> io::Result<Bytes> {
        let mut len = [0; 4];
        self.read_exact(&mut len).await?;
        let len = u32::from_be_bytes(len) as usize;
        if len > MAX_HEAD_BYTES {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut head = vec![0; len];
        self.read_exact(&mut head).await?;
        Ok(head.into())
    }

    /// Copies data between the tunnel and `client` until both directions have closed. An error in
    /// either direction closes both, on both nodes.
    pub async fn splice<S>(self, client: S) -> io::Result<()>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let mut splice = Splice {
            client,
            send: self.send,
            receive: self.receive,
            flow: FlowControl::new(),
            flushed: true,
            is_shut_down: false,
            linger: None,
        };
        let result = std::future::poll_fn(|cx| splice.poll(cx)).await;
        drop(self.permit);
        match result {
            // The streams are dropped without an end-of-stream frame, so the other node sees an
            // abnormal close.
            Err(error) => Err(error),
            Ok(()) => {
                let _ = splice.send.finish();
                Ok(())
            }
        }
    }

    async fn read_exact(&mut self, into: &mut [u8]) -> io::Result<()> {
        let read = self.receive.read_exact(into).await;
        read.map_err(|_| io::ErrorKind::UnexpectedEof.into())
    }
}

/// Bidirectional copy between a client's stream and its tunnel.
struct Splice<S> {
    client: S,
    send: SendStream,
    receive: RecvStream,
    flow: FlowControl,
    /// Whether everything written to the client has been flushed.
    flushed: bool,
    /// Whether the client's write side has been shut down.
    is_shut_down: bool,
    /// Starts once either direction has closed.
    linger: Option<Pin<Box<Sleep>>>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Splice<S> {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        for _ in 0..MAX_ROUNDS_PER_POLL {
            let mut moved = self.poll_from_client(cx)?.is_ready();
            moved |= self.poll_to_link(cx)?.is_ready();
            moved |= self.poll_from_link(cx)?.is_ready();
            moved |= self.poll_to_client(cx)?.is_ready();
            if self.is_shut_down && self.flow.is_finished() {
                return Poll::Ready(Ok(()));
            }
            if !moved {
                return self.poll_linger(cx);
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    // Each step below is ready if it made progress. A step with nothing to do returns `Pending`
    // without registering a waker: only another step can give it work, and then all steps run
    // again.

    fn poll_from_client(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let credit = self.flow.read_capacity();
        if credit == 0 {
            return Poll::Pending;
        }
        let mut space = [MaybeUninit::uninit(); MAX_CHUNK_BYTES];
        let mut buffer = ReadBuf::uninit(&mut space[..credit]);
        ready!(Pin::new(&mut self.client).poll_read(cx, &mut buffer))?;
        self.flow.on_client_data(buffer.filled());
        Poll::Ready(Ok(()))
    }

    fn poll_to_link(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let has_ended = self.flow.is_closed();
        let bytes = self.flow.link_output();
        if bytes.is_empty() {
            return Poll::Pending;
        }
        let count = match ready!(Pin::new(&mut self.send).poll_write(cx, bytes)) {
            Ok(count) => count,
            // The other end has finished reading and does not wait for these bytes.
            Err(_) if has_ended => bytes.len(),
            Err(error) => return Poll::Ready(Err(error.into())),
        };
        self.flow.advance_link_output(count);
        Poll::Ready(Ok(()))
    }

    fn poll_from_link(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.flow.is_closed() {
            return Poll::Pending;
        }
        let mut space = [MaybeUninit::uninit(); MAX_CHUNK_BYTES];
        let mut buffer = ReadBuf::uninit(&mut space);
        ready!(AsyncRead::poll_read(
            Pin::new(&mut self.receive),
            cx,
            &mut buffer
        ))?;
        if buffer.filled().is_empty() {
            return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
        }
        let taken = self.flow.on_link_data(buffer.filled());
        Poll::Ready(taken.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error)))
    }

    fn poll_to_client(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let bytes = self.flow.client_output();
        if !bytes.is_empty() {
            let count = ready!(Pin::new(&mut self.client).poll_write(cx, bytes))?;
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.flow.advance_client_output(count);
            self.flushed = false;
            return Poll::Ready(Ok(()));
        }
        if !self.flushed {
            ready!(Pin::new(&mut self.client).poll_flush(cx))?;
            self.flushed = true;
        }
        if self.flow.is_client_output_done() && !self.is_shut_down {
            ready!(Pin::new(&mut self.client).poll_shutdown(cx))?;
            self.is_shut_down = true;
            return Poll::Ready(Ok(()));
        }
        Poll::Pending
    }

    fn poll_linger(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.flow.is_half_closed() {
            return Poll::Pending;
        }
        let linger = self
            .linger
            .get_or_insert_with(|| Box::pin(tokio::time::sleep(HALF_CLOSE_TIMEOUT)));
        ready!(linger.as_mut().poll(cx));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}
