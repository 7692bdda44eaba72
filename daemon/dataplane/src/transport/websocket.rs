//! A shard's WebSocket: the stream, optional TLS, and its decoder.
//!
//! All of a shard's connections share one read buffer, so an idle connection has none. Writes
//! bypass tungstenite, because frames are encoded once for all recipients. Tungstenite's own pong
//! and close frames go through the same outbox.

use std::{
    io::{self, IoSlice, Read, Write},
    os::fd::OwnedFd,
    pin::Pin,
    task::{Context, Poll, Waker},
};

use rustix::{
    io::Errno,
    net::{SendAncillaryBuffer, SendFlags},
};
use rustls::ServerConnection;
use tokio::{
    io::{AsyncRead, Interest, ReadBuf},
    net::{TcpStream, UnixStream},
};

use super::{
    outbox::Outbox,
    reader::{DecoderPool, Reader, WsMessage},
};
use crate::protocol::frame::close_frame;

/// Maximum number of frames in one vectored write.
const MAX_IO_SLICES: usize = 64;

/// A TCP stream that may or may not be registered with a runtime.
pub enum Stream {
    /// Registered with the current shard's runtime.
    Registered(TcpStream),
    /// Not registered, so that it can move between shards.
    Unregistered(std::net::TcpStream),
}

impl Stream {
    fn attach(self) -> io::Result<TcpStream> {
        match self {
            Stream::Registered(stream) => Ok(stream),
            Stream::Unregistered(stream) => TcpStream::from_std(stream),
        }
    }
}

/// Creates a Unix socket pair. The second end stands in for a client's TCP stream, which works
/// because a shard uses only generic socket operations.
pub fn pair() -> io::Result<(UnixStream, std::net::TcpStream)> {
    let (end, other) = std::os::unix::net::UnixStream::pair()?;
    for socket in [&end, &other] {
        socket.set_nonblocking(true)?;
    }
    Ok((UnixStream::from_std(end)?, OwnedFd::from(other).into()))
}

/// A WebSocket that is not yet attached to a connection.
pub struct DetachedWebSocket {
    /// The TCP stream; non-blocking.
    pub stream: Stream,
    /// TLS state.
    pub tls: Option<Box<ServerConnection>>,
    /// Bytes that were read along with the upgrade request.
    pub read_ahead: Vec<u8>,
}

/// A WebSocket that is attached to a connection on this shard.
pub(crate) struct WebSocket {
    /// Distinguishes the WebSockets of one connection.
    pub(crate) id: u64,
    stream: TcpStream,
    tls: Option<Box<ServerConnection>>,
    reader: Reader,
    /// Waker of the reader task.
    waker: Option<Waker>,
    /// Whether the last write would have blocked.
    blocked: bool,
    /// Whether a close frame was queued. Only one may be sent.
    closing: bool,
    /// Plaintext that was read before the upgrade; `None` once decoded.
    read_ahead: Option<Vec<u8>>,
}

/// The result of one read attempt.
pub(crate) enum ReadStep {
    /// This many bytes were read into the shared buffer.
    Bytes(usize),
    /// Nothing was read; messages were decoded from the read-ahead bytes.
    Buffered,
    /// The stream ended or failed.
    End,
}

/// The result of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteStatus {
    /// The kernel accepted all queued bytes.
    Complete,
    /// The socket's send buffer is full.
    Blocked,
    /// The stream failed.
    Broken,
}

impl DetachedWebSocket {
    /// Deregisters the stream from this shard's runtime, so that it can move to another shard.
    pub fn deregister(self) -> io::Result<Self> {
        let stream = match self.stream {
            Stream::Registered(stream) => Stream::Unregistered(stream.into_std()?),
            unregistered => unregistered,
        };
        Ok(Self { stream, ..self })
    }
}

impl WebSocket {
    /// Registers a detached WebSocket with this shard's runtime.
    pub(crate) fn attach(id: u64, detached: DetachedWebSocket) -> io::Result<Self> {
        Ok(Self {
            id,
            stream: detached.stream.attach()?,
            tls: detached.tls,
            reader: Reader::default(),
            waker: None,
            blocked: false,
            closing: false,
            read_ahead: Some(detached.read_ahead),
        })
    }

