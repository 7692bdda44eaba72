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
    time::Duration,
};

use rustix::{io::Errno, net::SendAncillaryBuffer};
use rustls::ServerConnection;
use tidings_protocol::frame::encode_close_frame;
use tidings_util::os;
use tokio::{
    io::{AsyncRead, Interest, ReadBuf},
    net::{TcpStream, UnixStream},
};

use super::{
    outbox::Outbox,
    ping_spacing::PingSpacing,
    queue_charge::QueueCharge,
    reader::{DecoderPool, MessageDecoder, WsMessage},
};
use crate::compression::PerMessageDeflate;

/// Maximum number of slices in one vectored write. A frame with a cursor takes three.
const MAX_IO_SLICES: usize = 192;

/// Encrypted output that a TLS connection may buffer: one full record. Clients cannot share it.
pub const TLS_SEND_BUFFER_BYTES: usize = 16 << 10;

/// A TCP stream that may or may not be registered with a runtime.
pub enum MovableTcpStream {
    /// Registered with the current shard's runtime.
    RegisteredWithRuntime(TcpStream),
    /// Not registered, so that it can move between shards.
    Unregistered(std::net::TcpStream),
}

impl MovableTcpStream {
    fn into_registered(self) -> io::Result<TcpStream> {
        match self {
            MovableTcpStream::RegisteredWithRuntime(stream) => Ok(stream),
            MovableTcpStream::Unregistered(stream) => TcpStream::from_std(stream),
        }
    }
}

/// Creates a Unix socket pair for a client, unless files are short. The second end stands in for a client's TCP stream, which works
/// because a shard uses only generic socket operations.
pub fn create_socket_pair() -> io::Result<(UnixStream, std::net::TcpStream)> {
    let (end, other) = std::os::unix::net::UnixStream::pair()?;
    // The second end has the higher descriptor.
    let other = tidings_common::open_files::FileUse::Client.admit(other)?;
    for socket in [&end, &other] {
        socket.set_nonblocking(true)?;
    }
    Ok((UnixStream::from_std(end)?, OwnedFd::from(other).into()))
}

/// A WebSocket that is not yet attached to a connection.
pub struct DetachedWebSocket {
    /// The TCP stream; non-blocking.
    pub stream: MovableTcpStream,
    /// TLS state.
    pub tls: Option<Box<ServerConnection>>,
    /// Bytes that were read along with the upgrade request.
    pub read_ahead_bytes: Vec<u8>,
    /// The compression that the handshake negotiated.
    pub per_message_deflate: Option<PerMessageDeflate>,
}

/// A WebSocket that is attached to a connection on this shard.
pub(crate) struct WebSocket {
    /// Distinguishes the WebSockets of one connection.
    pub(crate) id: u64,
    stream: TcpStream,
    tls: Option<Box<ServerConnection>>,
    decoder: MessageDecoder,
    per_message_deflate: Option<PerMessageDeflate>,
    /// Places pings in the output; `None` for an upgrade probe or an event stream.
    pub(crate) ping_spacing: Option<PingSpacing>,
    /// Waker of the reader task.
    reader_task_waker: Option<Waker>,
    /// Whether the last write would have blocked.
    write_blocked: bool,
    /// Counts the encrypted output that waits while writes are blocked.
    tls_buffer_charge: QueueCharge,
    /// Whether closing resets the stream instead of waiting for the client.
    resets_on_close: bool,
    /// Whether a close frame was queued. Only one may be sent.
    close_frame_queued: bool,
    /// Plaintext that was read before the upgrade; `None` once decoded.
    read_ahead_bytes: Option<Vec<u8>>,
}

/// The result of one read attempt.
pub(crate) enum StreamReadResult {
    /// This many bytes were read into the shared buffer.
    BytesRead(usize),
    /// The stream ended or failed.
    EndOfStream,
}

/// The result of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteStatus {
    /// The kernel accepted all queued bytes.
    Complete,
    /// The socket's send buffer is full.
    Blocked,
    /// The stream failed.
    StreamFailed,
}

impl DetachedWebSocket {
    /// Deregisters the stream from this shard's runtime, so that it can move to another shard.
    pub fn deregister_from_runtime(self) -> io::Result<Self> {
        let stream = match self.stream {
            MovableTcpStream::RegisteredWithRuntime(stream) => {
                MovableTcpStream::Unregistered(stream.into_std()?)
            }
            unregistered => unregistered,
        };
        Ok(Self { stream, ..self })
    }
}

impl WebSocket {
    /// Registers a detached WebSocket with this shard's runtime.
    pub(crate) fn from_detached(id: u64, detached: DetachedWebSocket) -> io::Result<Self> {
        Ok(Self {
            id,
            stream: detached.stream.into_registered()?,
            tls: detached.tls,
            decoder: MessageDecoder::default(),
            per_message_deflate: detached.per_message_deflate,
            ping_spacing: None,
            reader_task_waker: None,
            write_blocked: false,
            tls_buffer_charge: QueueCharge::default(),
            resets_on_close: false,
            close_frame_queued: false,
            read_ahead_bytes: Some(detached.read_ahead_bytes),
        })
    }

