//! Reads messages from a connection's WebSockets.

use std::{
    task::{Context, Poll},
    time::{Duration, Instant},
};

use crate::{
    protocol::{engine, reason::Reason},
    rejection_log::{Cause, log_rejection},
    shard::{
        connections::{UnreadInput, state_machine::PacketSource},
        keys::ConnectionKey,
        state::ShardState,
    },
    transport::{
        reader::{MESSAGE_TOO_BIG_CLOSE_CODE, WsMessage},
        websocket::{DetachedWebSocket, StreamReadResult, WebSocket},
    },
};

/// Reads from one WebSocket before yielding to other connections.
const MAX_READS_PER_POLL: usize = 2;

/// Bytes of pongs that an upgrade probe may queue beyond the outbox limit.
const CONTROL_FRAME_ALLOWANCE_BYTES: usize = 64 << 10;

/// Pause in reading from a client whose messages have inflated to a large size.
const INFLATION_PAUSE: Duration = Duration::from_millis(1);

impl ShardState {
    /// Attaches the WebSocket of a connection that was opened with one. Returns the id for its
    /// reader task.
    pub fn attach_websocket(
        &mut self,
        key: ConnectionKey,
        detached: DetachedWebSocket,
    ) -> Option<u64> {
        let id = self.connections.next_websocket_id();
        let connection = self.connections.get_mut(key)?;
        match WebSocket::from_detached(id, detached) {
            Ok(websocket) => connection.websocket = Some(Box::new(websocket)),
            Err(_) => {
                self.close_connection(key, Reason::TransportError);
                return None;
            }
        }
        self.schedule_flush(key);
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
        for _ in 0..MAX_READS_PER_POLL {
            let mut received = Vec::new();
            let is_paused = self.connections.is_reading_paused(key);
            let Some((websocket, outbox, via, decoders)) =
                self.connections.websocket_parts_mut(key, id)
            else {
                return Poll::Ready(());
            };
            let before = outbox.queued_bytes();
            let unblocked = websocket.poll_write_unblocked(cx);
            let step = if is_paused && via == PacketSource::CurrentTransport {
                // `try_resume_reading` wakes this task.
                Poll::Pending
            } else if websocket.decode_read_ahead(decoders, outbox, &mut received) {
                Poll::Ready(StreamReadResult::DecodedReadAhead)
            } else {
                websocket.poll_read(cx, buffer)
            };
            if let Poll::Ready(StreamReadResult::BytesRead(len)) = step {
                websocket.decode_received_bytes(&buffer[..len], decoders, outbox, &mut received);
            }
            let after = outbox.queued_bytes();
            let needs_flush = unblocked || !outbox.is_empty();
            if via == PacketSource::CurrentTransport {
                self.counters.update_outbox_bytes(before, after);
            }
            if after > before && !self.accepts_pongs(key, via, before, after) {
                // The client sends pings without reading the pongs.
                self.record_slow_reader(key);
                self.handle_stream_end(key, via, Reason::SlowReader);
                return Poll::Ready(());
            }
            if needs_flush {
                match via {
                    PacketSource::CurrentTransport => self.schedule_flush(key),
                    PacketSource::UpgradeProbe => self.flush_upgrade_probe(key),
                }
            }
            match step {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(
                    StreamReadResult::BytesRead(_) | StreamReadResult::DecodedReadAhead,
                ) => {
                    self.handle_websocket_messages(key, id, received);
                }
                Poll::Ready(StreamReadResult::EndOfStream) => {
                    self.handle_stream_end(key, via, Reason::TransportClose);
                    return Poll::Ready(());
                }
            }
        }
        // Yield to the shard's other connections.
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Returns whether the pongs that grew an outbox from `before` to `after` bytes are tolerated.
    fn accepts_pongs(
        &mut self,
        key: ConnectionKey,
        via: PacketSource,
        before: usize,
        after: usize,
    ) -> bool {
        let limit = self.data_plane.settings.max_outbox_bytes;
        match via {
            PacketSource::UpgradeProbe => {
                limit == 0 || after <= limit + CONTROL_FRAME_ALLOWANCE_BYTES
            }
            PacketSource::CurrentTransport => self
                .connections
                .get_mut(key)
                .is_some_and(|it| it.try_count_pong_bytes(after - before, limit)),
        }
    }

    fn handle_stream_end(&mut self, key: ConnectionKey, via: PacketSource, reason: Reason) {
        match via {
            PacketSource::CurrentTransport => self.close_connection(key, reason),
            PacketSource::UpgradeProbe => self.close_upgrade_probe(key),
        }
    }

    /// Handles the messages from one read, and buffers the rest if one of them pauses the
    /// connection.
    fn handle_websocket_messages(&mut self, key: ConnectionKey, id: u64, messages: Vec<WsMessage>) {
        let mut messages = messages.into_iter();
        while let Some(message) = messages.next() {
            let before = self.connections.pending_connect_count(key);
            self.handle_websocket_message(key, id, message);
            if messages.len() > 0 && self.connections.pending_connect_count(key) > before {
                self.pause_reading_for_connect(key);
            }
            if self.connections.is_reading_paused(key)
                && self.connections.is_websocket_active_transport(key, id)
            {
                let unread = messages.map(|message| UnreadInput::Message(id, message));
                return self.connections.buffer_unread_input(key, unread);
            }
        }
    }

    /// Handles one WebSocket message.
    pub(super) fn handle_websocket_message(
        &mut self,
        key: ConnectionKey,
        id: u64,
        message: WsMessage,
    ) {
        self.counters.bytes_in += message.len() as u64;
        self.dispatch_websocket_message(key, id, message);
    }

    fn dispatch_websocket_message(&mut self, key: ConnectionKey, id: u64, message: WsMessage) {
        let Some((websocket, outbox, via, decoders)) =
            self.connections.websocket_parts_mut(key, id)
        else {
            return;
        };
        match message {
            WsMessage::Text(text) => {
                self.handle_engine_packet(key, engine::decode_text_packet(&text), via)
            }
            WsMessage::Binary(bytes) => {
                self.handle_engine_packet(key, Ok(engine::Packet::Binary(bytes)), via);
            }
            WsMessage::Compressed(message) => {
                let inflated = decoders.inflate(&message, decoders.max_message_bytes());
                let must_pause =
                    via == PacketSource::CurrentTransport && decoders.take_inflation_pause();
                self.dispatch_websocket_message(key, id, inflated);
                if must_pause {
                    self.pause_reading_until(key, Instant::now() + INFLATION_PAUSE);
                }
            }
            WsMessage::Close => {
                websocket.mark_closed_by_peer();
                self.handle_stream_end(key, via, Reason::TransportClose);
            }
            WsMessage::Invalid(code, detail) => {
                websocket.queue_close_frame(outbox, code, detail);
                self.log_oversized_message(key, code);
                match via {
                    PacketSource::CurrentTransport => self.flush_connection(key),
                    PacketSource::UpgradeProbe => self.flush_upgrade_probe(key),
                }
                self.handle_stream_end(key, via, Reason::TransportError);
            }
        }
    }

    /// Logs the rejection of a message, if the close code says that it was too large.
    fn log_oversized_message(&mut self, key: ConnectionKey, code: u16) {
        if code == MESSAGE_TOO_BIG_CLOSE_CODE
            && let Some(connection) = self.connections.get(key)
        {
            let ip = connection.handshake.ip;
            log_rejection(Cause::PayloadTooLarge, || ip.to_string());
        }
    }
}
