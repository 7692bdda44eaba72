//! Handles the long polls and POSTs of a connection that uses HTTP polling.

use std::time::Instant;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio_tungstenite::tungstenite::Utf8Bytes;

use crate::{
    protocol::{
        engine,
        poll_response::{PollResponse, PostResponse, Rejection},
        reason::{Reason, Transport},
    },
    shard::{
        connections::{PendingPost, UnreadInput, state_machine::PacketSource},
        keys::ConnectionKey,
        state::ShardState,
    },
};

/// Packets handled from one POST before yielding to other connections.
const MAX_POST_PACKETS_PER_TURN: usize = 1000;

impl ShardState {
    /// Handles a long poll, which is answered once there are packets to send.
    pub fn poll(&mut self, sid: &str, reply: oneshot::Sender<PollResponse>) {
        let Some(key) = self.connections.find(sid) else {
            let response = self.connections.take_final_response(sid);
            let _ = reply.send(response.unwrap_or(PollResponse::Rejected(Rejection::UnknownSid)));
            return;
        };
        // The poll may arrive before an overdue timer has fired.
        self.tick_connection(key, Instant::now());
        if !self.connections.contains(key) {
            let _ = reply.send(PollResponse::Rejected(Rejection::UnknownSid));
            return;
        }
        self.poll_connection(key, reply);
    }

    /// Registers a long poll on an existing connection.
    pub fn poll_connection(&mut self, key: ConnectionKey, reply: oneshot::Sender<PollResponse>) {
        let Some(connection) = self.connections.get_mut(key) else {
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
        let Some(key) = self.connections.find(sid) else {
            return;
        };
        let gone = self
            .connections
            .get(key)
            .and_then(|connection| connection.poll.as_ref())
            .is_some_and(oneshot::Sender::is_closed);
        if gone {
            self.close(key, Reason::TransportClose);
        }
    }

    /// Returns whether this shard has the connection `sid`.
    pub fn has_connection(&self, sid: &str) -> bool {
        self.connections.find(sid).is_some()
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
        match self.connections.is_paused(key) {
            true => self
                .connections
                .buffer_unread(key, [UnreadInput::Post(post)].into_iter()),
            false => self.read_post(key, post),
        }
    }

    /// Validates a POST, and returns its connection and its body as UTF-8.
    fn validate_post(
        &mut self,
        sid: &str,
        body: Bytes,
    ) -> Result<(ConnectionKey, Utf8Bytes), Rejection> {
        let key = self.connections.find(sid);
        let key = key.ok_or(Rejection::UnknownSid)?;
        let connection = self.connections.get(key).ok_or(Rejection::UnknownSid)?;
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
            let before = self.connections.pending_connects(key);
            self.engine_packet(key, packet, PacketSource::Transport);
            if is_malformed {
                let response = PostResponse::Rejected(Rejection::Malformed);
                return drop(post.reply.send(response));
            }
            let Some(rest) = packets.rest() else { break };
            left -= 1;
            if self.connections.pending_connects(key) > before {
                self.pause_for_connect(key);
            }
            if left == 0 {
                self.pause_until(key, Instant::now());
            }
            if self.connections.is_paused(key) {
                post.offset = body.len() - rest.len();
                return self
                    .connections
                    .buffer_unread(key, [UnreadInput::Post(post)].into_iter());
            }
        }
        let (response, unwritten) = PostResponse::ok();
        if post.reply.send(response).is_ok()
            && let Some(connection) = self.connections.get_mut(key)
        {
            connection.unwritten_post = Some(unwritten);
        }
    }

    /// Answers a pending poll with a no-op, so that the client can upgrade to its WebSocket.
    pub(super) fn release_poll(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connections.get_mut(key) else {
            return;
        };
        if let Some(poll) = connection.poll.take() {
            let body = engine::encode_payload(&[engine::noop()]);
            if poll.send(PollResponse::Packets(body, None)).is_err() {
                self.close(key, Reason::TransportClose);
            }
        }
    }
}
