//! A response with Server-Sent Events. It is written from the same outbox as a WebSocket.

mod encoder;
mod format;
mod id;

use std::{io, time::Duration};

use bytes::Bytes;
use tidings_protocol::reason::Reason;

pub(crate) use self::encoder::LOGOUT_PACKET;
pub use self::{
    encoder::{SERVER_DISCONNECT_REASON, SseEncoder, close_reason_name, encode_disconnect},
    format::{SseFormat, write_json_without_markup},
    id::{EventId, MAX_ID_BYTES},
};
use super::{
    outbox::Outbox,
    queue_charge::QueueCharge,
    websocket::{DetachedWebSocket, WebSocket, WriteStatus},
};

/// A chunk's size line (RFC 9112, section 7.1). Its digits are filled in afterwards.
const CHUNK_HEADER: &[u8] = b"00000000\r\n";

/// Capacity that holds a typical event.
const INITIAL_CHUNK_CAPACITY: usize = 512;

/// A response that has not been started yet.
pub struct SseResponse {
    /// The status line and the headers.
    pub head: Bytes,
    /// Whether the body has chunks. Otherwise, it ends with the connection.
    pub is_chunked: bool,
    /// The argument of the first event, as JSON.
    pub connect_details: String,
    /// Whether the client may have missed events before this response.
    pub needs_reload: bool,
    /// Encodes the events.
    pub encoder: SseEncoder,
}

/// A response that is attached to a connection on this shard.
pub(crate) struct SseStream {
    /// The TCP stream and its TLS state. No WebSocket frame passes through it.
    pub(crate) socket: WebSocket,
    encoder: SseEncoder,
    is_chunked: bool,
    /// Encoded output that the kernel has not accepted yet.
    unwritten: Outbox,
    unwritten_charge: QueueCharge,
}

impl SseStream {
    /// Queues the response's head and first event. The stream fails once its output has been
    /// unacknowledged for `timeout`, which stands in for the pongs that its client cannot send.
    pub(crate) fn start(
        id: u64,
        detached: DetachedWebSocket,
        response: SseResponse,
        timeout: Duration,
    ) -> io::Result<Self> {
        let mut stream = Self {
            socket: WebSocket::from_detached(id, detached)?,
            encoder: response.encoder,
            is_chunked: response.is_chunked,
            unwritten: Outbox::default(),
            unwritten_charge: QueueCharge::default(),
        };
        stream.socket.set_delivery_timeout(timeout);
        stream.unwritten.push_coalesced_frames(response.head, 0);
        stream.queue_chunk(|encoder, out| {
            encoder.write_connect(&response.connect_details, response.needs_reload, out)
        });
        Ok(stream)
    }

    /// Writes the outbox, unless writes are blocked. Returns `false` if the stream is over.
    pub(crate) fn flush(&mut self, outbox: &mut Outbox) -> bool {
        self.socket.is_write_blocked() || self.write_now(outbox)
    }

    /// Like `flush`, even if the stream is not reported as writable.
    pub(crate) fn write_now(&mut self, outbox: &mut Outbox) -> bool {
        match self.write_outbox(outbox) {
            WriteStatus::Complete => !self.encoder.is_finished(),
            WriteStatus::Blocked => true,
            WriteStatus::StreamFailed => false,
        }
    }

    /// Writes the rest of the outbox and the last event, and closes the stream.
    pub(crate) async fn flush_and_close(mut self: Box<Self>, mut outbox: Outbox, reason: Reason) {
        self.encoder.close(reason);
        while self.write_outbox(&mut outbox) == WriteStatus::Blocked {
            if self.socket.wait_until_writable().await.is_err() {
                return;
            }
        }
        drop(outbox);
        self.socket.flush_and_close(Outbox::default()).await;
    }

    fn write_outbox(&mut self, outbox: &mut Outbox) -> WriteStatus {
        loop {
            let status = self.socket.write_outbox(&mut self.unwritten);
            outbox.add_sent_bytes(self.unwritten.take_sent_bytes());
            if status != WriteStatus::Complete || !self.encoder.has_work(outbox) {
                self.unwritten_charge.set(self.unwritten.queued_bytes());
                return status;
            }
            self.queue_chunk(|encoder, out| encoder.encode_step(outbox, out));
        }
    }

    fn queue_chunk(&mut self, encode: impl FnOnce(&mut SseEncoder, &mut Vec<u8>)) {
        let header = if self.is_chunked { CHUNK_HEADER } else { &[] };
        let mut chunk = Vec::with_capacity(INITIAL_CHUNK_CAPACITY);
        chunk.extend_from_slice(header);
        encode(&mut self.encoder, &mut chunk);
        let mut len = chunk.len() - header.len();
        if len == 0 {
            return;
        }
        if self.is_chunked {
            for digit in chunk[..header.len() - 2].iter_mut().rev() {
                *digit = b"0123456789abcdef"[len % 16];
                len /= 16;
            }
            chunk.extend_from_slice(match self.encoder.is_finished() {
                true => b"\r\n0\r\n\r\n",
                false => b"\r\n",
            });
        }
        self.unwritten.push_coalesced_frames(chunk.into(), 0);
    }
}
