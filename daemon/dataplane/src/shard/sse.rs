//! Sends the packets that a Socket.IO client would send, on behalf of an event stream's client.

use std::{rc::Rc, sync::Arc};

use tidings_protocol::{
    engine::Packet,
    reason::{Reason, Transport},
};
use tokio::sync::mpsc;

use crate::{
    event::RoomClass,
    handler::Handshake,
    shard::{
        connections::{HandshakeLimitStatus, SseOpenError, state_machine::PacketSource},
        keys::ConnectionKey,
        thread::Shard,
    },
    transport::{sse::SseResponse, websocket::DetachedWebSocket},
};

/// A connection whose event stream has not started. Dropping it closes the connection.
pub struct SseClient {
    shard: Rc<Shard>,
    key: ConnectionKey,
    namespace: String,
    reply_rx: mpsc::UnboundedReceiver<Result<String, SseOpenError>>,
    /// Whether the socket is new, so that nobody has the id with which to recover it.
    is_new_socket: bool,
    /// The reason with which a drop closes the connection; `None` once the stream has started.
    close_reason: Option<Reason>,
}

impl SseClient {
    /// Opens a connection, with the node's own options.
    pub fn open(
        shard: Rc<Shard>,
        namespace: String,
        handshake: Handshake,
        limit_status: HandshakeLimitStatus,
    ) -> Self {
        let options = shard.data_plane.linked_servers.default_options().clone();
        let (reply_tx, reply_rx) = mpsc::unbounded_channel();
        let handshake = Arc::new(handshake);
        let key = shard.state.borrow_mut().run_step_and_flush(|state| {
            let key = state.open_connection(
                Transport::Sse,
                false,
                handshake,
                options,
                limit_status,
                None,
            );
            state.connections.begin_sse(key, reply_tx);
            key
        });
        Self {
            shard,
            key,
            namespace,
            reply_rx,
            is_new_socket: false,
            close_reason: Some(Reason::TransportClose),
        }
    }

    /// Sends a CONNECT with the JSON object `auth`, and returns the JSON of its reply.
    pub async fn connect(&mut self, auth: &str) -> Result<String, SseOpenError> {
        self.request(format!("0{},{auth}", self.namespace)).await
    }

    /// Sends the JSON array `event`, and returns the JSON array that acknowledges it.
    pub async fn call(&mut self, event: &str) -> Result<String, SseOpenError> {
        self.request(format!("2{},0{event}", self.namespace)).await
    }

    /// Makes a drop delete the socket's recovery record.
    pub fn mark_socket_as_new(&mut self) {
        self.is_new_socket = true;
    }

    /// Returns the error with which the socket has ended since the last reply, if any.
    pub fn check_socket(&mut self) -> Result<(), SseOpenError> {
        self.reply_rx.try_recv().map_or(Ok(()), |it| it.map(drop))
    }

    /// Returns whether the socket listens to a room whose events a recovery does not replay.
    pub fn listens_to_unrecoverable_room(&self) -> bool {
        let state = self.shard.state.borrow();
        let mut sockets = state
            .connections
            .get(self.key)
            .into_iter()
            .flat_map(|it| it.socket_indexes());
        let Some(index) = sockets.next() else {
            return true;
        };
        let handler = &state.data_plane.client_handler;
        let mut rooms = state.rooms().rooms_of_socket(index);
        rooms.any(|room| handler.room_class(&self.namespace, room) != RoomClass::Recoverable)
    }

    /// Returns the number of rooms that the socket has joined in all its resumed streams.
    pub fn gain_count(&self) -> u32 {
        let state = self.shard.state.borrow();
        let connection = state.connections.get(self.key);
        let index = connection.and_then(|it| it.socket_indexes().next());
        index.map_or(0, |index| state.sockets[index].join_log.gain_count())
    }

    /// Returns whether the connection still exists.
    pub fn is_open(&self) -> bool {
        self.shard.state.borrow().connections.contains(self.key)
    }

    /// Closes the connection without starting the stream.
    pub fn close(mut self, reason: Reason) {
        self.close_reason = Some(reason);
    }

    /// Sends `response` on `stream`, followed by the events that have been queued.
    pub fn start(mut self, stream: DetachedWebSocket, response: SseResponse) {
        let id = self.shard.state.borrow_mut().run_step_and_flush(|state| {
            let id = state.connections.attach_sse(self.key, stream, response);
            state.flush_connection(self.key);
            id
        });
        if let Some(id) = id {
            self.close_reason = None;
            self.shard.spawn_websocket_reader(self.key, id);
        }
    }

    async fn request(&mut self, packet: String) -> Result<String, SseOpenError> {
        self.check_socket()?;
        self.send(&packet);
        let reply = self.reply_rx.recv().await;
        reply.unwrap_or(Err(SseOpenError::Closed(Reason::Unavailable)))
    }

    fn send(&self, packet: &str) {
        self.shard.state.borrow_mut().run_step_and_flush(|state| {
            let packet = Ok(Packet::Message(packet));
            state.handle_engine_packet(self.key, packet, PacketSource::CurrentTransport);
        });
    }
}

impl Drop for SseClient {
    fn drop(&mut self) {
        let Some(reason) = self.close_reason.filter(|_| self.is_open()) else {
            return;
        };
        if self.is_new_socket {
            self.send(&format!("1{},", self.namespace));
        }
        let mut state = self.shard.state.borrow_mut();
        state.run_step_and_flush(|state| state.close_connection(self.key, reason));
    }
}
