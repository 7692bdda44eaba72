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
    stream::{TUNNEL_STREAM_KIND, encode_length_prefixed},
};

/// Maximum size of a tunnel's head (its first message, which describes the client), and of the
/// response to it.
const MAX_TUNNEL_HEADER_BYTES: usize = 64 << 10;

/// Time for which one direction may stay open after the other has closed.
const HALF_CLOSE_TIMEOUT: Duration = Duration::from_secs(20);

/// Maximum copy rounds for one client before yielding to other tasks.
const MAX_COPY_ROUNDS_PER_POLL: usize = 4;

/// A stream that carries one client's bytes between the node that it reached and the node that
/// holds its connection.
pub struct ClientTunnel {
    pub(super) send_stream: SendStream,
    pub(super) recv_stream: RecvStream,
    /// Counts against the link's limit of proxied clients. Held by the end that opened the tunnel.
    pub(super) proxied_client_permit: Option<OwnedSemaphorePermit>,
}

impl ClientTunnel {
    /// Writes the head, which describes the tunneled client.
    pub(super) async fn send_header(&mut self, head: &[u8]) -> io::Result<()> {
        let bytes = [&[TUNNEL_STREAM_KIND], &encode_length_prefixed(head)[..]].concat();
        self.send_stream
            .write_all(&bytes)
            .await
            .map_err(io::Error::from)
    }

    /// Responds to the tunnel's head, the first message that describes the client. Must be called
    /// before any client data is exchanged.
    pub async fn send_header_response(&mut self, reply: &[u8]) -> io::Result<()> {
        let bytes = encode_length_prefixed(reply);
        self.send_stream
            .write_all(&bytes)
            .await
            .map_err(io::Error::from)
    }

    /// Reads the tunnel's head, which describes the client. At the end that opened the tunnel,
    /// reads the peer's response instead.
    pub async fn recv_header(&mut self) -> io::Result<Bytes> {
        let mut len = [0; 4];
        self.read_exact(&mut len).await?;
        let len = u32::from_be_bytes(len) as usize;
        if len > MAX_TUNNEL_HEADER_BYTES {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut head = vec![0; len];
        self.read_exact(&mut head).await?;
        Ok(head.into())
    }

    /// Copies data between the tunnel and `client_stream` until both directions have closed. An
    /// error in either direction closes both, on both nodes.
    pub async fn copy_bidirectional<S>(self, client_stream: S) -> io::Result<()>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let mut splice = BidirectionalCopy {
            client_stream,
            send_stream: self.send_stream,
            recv_stream: self.recv_stream,
            flow_control: FlowControl::new(),
            is_client_flushed: true,
            is_client_shut_down: false,
            half_close_timer: None,
        };
        let result = std::future::poll_fn(|cx| splice.poll(cx)).await;
        drop(self.proxied_client_permit);
        match result {
            // The streams are dropped without an end-of-stream frame, so the other node sees an
            // abnormal close.
            Err(error) => Err(error),
            Ok(()) => {
                let _ = splice.send_stream.finish();
                Ok(())
            }
        }
    }

    async fn read_exact(&mut self, into: &mut [u8]) -> io::Result<()> {
        let read = self.recv_stream.read_exact(into).await;
        read.map_err(|_| io::ErrorKind::UnexpectedEof.into())
    }
}

/// Bidirectional copy between a client's stream and its tunnel.
struct BidirectionalCopy<S> {
    client_stream: S,
    send_stream: SendStream,
    recv_stream: RecvStream,
    flow_control: FlowControl,
    /// Whether everything written to the client has been flushed.
    is_client_flushed: bool,
    /// Whether the client's write side has been shut down.
    is_client_shut_down: bool,
    /// Timer of `HALF_CLOSE_TIMEOUT`, started once either direction has closed.
    half_close_timer: Option<Pin<Box<Sleep>>>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> BidirectionalCopy<S> {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        for _ in 0..MAX_COPY_ROUNDS_PER_POLL {
            let mut moved = self.poll_read_from_client(cx)?.is_ready();
            moved |= self.poll_write_to_link(cx)?.is_ready();
            moved |= self.poll_read_from_link(cx)?.is_ready();
            moved |= self.poll_write_to_client(cx)?.is_ready();
            if self.is_client_shut_down && self.flow_control.is_closed_and_drained() {
                return Poll::Ready(Ok(()));
            }
            if !moved {
                return self.poll_half_close_timeout(cx);
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    // Each step below is ready if it made progress. A step with nothing to do returns `Pending`
    // without registering a waker: only another step can give it work, and then all steps run
    // again.

    fn poll_read_from_client(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let credit = self.flow_control.client_read_capacity();
        if credit == 0 {
            return Poll::Pending;
        }
        let mut space = [MaybeUninit::uninit(); MAX_CHUNK_BYTES];
        let mut buffer = ReadBuf::uninit(&mut space[..credit]);
        ready!(Pin::new(&mut self.client_stream).poll_read(cx, &mut buffer))?;
        self.flow_control.on_client_data(buffer.filled());
        Poll::Ready(Ok(()))
    }

    fn poll_write_to_link(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let has_ended = self.flow_control.is_closed();
        let bytes = self.flow_control.bytes_for_peer();
        if bytes.is_empty() {
            return Poll::Pending;
        }
        let count = match ready!(Pin::new(&mut self.send_stream).poll_write(cx, bytes)) {
            Ok(count) => count,
            // The other end has finished reading and does not wait for these bytes.
            Err(_) if has_ended => bytes.len(),
            Err(error) => return Poll::Ready(Err(error.into())),
        };
        self.flow_control.mark_sent_to_peer(count);
        Poll::Ready(Ok(()))
    }

    fn poll_read_from_link(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.flow_control.is_closed() {
            return Poll::Pending;
        }
        let mut space = [MaybeUninit::uninit(); MAX_CHUNK_BYTES];
        let mut buffer = ReadBuf::uninit(&mut space);
        ready!(AsyncRead::poll_read(
            Pin::new(&mut self.recv_stream),
            cx,
            &mut buffer
        ))?;
        if buffer.filled().is_empty() {
            return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
        }
        let taken = self.flow_control.on_peer_data(buffer.filled());
        Poll::Ready(taken.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error)))
    }

    fn poll_write_to_client(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let bytes = self.flow_control.bytes_for_client();
        if !bytes.is_empty() {
            let count = ready!(Pin::new(&mut self.client_stream).poll_write(cx, bytes))?;
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.flow_control.mark_written_to_client(count);
            self.is_client_flushed = false;
            return Poll::Ready(Ok(()));
        }
        if !self.is_client_flushed {
            ready!(Pin::new(&mut self.client_stream).poll_flush(cx))?;
            self.is_client_flushed = true;
        }
        if self.flow_control.is_client_output_done() && !self.is_client_shut_down {
            ready!(Pin::new(&mut self.client_stream).poll_shutdown(cx))?;
            self.is_client_shut_down = true;
            return Poll::Ready(Ok(()));
        }
        Poll::Pending
    }

    fn poll_half_close_timeout(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.flow_control.is_half_closed() {
            return Poll::Pending;
        }
        let linger = self
            .half_close_timer
            .get_or_insert_with(|| Box::pin(tokio::time::sleep(HALF_CLOSE_TIMEOUT)));
        ready!(linger.as_mut().poll(cx));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}
