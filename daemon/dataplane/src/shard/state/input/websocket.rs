//! Reads messages from a connection's WebSockets.

use std::{
    task::{Context, Poll},
    time::{Duration, Instant},
};

use tidings_protocol::{engine, reason::Reason};

use crate::{
    shard::{
        connections::{MessageContent, StreamInput, UnreadInput, state_machine::PacketSource},
        keys::ConnectionKey,
        state::ShardState,
    },
    transport::{reader::WsMessage, websocket::DetachedWebSocket},
};

/// Reads from one WebSocket before yielding to other connections.
const MAX_READS_PER_POLL: usize = 2;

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
        let id = self.connections.attach_stream(key, detached);
        match id {
            Some(_) => self.outboxes().schedule_flush(key),
            None => self.close_connection(key, Reason::TransportError),
        }
        id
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
            let Some(read) = self
                .connections
                .read_stream(key, id, cx, buffer, &mut self.counters)
            else {
                return Poll::Ready(());
            };
            if read.needs_flush {
                match read.via {
                    PacketSource::CurrentTransport => self.outboxes().schedule_flush(key),
                    PacketSource::UpgradeProbe => {
                        self.connections.flush_upgrade_probe(key, &mut self.timers)
                    }
                }
            }
            match read.input {
                StreamInput::Pending => return Poll::Pending,
                StreamInput::Messages(messages) => {
                    self.handle_websocket_messages(key, id, messages)
                }
                StreamInput::Ended(reason) => {
                    self.handle_stream_end(key, read.via, reason);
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
            PacketSource::CurrentTransport => self.close_connection(key, reason),
            PacketSource::UpgradeProbe => {
                self.connections.close_upgrade_probe(key, &mut self.timers)
            }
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
                self.connections.pause_reading_for_connect(key);
            }
            if self.connections.is_stream_paused(key, id) {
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
        let Some(message) = self.connections.decode_message(key, id, message) else {
            return;
        };
        let via = message.via;
        match message.content {
            MessageContent::Text(text) => {
                self.handle_engine_packet(key, engine::decode_text_packet(&text), via)
            }
            MessageContent::Binary(bytes) => {
                self.handle_engine_packet(key, Ok(engine::Packet::Binary(bytes)), via)
            }
            MessageContent::Close => self.handle_stream_end(key, via, Reason::TransportClose),
            MessageContent::Invalid { .. } => {
                match via {
                    PacketSource::CurrentTransport => self.flush_connection(key),
                    PacketSource::UpgradeProbe => {
                        self.connections.flush_upgrade_probe(key, &mut self.timers)
                    }
                }
                self.handle_stream_end(key, via, Reason::TransportError);
            }
        }
        if message.must_pause {
            self.connections.pause_reading_until(
                key,
                Instant::now() + INFLATION_PAUSE,
                &mut self.timers,
            );
        }
    }
}
