//! Handles input from clients: decodes WebSocket messages and POSTs into packets, and acts on them.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    task::{Context, Poll},
    time::Instant,
};

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio_tungstenite::tungstenite::Utf8Bytes;

use super::{
    backpressure::{PendingPost, UnreadInput},
    command::ConnectionKey,
    rooms::SocketIndex,
    state::{ShardState, connection_of},
    state_machine::{IncomingPacket, PacketSource},
};
use crate::{
    event::AckReport,
    handler::{ClientEvent, SocketContext, SocketView},
    protocol::{
        DecodeError,
        engine::{self, RawMessage},
        frame::Frame,
        poll_response::{PollResponse, PostResponse, Rejection},
        reason::{Reason, Transport},
        socket,
    },
    rejection_log::{Cause, log_rejection},
    transport::{
        outbox::{DropPolicy, Outbox},
        reader::{CLOSE_MESSAGE_TOO_BIG, DecoderPool, WsMessage},
        websocket::{DetachedWebSocket, ReadStep, WebSocket, WriteStatus},
    },
};

/// Reads from one WebSocket before yielding to other connections.
const MAX_READS_PER_POLL: usize = 2;

/// Bytes of pongs that may be queued beyond the outbox limit.
const CONTROL_FRAME_ALLOWANCE_BYTES: usize = 64 << 10;

/// Packets handled from one POST before yielding to other connections.
const MAX_POST_PACKETS_PER_TURN: usize = 1000;

