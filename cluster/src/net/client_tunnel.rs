//! The streams that carry a client between the node that it reached and the one that holds its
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

/// Longest head of a carried stream, and longest answer to it.
const MAX_HEAD_BYTES: usize = 64 << 10;

/// How long one direction may go on after the other has ended.
const HALF_CLOSE_TIMEOUT: Duration = Duration::from_secs(20);

/// Rounds of one client before others have their turn.
const MAX_ROUNDS_PER_POLL: usize = 4;

/// A client's bytes on their way between the node that it reached and the one that holds its
/// connection.
pub struct ClientTunnel {
    pub(super) send: SendStream,
    pub(super) receive: RecvStream,
    /// Its part of what the link may carry, at the end that opened it.
    pub(super) permit: Option<OwnedSemaphorePermit>,
}

impl ClientTunnel {
    /// Writes the head that says what is carried.
    pub(super) async fn send_head(&mut self, head: &[u8]) -> io::Result<()> {
        let bytes = [&[TUNNEL_STREAM], &length_prefixed(head)[..]].concat();
        self.send.write_all(&bytes).await.map_err(io::Error::from)
    }

    /// Answers the head, before anything is carried.
    pub async fn send_response(&mut self, reply: &[u8]) -> io::Result<()> {
        let bytes = length_prefixed(reply);
        self.send.write_all(&bytes).await.map_err(io::Error::from)
    }

    /// What the peer answered to the head; at the peer, the head itself.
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

    /// Joins it with a client's stream until both directions have ended. An error of either ends
    /// both, at both nodes.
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
            // Each ends with the value: the other node sees that it is not a proper end.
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

/// A client's stream and the stream that carries it.
struct Splice<S> {
    client: S,
    send: SendStream,
    receive: RecvStream,
    flow: FlowControl,
    /// Whether the client's stream keeps nothing back of what it took.
    flushed: bool,
    /// Whether the client was told that nothing more comes.
    is_shut_down: bool,
    /// Runs once one of the two directions has ended.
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

    // Each of these is ready if it has moved something. One that has nothing to do is pending
    // without being woken: only the others can change that, and then all have another turn.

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
            // The other end has nothing more to hear, and does not wait for it.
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
