//! Reads messages from a connection's WebSockets.

use std::task::{Context, Poll};

use crate::{
    protocol::{engine, reason::Reason},
    rejection_log::{Cause, log_rejection},
    shard::{
        connections::{UnreadInput, state_machine::PacketSource},
        keys::ConnectionKey,
        state::ShardState,
    },
    transport::{
        reader::{CLOSE_MESSAGE_TOO_BIG, WsMessage},
        websocket::{DetachedWebSocket, ReadStep, WebSocket},
    },
};

/// Reads from one WebSocket before yielding to other connections.
const MAX_READS_PER_POLL: usize = 2;

/// Bytes of pongs that may be queued beyond the outbox limit.
const CONTROL_FRAME_ALLOWANCE_BYTES: usize = 64 << 10;

impl ShardState {
    /// Attaches the WebSocket of a connection that was opened with one. Returns the id for its
    /// reader task.
    pub fn attach(&mut self, key: ConnectionKey, detached: DetachedWebSocket) -> Option<u64> {
        let id = self.connections.next_websocket_id();
        let connection = self.connections.get_mut(key)?;
        match WebSocket::attach(id, detached) {
            Ok(websocket) => connection.websocket = Some(Box::new(websocket)),
            Err(_) => {
                self.close(key, Reason::TransportError);
                return None;
            }
        }
        self.mark_dirty(key);
        Some(id)
    }

    /// Reads and handles input from a WebSocket. Returns `Ready` once it is closed or gone.
    pub(in crate::shard) fn poll_websocket(
        &mut self,
        key: ConnectionKey,
        id: u64,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<()> {
        let limit = self.plane.settings.max_outbox_bytes;
        for _ in 0..MAX_READS_PER_POLL {
            let mut received = Vec::new();
            let is_paused = self.connections.is_paused(key);
            let Some((websocket, outbox, via, decoders)) = self.connections.websocket(key, id)
            else {
                return Poll::Ready(());
            };
            let before = outbox.bytes();
            let unblocked = websocket.poll_unblocked(cx);
            let step = if is_paused && via == PacketSource::Transport {
                // `try_resume` wakes this task.
                Poll::Pending
            } else if websocket.decode_read_ahead(decoders, outbox, &mut received) {
                Poll::Ready(ReadStep::Buffered)
            } else {
                websocket.poll_read(cx, buffer)
            };
            if let Poll::Ready(ReadStep::Bytes(len)) = step {
                websocket.receive(&buffer[..len], decoders, outbox, &mut received);
            }
            let after = outbox.bytes();
            let needs_flush = unblocked || !outbox.is_empty();
            if via == PacketSource::Transport {
                self.counters.update_outbox_bytes(before, after);
            }
            if after > before && limit > 0 && after > limit + CONTROL_FRAME_ALLOWANCE_BYTES {
                // The client sends pings without reading the pongs.
                self.counters.slow_readers += 1;
                self.handle_stream_end(key, via, Reason::SlowReader);
                return Poll::Ready(());
            }
            if needs_flush {
                match via {
                    PacketSource::Transport => self.mark_dirty(key),
                    PacketSource::Probe => self.flush_probe(key),
                }
            }
            match step {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(ReadStep::Bytes(_) | ReadStep::Buffered) => {
                    self.handle_messages(key, id, received);
                }
                Poll::Ready(ReadStep::End) => {
                    self.handle_stream_end(key, via, Reason::TransportClose);
                    return Poll::Ready(());
                }
            }
        }
        // Yield to the shard's other connections.
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    fn handle_stream_end(&mut self, key: ConnectionKey, via: PacketSource, reason: Reason) {
        match via {
            PacketSource::Transport => self.close(key, reason),
            PacketSource::Probe => self.close_probe(key),
        }
    }

    /// Handles the messages from one read, and buffers the rest if one of them pauses the
    /// connection.
    fn handle_messages(&mut self, key: ConnectionKey, id: u64, messages: Vec<WsMessage>) {
        let mut messages = messages.into_iter();
        while let Some(message) = messages.next() {
            let before = self.connections.pending_connects(key);
            self.handle_message(key, id, message);
            if messages.len() > 0 && self.connections.pending_connects(key) > before {
                self.pause_for_connect(key);
            }
            if self.connections.is_paused(key) && self.connections.is_transport(key, id) {
                let unread = messages.map(|message| UnreadInput::Message(id, message));
                return self.connections.buffer_unread(key, unread);
            }
        }
    }

    /// Handles one WebSocket message.
    pub(super) fn handle_message(&mut self, key: ConnectionKey, id: u64, message: WsMessage) {
        self.counters.bytes_in += message.len() as u64;
        let Some((websocket, outbox, via, _)) = self.connections.websocket(key, id) else {
            return;
        };
        match message {
            WsMessage::Text(text) => self.engine_packet(key, engine::decode_text(&text), via),
            WsMessage::Binary(bytes) => {
                self.engine_packet(key, Ok(engine::Packet::Binary(bytes)), via);
            }
            WsMessage::Close => {
                websocket.mark_closed_by_peer();
                self.handle_stream_end(key, via, Reason::TransportClose);
            }
            WsMessage::Invalid(code, detail) => {
                websocket.close(outbox, code, detail);
                self.log_oversized_message(key, code);
                match via {
                    PacketSource::Transport => self.flush_connection(key),
                    PacketSource::Probe => self.flush_probe(key),
                }
                self.handle_stream_end(key, via, Reason::TransportClose);
            }
        }
    }

    /// Logs the rejection of a message, if the close code says that it was too large.
    fn log_oversized_message(&mut self, key: ConnectionKey, code: u16) {
        if code == CLOSE_MESSAGE_TOO_BIG
            && let Some(connection) = self.connections.get(key)
        {
            let ip = connection.handshake.ip;
            log_rejection(Cause::PayloadTooLarge, || ip.to_string());
        }
    }
}