impl ShardState {
    /// Attaches the WebSocket of a connection that was opened with one. Returns the id for its
    /// reader task.
    pub fn attach(&mut self, key: ConnectionKey, detached: DetachedWebSocket) -> Option<u64> {
        let id = u64::from(self.next_generation());
        let connection = self.connection(key)?;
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

    /// Attaches a WebSocket as the upgrade probe of a polling connection. Returns the connection
    /// and the id for its reader task.
    pub(crate) fn adopt(
        &mut self,
        sid: &str,
        detached: DetachedWebSocket,
    ) -> Option<(ConnectionKey, u64)> {
        let plane = self.plane.clone();
        let id = u64::from(self.next_generation());
        let key = *self.by_sid.get(sid)?;
        let connection = self.connection(key)?;
        if !connection
            .machine
            .open_probe(&plane.settings.timing, Instant::now())
        {
            return None;
        }
        match WebSocket::attach(id, detached) {
            Ok(websocket) => {
                connection.probe = Some(Box::new((websocket, Outbox::default())));
                self.rearm(key);
                Some((key, id))
            }
            Err(_) => {
                connection.machine.on_probe_lost();
                None
            }
        }
    }

    /// Reads and handles input from a WebSocket. Returns `Ready` once it is closed or gone.
    pub(super) fn poll_websocket(
        &mut self,
        key: ConnectionKey,
        id: u64,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<()> {
        let limit = self.plane.settings.max_outbox_bytes;
        for _ in 0..MAX_READS_PER_POLL {
            let mut received = Vec::new();
            let is_paused = self.is_paused(key);
            let Some((websocket, outbox, via, readers)) = self.websocket(key, id) else {
                return Poll::Ready(());
            };
            let before = outbox.bytes();
            let unblocked = websocket.poll_unblocked(cx);
            let step = if is_paused && via == PacketSource::Transport {
                // `try_resume` wakes this task.
                Poll::Pending
            } else if websocket.decode_read_ahead(readers, outbox, &mut received) {
                Poll::Ready(ReadStep::Buffered)
            } else {
                websocket.poll_read(cx, buffer)
            };
            if let Poll::Ready(ReadStep::Bytes(len)) = step {
                websocket.receive(&buffer[..len], readers, outbox, &mut received);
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

    /// Looks up a connection's WebSocket by id, with its current role. The previous packet may have
    /// turned a probe into the transport.
    fn websocket(
        &mut self,
        key: ConnectionKey,
        id: u64,
    ) -> Option<(&mut WebSocket, &mut Outbox, PacketSource, &mut DecoderPool)> {
        let connection = connection_of(&mut self.connections, key)?;
        let readers = &mut self.readers;
        match (&mut connection.websocket, &mut connection.probe) {
            (Some(websocket), _) if websocket.id == id => Some((
                websocket,
                &mut connection.outbox,
                PacketSource::Transport,
                readers,
            )),
            (_, Some(probe)) if probe.0.id == id => {
                let (websocket, outbox) = &mut **probe;
                Some((websocket, outbox, PacketSource::Probe, readers))
            }
            _ => None,
        }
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
            let before = self.pending_connects(key);
            self.handle_message(key, id, message);
            if messages.len() > 0 && self.pending_connects(key) > before {
                self.pause_for_connect(key);
            }
            if self.is_paused(key) && self.is_transport(key, id) {
                let unread = messages.map(|message| UnreadInput::Message(id, message));
                return self.buffer_unread(key, unread);
            }
        }
    }

    /// Returns the number of a connection's CONNECTs that are being decided.
    fn pending_connects(&mut self, key: ConnectionKey) -> usize {
        let connection = self.connection(key);
        connection.map_or(0, |connection| connection.joining.len())
    }

    /// Returns whether a WebSocket is the connection's transport rather than a probe.
    fn is_transport(&mut self, key: ConnectionKey, id: u64) -> bool {
        let found = self.websocket(key, id);
        found.is_some_and(|(_, _, via, _)| via == PacketSource::Transport)
    }

    /// Handles one WebSocket message.
    pub(super) fn handle_message(&mut self, key: ConnectionKey, id: u64, message: WsMessage) {
        self.counters.bytes_in += message.len() as u64;
        let Some((websocket, outbox, via, _)) = self.websocket(key, id) else {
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
            && let Some(connection) = self.connection(key)
        {
            let ip = connection.handshake.ip;
            log_rejection(Cause::PayloadTooLarge, || ip.to_string());
        }
    }

    fn engine_packet(
        &mut self,
        key: ConnectionKey,
        packet: Result<engine::Packet<'_>, DecodeError>,
        via: PacketSource,
    ) {
        let timing = self.plane.settings.timing;
        self.counters.packets_in += 1;
        let Some(connection) = self.connection(key) else {
            return;
        };
        let mut actions = Vec::new();
        match packet {
            Ok(packet) => {
                connection.machine.engine_packet(
                    packet,
                    via,
                    &timing,
                    Instant::now(),
                    &mut actions,
                );
            }
            Err(_) => connection.machine.on_malformed(via, &mut actions),
        }
        self.apply_machine_actions(key, actions);
        self.rearm(key);
    }

    /// Handles a long poll, which is answered once there are packets to send.
    pub fn poll(&mut self, sid: &str, reply: oneshot::Sender<PollResponse>) {
        let Some(key) = self.by_sid.get(sid).copied() else {
            let response = self.take_final_response(sid);
            let _ = reply.send(response.unwrap_or(PollResponse::Rejected(Rejection::UnknownSid)));
            return;
        };
        // The poll may arrive before an overdue timer has fired.
        self.tick_connection(key, Instant::now());
        if self.connection(key).is_none() {
            let _ = reply.send(PollResponse::Rejected(Rejection::UnknownSid));
            return;
        }
        self.poll_connection(key, reply);
    }

    /// Registers a long poll on an existing connection.
    pub fn poll_connection(&mut self, key: ConnectionKey, reply: oneshot::Sender<PollResponse>) {
        let Some(connection) = self.connection(key) else {
            return;
        };
        if connection.machine.transport() != Transport::Polling {
            let _ = reply.send(PollResponse::Rejected(Rejection::BadRequest));
            return;
        }
        if connection.poll.is_some() {
            // Overlapping polls violate the protocol and end the session.
            let _ = reply.send(PollResponse::Rejected(Rejection::Overlap));
            return self.close(key, Reason::TransportError);
        }
        let upgrading = connection.machine.is_upgrading();
        connection.poll = Some(reply);
        self.flush_connection(key);
        if upgrading {
            self.release_poll(key);
        }
    }

    /// Closes a connection whose client aborted its pending poll.
    pub(crate) fn handle_poll_aborted(&mut self, sid: &str) {
        let Some(key) = self.by_sid.get(sid).copied() else {
            return;
        };
        let gone = self
            .connection(key)
            .and_then(|connection| connection.poll.as_ref())
            .is_some_and(oneshot::Sender::is_closed);
        if gone {
            self.close(key, Reason::TransportClose);
        }
    }

    /// Returns whether this shard has the connection `sid`.
    pub fn has_connection(&self, sid: &str) -> bool {
        self.by_sid.contains_key(sid)
    }

    /// Handles the packets of a POST in order, and responds after the last one.
    pub fn post(&mut self, sid: &str, body: Bytes, reply: oneshot::Sender<PostResponse>) {
        let (key, body) = match self.validate_post(sid, body) {
            Ok(validated) => validated,
            Err(rejection) => return drop(reply.send(PostResponse::Rejected(rejection))),
        };
        let post = PendingPost {
            body,
            offset: 0,
            reply,
        };
        match self.is_paused(key) {
            true => self.buffer_unread(key, [UnreadInput::Post(post)].into_iter()),
            false => self.read_post(key, post),
        }
    }

    /// Validates a POST, and returns its connection and its body as UTF-8.
    fn validate_post(
        &mut self,
        sid: &str,
        body: Bytes,
    ) -> Result<(ConnectionKey, Utf8Bytes), Rejection> {
        let key = self.by_sid.get(sid).copied();
        let key = key.ok_or(Rejection::UnknownSid)?;
        let connection = self.connection(key).ok_or(Rejection::UnknownSid)?;
        if connection.machine.transport() != Transport::Polling {
            return Err(Rejection::BadRequest);
        }
        if connection.pause.as_ref().is_some_and(|it| it.has_post()) {
            // Overlapping POSTs violate the protocol and could exhaust memory.
            self.close(key, Reason::TransportError);
            return Err(Rejection::Overlap);
        }
        self.counters.bytes_in += body.len() as u64;
        Utf8Bytes::try_from(body)
            .map(|body| (key, body))
            .map_err(|_| {
                self.close(key, Reason::ParseError);
                Rejection::Malformed
            })
    }

    /// Handles the remaining packets of a POST, until it is done or the connection pauses.
    pub(super) fn read_post(&mut self, key: ConnectionKey, mut post: PendingPost) {
        let body = post.body.clone();
        let mut packets = engine::decode_payload(&body[post.offset..]);
        let mut left = MAX_POST_PACKETS_PER_TURN;
        while let Some(packet) = packets.next() {
            let is_malformed = packet.is_err();
            let before = self.pending_connects(key);
            self.engine_packet(key, packet, PacketSource::Transport);
            if is_malformed {
                let response = PostResponse::Rejected(Rejection::Malformed);
                return drop(post.reply.send(response));
            }
            let Some(rest) = packets.rest() else { break };
            left -= 1;
            if self.pending_connects(key) > before {
                self.pause_for_connect(key);
            }
            if left == 0 {
                self.pause_until(key, Instant::now());
            }
            if self.is_paused(key) {
                post.offset = body.len() - rest.len();
                return self.buffer_unread(key, [UnreadInput::Post(post)].into_iter());
            }
        }
        let (response, unwritten) = PostResponse::ok();
        if post.reply.send(response).is_ok()
            && let Some(connection) = self.connection(key)
        {
            connection.unwritten_post = Some(unwritten);
        }
    }

    /// Answers a pending poll with a no-op, so that the client can upgrade to its WebSocket.
    pub(super) fn release_poll(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connection(key) else {
            return;
        };
        if let Some(poll) = connection.poll.take() {
            let body = engine::encode_payload(&[engine::noop()]);
            if poll.send(PollResponse::Packets(body, None)).is_err() {
                self.close(key, Reason::TransportClose);
            }
        }
    }

    pub(super) fn send_probe(&mut self, key: ConnectionKey, packet: Frame) {
        let Some(connection) = self.connection(key) else {
            return;
        };
        // Nothing may follow a close frame.
        if let Some(probe) = &mut connection.probe
            && !probe.0.is_closing()
        {
            probe.1.push(packet, DropPolicy::Never, 0);
            self.flush_probe(key);
        }
    }

    fn flush_probe(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connection(key) else {
            return;
        };
        let Some(probe) = &mut connection.probe else {
            return;
        };
        let (websocket, outbox) = &mut **probe;
        if !websocket.is_blocked() && websocket.write(outbox) == WriteStatus::Broken {
            self.close_probe(key);
        }
    }

    /// Promotes the probing WebSocket to the connection's transport.
    pub(super) fn upgrade(&mut self, key: ConnectionKey) {
        self.counters.polling = self.counters.polling.saturating_sub(1);
        self.release_poll(key);
        let Some(connection) = connection_of(&mut self.connections, key) else {
            return;
        };
        let Some(probe) = connection.probe.take() else {
            return;
        };
        let (websocket, mut outbox) = *probe;
        let waiting = std::mem::take(&mut connection.outbox);
        let before = waiting.bytes();
        // Nothing may follow a close frame, so in that case the packets queued for polling are
        // lost.
        if !websocket.is_closing() {
            outbox.append_all(waiting);
        }
        self.counters.update_outbox_bytes(before, outbox.bytes());
        connection.outbox = outbox;
        connection.websocket = Some(Box::new(websocket));
        connection.unwritten_post = None;
        self.mark_dirty(key);
        self.report_upgraded(key);
        self.notify_upgrade(key);
    }

    pub(super) fn close_probe(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connection(key) else {
            return;
        };
        connection.machine.on_probe_lost();
        if let Some(mut probe) = connection.probe.take() {
            probe.0.wake();
        }
        self.rearm(key);
    }

    /// Handles a client's DISCONNECT from a namespace.
    pub(super) fn handle_leave(&mut self, key: ConnectionKey, namespace: &str) {
        match self.socket_in(key, namespace) {
            Some(index) => self.end_socket(index, Reason::ClientDisconnect),
            None => {
                if let Some(connection) = self.connection(key) {
                    connection.joining.retain(|name| **name != *namespace);
                }
            }
        }
        self.close_if_requested(key);
    }

    /// Passes a client's event to the handler or to its linked server.
    pub(super) fn handle_event(&mut self, key: ConnectionKey, incoming: IncomingPacket) {
        self.counters.events += 1;
        let Some(index) = self.socket_in(key, &incoming.namespace) else {
            return self.close(key, Reason::ParseError);
        };
        if self.sockets[index as usize].connect_buffer.is_some() {
            // The client sent an event before its CONNECT was answered.
            return self.close(key, Reason::ParseError);
        }
        let Ok(event) = socket::event(&incoming.data) else {
            return self.close(key, Reason::ParseError);
        };
        self.report_received(index, &incoming.data);
        let handler = self.plane.handler.clone();
        let is_linked = self.sockets[index as usize].linked.is_some();
        if is_linked && !handler.handles_event(&incoming.namespace, &event.name) {
            return self.forward_event(key, index, incoming);
        }
        let attachments = &incoming.attachments;
        self.call_handler(index, |context| {
            let event = ClientEvent {
                event,
                attachments,
                ack: incoming.id,
            };
            handler.event(context, event);
        });
    }

    /// Calls the handler and applies its effects. If it panics, discards the effects and closes the
    /// connection.
    pub(super) fn call_handler(
        &mut self,
        index: SocketIndex,
        decide: impl FnOnce(&mut SocketContext<'_>),
    ) {
        let rooms: Vec<Arc<str>> = self.rooms.of(index).cloned().collect();
        let mut effects = Vec::new();
        let outcome = self.with_view(index, |socket: SocketView<'_>| {
            let mut context = SocketContext {
                socket,
                rooms: &rooms,
                effects: &mut effects,
            };
            catch_unwind(AssertUnwindSafe(|| decide(&mut context)))
        });
        match outcome {
            Some(Ok(())) => {
                let key = self.socket_key(index);
                self.apply_effects(key, effects);
            }
            Some(Err(_)) => {
                self.counters.panics += 1;
                let connection = self.sockets[index as usize].connection;
                self.close(connection, Reason::ForcedClose);
            }
            None => {}
        }
    }

    /// Handles a client's acknowledgement. Unexpected ones are ignored.
    pub(super) fn handle_ack(&mut self, key: ConnectionKey, incoming: IncomingPacket) {
        let Some(index) = self.socket_in(key, &incoming.namespace) else {
            return self.close(key, Reason::ParseError);
        };
        let socket = &mut self.sockets[index as usize];
        let call = incoming.id.and_then(|id| socket.acks.remove(&id));
        if let Some(call) = call {
            let response = (socket.id.clone(), incoming.data, incoming.attachments);
            let _ = call.reports.send(AckReport::Acked(response));
        } else if socket.linked.is_some() {
            self.forward_ack(key, incoming);
        }
    }

    /// Handles a message on the raw Engine.IO endpoint.
    pub(super) fn handle_raw(&mut self, key: ConnectionKey, message: RawMessage) {
        let frame = match self.plane.handler.clone().raw(message) {
            Some(RawMessage::Text(text)) => engine::message(&text),
            Some(RawMessage::Binary(bytes)) => Frame::binary(&bytes),
            None => return,
        };
        self.send(key, &[frame], DropPolicy::Never);
    }

    /// Returns a connection's socket in a namespace.
    pub(super) fn socket_in(&mut self, key: ConnectionKey, namespace: &str) -> Option<SocketIndex> {
        let namespace = self.plane.room_index.namespaces.find(namespace)?;
        let connection = self.connection(key)?;
        let found = connection
            .sockets
            .iter()
            .find(|(other, _)| *other == namespace);
        found.map(|(_, index)| *index)
    }
}