    /// Returns whether the socket's send buffer is full.
    pub(crate) fn is_blocked(&self) -> bool {
        self.blocked
    }

    /// Queues a close frame, unless one was already queued.
    pub(crate) fn close(&mut self, outbox: &mut Outbox, code: u16, reason: &str) {
        if !std::mem::replace(&mut self.closing, true) {
            outbox.push_control(close_frame(code, reason));
        }
    }

    /// Returns whether a close frame was queued, after which nothing may be sent.
    pub(crate) fn is_closing(&self) -> bool {
        self.closing
    }

    /// Records that the peer closed and tungstenite has queued its reply.
    pub(crate) fn mark_closed_by_peer(&mut self) {
        self.closing = true;
    }

    /// Wakes the reader task, so that it notices a state change.
    pub(crate) fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    /// Registers the task's waker, and returns whether a blocked stream has become writable.
    pub(crate) fn poll_unblocked(&mut self, cx: &mut Context<'_>) -> bool {
        if !self
            .waker
            .as_ref()
            .is_some_and(|waker| waker.will_wake(cx.waker()))
        {
            self.waker = Some(cx.waker().clone());
        }
        if self.blocked && self.stream.poll_write_ready(cx).is_ready() {
            self.blocked = false;
            return true;
        }
        false
    }

    /// Reads into the shared buffer.
    pub(crate) fn poll_read(&mut self, cx: &mut Context<'_>, into: &mut [u8]) -> Poll<ReadStep> {
        let mut buffer = ReadBuf::new(into);
        match Pin::new(&mut self.stream).poll_read(cx, &mut buffer) {
            Poll::Pending => Poll::Pending,
            Poll::Ready(Ok(())) if !buffer.filled().is_empty() => {
                Poll::Ready(ReadStep::Bytes(buffer.filled().len()))
            }
            Poll::Ready(_) => Poll::Ready(ReadStep::End),
        }
    }

    /// Decodes the bytes that arrived with the upgrade request. Returns whether they held any
    /// messages.
    pub(crate) fn decode_read_ahead(
        &mut self,
        pool: &mut DecoderPool,
        outbox: &mut Outbox,
        out: &mut Vec<WsMessage>,
    ) -> bool {
        let Some(mut ahead) = self.read_ahead.take() else {
            return false;
        };
        if let Some(tls) = &mut self.tls {
            // Anything not yet decrypted follows with the next read.
            let _ = tls.reader().read_to_end(&mut ahead);
        }
        if !ahead.is_empty() {
            self.reader.decode(pool, &ahead, outbox, out);
            self.closing |= out
                .iter()
                .any(|message| matches!(message, WsMessage::Close));
        }
        !out.is_empty()
    }

    /// Decrypts and decodes `bytes` into `out`, and queues any pong or close reply in `outbox`.
    pub(crate) fn receive(
        &mut self,
        bytes: &[u8],
        pool: &mut DecoderPool,
        outbox: &mut Outbox,
        out: &mut Vec<WsMessage>,
    ) {
        self.decode(bytes, pool, outbox, out);
        // Tungstenite has already queued its close reply, so replies to the preceding packets can
        // no longer be sent.
        self.closing |= out
            .iter()
            .any(|message| matches!(message, WsMessage::Close));
    }

    fn decode(
        &mut self,
        bytes: &[u8],
        pool: &mut DecoderPool,
        outbox: &mut Outbox,
        out: &mut Vec<WsMessage>,
    ) {
        let Some(tls) = &mut self.tls else {
            self.reader.decode(pool, bytes, outbox, out);
            return;
        };
        let mut cipher = bytes;
        while !cipher.is_empty() {
            let read = tls.read_tls(&mut cipher);
            if read.is_err() || tls.process_new_packets().is_err() {
                out.push(WsMessage::Invalid(1002, "tls"));
                return;
            }
            let mut plain = [0; 4096];
            loop {
                match tls.reader().read(&mut plain) {
                    Ok(0) => {
                        out.push(WsMessage::Close);
                        return;
                    }
                    Ok(len) => {
                        if !self.reader.decode(pool, &plain[..len], outbox, out) {
                            return;
                        }
                    }
                    Err(_) => break,
                }
            }
        }
    }