    /// Returns the compression that the handshake negotiated.
    pub(crate) fn per_message_deflate(&self) -> Option<PerMessageDeflate> {
        self.per_message_deflate
    }

    /// Returns whether the socket's send buffer is full.
    pub(crate) fn is_write_blocked(&self) -> bool {
        self.write_blocked
    }

    /// Returns the memory of a message that has partly arrived.
    pub(crate) fn partial_message_bytes(&self) -> usize {
        self.decoder.buffered_bytes()
    }

    /// Makes closing reset the stream if writes are blocked, which frees the kernel's buffer too.
    pub(crate) fn reset_on_close_if_blocked(&mut self) {
        let socket = socket2::SockRef::from(&self.stream);
        self.resets_on_close =
            self.write_blocked && socket.set_linger(Some(Duration::ZERO)).is_ok();
    }

    /// Returns whether the stream is closed by dropping it, without a closing handshake.
    pub(crate) fn resets_on_close(&self) -> bool {
        self.resets_on_close
    }

    /// Queues a close frame, unless one was already queued.
    pub(crate) fn queue_close_frame(&mut self, outbox: &mut Outbox, code: u16, reason: &str) {
        if !std::mem::replace(&mut self.close_frame_queued, true) {
            outbox.push_control_frame(encode_close_frame(code, reason));
        }
    }

    /// Returns whether a close frame was queued, after which nothing may be sent.
    pub(crate) fn is_closing(&self) -> bool {
        self.close_frame_queued
    }

    /// Records that the peer closed and tungstenite has queued its reply.
    pub(crate) fn mark_closed_by_peer(&mut self) {
        self.close_frame_queued = true;
    }

    /// Wakes the reader task, so that it notices a state change.
    pub(crate) fn wake_reader_task(&mut self) {
        if let Some(waker) = self.reader_task_waker.take() {
            waker.wake();
        }
    }

    /// Registers the task's waker, and returns whether a blocked stream has become writable.
    pub(crate) fn poll_write_unblocked(&mut self, cx: &mut Context<'_>) -> bool {
        if !self
            .reader_task_waker
            .as_ref()
            .is_some_and(|waker| waker.will_wake(cx.waker()))
        {
            self.reader_task_waker = Some(cx.waker().clone());
        }
        if self.write_blocked && self.stream.poll_write_ready(cx).is_ready() {
            self.write_blocked = false;
            return true;
        }
        false
    }

    /// Reads into the shared buffer.
    pub(crate) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        into: &mut [u8],
    ) -> Poll<StreamReadResult> {
        let mut buffer = ReadBuf::new(into);
        match Pin::new(&mut self.stream).poll_read(cx, &mut buffer) {
            Poll::Pending => Poll::Pending,
            Poll::Ready(Ok(())) if !buffer.filled().is_empty() => {
                Poll::Ready(StreamReadResult::BytesRead(buffer.filled().len()))
            }
            Poll::Ready(_) => Poll::Ready(StreamReadResult::EndOfStream),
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
        let Some(mut ahead) = self.read_ahead_bytes.take() else {
            return false;
        };
        if let Some(tls) = &mut self.tls {
            // Anything not yet decrypted follows with the next read.
            let _ = tls.reader().read_to_end(&mut ahead);
        }
        if !ahead.is_empty() {
            let allows_deflate = self.per_message_deflate.is_some();
            self.decoder
                .decode(pool, &ahead, allows_deflate, outbox, out);
            self.close_frame_queued |= out
                .iter()
                .any(|message| matches!(message, WsMessage::Close));
        }
        !out.is_empty()
    }

    /// Decrypts and decodes `bytes` into `out`, and queues any pong or close reply in `outbox`.
    pub(crate) fn decode_received_bytes(
        &mut self,
        bytes: &[u8],
        pool: &mut DecoderPool,
        outbox: &mut Outbox,
        out: &mut Vec<WsMessage>,
    ) {
        self.decrypt_and_decode(bytes, pool, outbox, out);
        // Tungstenite has already queued its close reply, so replies to the preceding packets can
        // no longer be sent.
        self.close_frame_queued |= out
            .iter()
            .any(|message| matches!(message, WsMessage::Close));
    }

    fn decrypt_and_decode(
        &mut self,
        bytes: &[u8],
        pool: &mut DecoderPool,
        outbox: &mut Outbox,
        out: &mut Vec<WsMessage>,
    ) {
        let (decoder, allows_deflate) = (&mut self.decoder, self.per_message_deflate.is_some());
        let Some(tls) = &mut self.tls else {
            decoder.decode(pool, bytes, allows_deflate, outbox, out);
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
                        if !decoder.decode(pool, &plain[..len], allows_deflate, outbox, out) {
                            return;
                        }
                    }
                    Err(_) => break,
                }
            }
        }
    }

    /// Writes the outbox, unless writes are blocked. Returns `false` if the stream has failed.
    #[inline]
    pub(crate) fn flush(&mut self, outbox: &mut Outbox) -> bool {
        self.write_blocked || self.write_outbox(outbox) != WriteStatus::StreamFailed
    }

    /// Writes the outbox until it is empty or the socket would block.
    pub(crate) fn write_outbox(&mut self, outbox: &mut Outbox) -> WriteStatus {
        let result = if self.tls.is_some() {
            let result = self.write_encrypted(outbox);
            self.tls_buffer_charge.set(if result.is_ok() {
                0
            } else {
                TLS_SEND_BUFFER_BYTES
            });
            result
        } else {
            self.write_unencrypted(outbox)
        };
        match result {
            Ok(()) => WriteStatus::Complete,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                self.write_blocked = true;
                self.wake_reader_task();
                WriteStatus::Blocked
            }
            Err(_) => WriteStatus::StreamFailed,
        }
    }

    fn write_unencrypted(&mut self, outbox: &mut Outbox) -> io::Result<()> {
        while !outbox.is_empty() {
            let max_bytes = self.prepare_write(outbox);
            let written = match outbox.unwritten_bytes_if_single_entry() {
                Some(bytes) => DirectSyscallWriter(&self.stream).write(bytes)?,
                None => {
                    let mut slices = [IoSlice::new(&[]); MAX_IO_SLICES];
                    let filled = outbox.fill_io_slices(&mut slices, max_bytes);
                    DirectSyscallWriter(&self.stream).write_vectored(&slices[..filled])?
                }
            };
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            self.complete_write(outbox, written);
        }
        Ok(())
    }

    fn write_encrypted(&mut self, outbox: &mut Outbox) -> io::Result<()> {
        loop {
            let max_bytes = self.prepare_write(outbox);
            let Some(tls) = &mut self.tls else {
                return Ok(());
            };
            while tls.wants_write() {
                tls.write_tls(&mut DirectSyscallWriter(&self.stream))?;
            }
            if outbox.is_empty() {
                return Ok(());
            }
            let mut slices = [IoSlice::new(&[]); MAX_IO_SLICES];
            let filled = outbox.fill_io_slices(&mut slices, max_bytes);
            let taken = tls.writer().write_vectored(&slices[..filled])?;
            self.complete_write(outbox, taken);
        }
    }

    /// Queues a ping if one is due, and returns the size limit of the next write.
    #[inline]
    fn prepare_write(&mut self, outbox: &mut Outbox) -> usize {
        match &mut self.ping_spacing {
            Some(spacing) if !self.close_frame_queued => spacing.prepare_write(outbox),
            _ => usize::MAX,
        }
    }

    #[inline]
    fn complete_write(&mut self, outbox: &mut Outbox, bytes: usize) {
        outbox.consume_written_bytes(bytes);
        if let Some(spacing) = &mut self.ping_spacing {
            spacing.on_written(bytes);
        }
    }

    /// Makes the stream fail once its output has been unacknowledged for `timeout`.
    pub(super) fn set_delivery_timeout(&self, timeout: Duration) {
        // Fails for a socket pair, whose peer cannot vanish unnoticed.
        let _ = os::set_delivery_timeout((&self.stream).into(), timeout);
    }

    /// Waits until a blocked stream may accept more output.
    pub(super) async fn wait_until_writable(&mut self) -> io::Result<()> {
        self.write_blocked = false;
        self.stream.writable().await
    }

    /// Waits until the peer sends more data or closes.
    pub(crate) async fn wait_for_input(&self) {
        let _ = self.stream.peek(&mut [0]).await;
    }

    /// Writes the rest of the outbox, shuts down the write half, and reads until the peer closes.
    /// Closing with unread bytes would reset the stream and lose the final frames.
    pub(crate) async fn flush_and_close(mut self, mut outbox: Outbox) {
        while self.write_outbox(&mut outbox) == WriteStatus::Blocked {
            if self.wait_until_writable().await.is_err() {
                return;
            }
        }
        if let Some(tls) = &mut self.tls {
            tls.send_close_notify();
            let _ = tls.write_tls(&mut DirectSyscallWriter(&self.stream));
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
struct DirectSyscallWriter<'a>(&'a TcpStream);

impl DirectSyscallWriter<'_> {
    /// Calls `send`, and on `EAGAIN` retries through `try_io`, so that tokio waits for writability.
    fn send(&self, mut send: impl FnMut() -> Result<usize, Errno>) -> io::Result<usize> {
        match send() {
            Err(Errno::AGAIN) => self.0.try_io(Interest::WRITABLE, || Ok(send()?)),
            written => Ok(written?),
        }
    }
}

impl Write for DirectSyscallWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.send(|| rustix::net::send(self.0, bytes, os::SEND_FLAGS))
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut nothing = SendAncillaryBuffer::default();
        self.send(|| rustix::net::sendmsg(self.0, slices, &mut nothing, os::SEND_FLAGS))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