    /// Writes the outbox until it is empty or the socket would block.
    pub(crate) fn write(&mut self, outbox: &mut Outbox) -> WriteStatus {
        let result = if self.tls.is_some() {
            self.write_encrypted(outbox)
        } else {
            self.write_plain(outbox)
        };
        match result {
            Ok(()) => WriteStatus::Complete,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                self.blocked = true;
                self.wake();
                WriteStatus::Blocked
            }
            Err(_) => WriteStatus::Broken,
        }
    }

    fn write_plain(&mut self, outbox: &mut Outbox) -> io::Result<()> {
        while !outbox.is_empty() {
            let written = match outbox.single_slice() {
                Some(bytes) => DirectWriter(&self.stream).write(bytes)?,
                None => {
                    let mut slices = [IoSlice::new(&[]); MAX_IO_SLICES];
                    let filled = outbox.slices(&mut slices);
                    DirectWriter(&self.stream).write_vectored(&slices[..filled])?
                }
            };
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            outbox.advance(written);
        }
        Ok(())
    }

    fn write_encrypted(&mut self, outbox: &mut Outbox) -> io::Result<()> {
        let Some(tls) = &mut self.tls else {
            return Ok(());
        };
        loop {
            while tls.wants_write() {
                tls.write_tls(&mut DirectWriter(&self.stream))?;
            }
            if outbox.is_empty() {
                return Ok(());
            }
            let mut slices = [IoSlice::new(&[]); MAX_IO_SLICES];
            let filled = outbox.slices(&mut slices);
            let taken = tls.writer().write_vectored(&slices[..filled])?;
            outbox.advance(taken);
        }
    }

    /// Waits until the peer sends more data or closes.
    pub(crate) async fn wait_for_input(&self) {
        let _ = self.stream.peek(&mut [0]).await;
    }

    /// Writes the rest of the outbox, shuts down the write half, and reads until the peer closes.
    /// Closing with unread bytes would reset the stream and lose the final frames.
    pub(crate) async fn finish(mut self, mut outbox: Outbox) {
        while self.write(&mut outbox) == WriteStatus::Blocked {
            self.blocked = false;
            if self.stream.writable().await.is_err() {
                return;
            }
        }
        if let Some(tls) = &mut self.tls {
            tls.send_close_notify();
            let _ = tls.write_tls(&mut DirectWriter(&self.stream));
        }
        let shutdown = socket2::SockRef::from(&self.stream).shutdown(std::net::Shutdown::Write);
        if shutdown.is_err() {
            return;
        }
        let mut rest = [0; 1024];
        loop {
            if self.stream.readable().await.is_err() {
                return;
            }
            match self.stream.try_read(&mut rest) {
                Ok(0) => return,
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(_) => return,
            }
        }
    }
}

/// Writes to a non-blocking stream with direct system calls. Tokio's readiness state would cost a
/// cache miss, so it is consulted only when a write would block.
struct DirectWriter<'a>(&'a TcpStream);

impl DirectWriter<'_> {
    /// Calls `send`, and on `EAGAIN` retries through `try_io`, so that tokio waits for writability.
    /// Only clearing the readiness would be a race: during an inline delivery, the shard's thread
    /// may already have seen the socket become writable.
    fn send(&self, mut send: impl FnMut() -> Result<usize, Errno>) -> io::Result<usize> {
        match send() {
            Err(Errno::AGAIN) => self.0.try_io(Interest::WRITABLE, || Ok(send()?)),
            written => Ok(written?),
        }
    }
}

impl Write for DirectWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.send(|| rustix::net::send(self.0, bytes, SendFlags::NOSIGNAL))
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut nothing = SendAncillaryBuffer::default();
        self.send(|| rustix::net::sendmsg(self.0, slices, &mut nothing, SendFlags::NOSIGNAL))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
