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
    pub fn handle_long_poll(&mut self, sid: &str, reply: oneshot::Sender<PollResponse>) {
        // The poll may arrive before an overdue timer has closed its connection.
        if let Some(key) = self.connections.find_by_sid(sid) {
            self.handle_connection_timers(key, Instant::now());
        }
        let Some(key) = self.connections.find_by_sid(sid) else {
            let response = self.connections.take_final_poll_response(sid);
            let _ = reply.send(response.unwrap_or(PollResponse::Rejected(Rejection::UnknownSid)));
            return;
        };
        self.register_long_poll(key, reply);
    }

    /// Registers a long poll on an existing connection.
    pub fn register_long_poll(&mut self, key: ConnectionKey, reply: oneshot::Sender<PollResponse>) {
        let Some(connection) = self.connections.get_mut(key) else {
            return;
        };
        if connection.state_machine.transport() != Transport::Polling {
            let _ = reply.send(PollResponse::Rejected(Rejection::BadRequest));
            return;
        }
        if connection.pending_poll.is_some() {
            // Overlapping polls violate the protocol and end the session.
            let _ = reply.send(PollResponse::Rejected(Rejection::OverlappingPoll));
            return self.close_connection(key, Reason::TransportError);
        }
        let upgrading = connection.state_machine.is_upgrading();
        connection.pending_poll = Some(reply);
        tracing::trace!("received a long poll");
        self.flush_connection(key);
        if upgrading {
            self.answer_poll_with_noop(key);
        }
    }

    /// Closes a connection whose client aborted its pending poll.
    pub(crate) fn handle_poll_aborted(&mut self, sid: &str) {
        let Some(key) = self.connections.find_by_sid(sid) else {
            return;
        };
        let gone = self
            .connections
            .get(key)
            .and_then(|connection| connection.pending_poll.as_ref())
            .is_some_and(oneshot::Sender::is_closed);
        if gone {
            self.close_connection(key, Reason::TransportClose);
        }
    }

    /// Returns whether this shard has the connection `sid`.
    pub fn has_connection(&self, sid: &str) -> bool {
        self.connections.find_by_sid(sid).is_some()
    }

    /// Handles the packets of a POST in order, and responds after the last one.
    pub fn handle_post_request(
        &mut self,
        sid: &str,
        body: Bytes,
        response_tx: oneshot::Sender<PostResponse>,
    ) {
        let (key, body) = match self.validate_post_request(sid, body) {
            Ok(validated) => validated,
            Err(rejection) => return drop(response_tx.send(PostResponse::Rejected(rejection))),
        };
        let post = PendingPost {
            body,
            next_packet_offset: 0,
            response_tx,
        };
        match self.connections.is_reading_paused(key) {
            true => self
                .connections
                .buffer_unread_input(key, [UnreadInput::Post(post)].into_iter()),
            false => self.process_post_packets(key, post),
        }
    }

    /// Validates a POST, and returns its connection and its body as UTF-8.
    fn validate_post_request(
        &mut self,
        sid: &str,
        body: Bytes,
    ) -> Result<(ConnectionKey, Utf8Bytes), Rejection> {
        let key = self.connections.find_by_sid(sid);
        let key = key.ok_or(Rejection::UnknownSid)?;
        let connection = self.connections.get(key).ok_or(Rejection::UnknownSid)?;
        if connection.state_machine.transport() != Transport::Polling {
            return Err(Rejection::BadRequest);
        }
        if body.len() > connection.options.transport.max_payload_bytes {
            // A peer that forwards a POST may have applied another limit.
            return Err(Rejection::PayloadTooLarge);
        }
        if connection
            .read_pause
            .as_ref()
            .is_some_and(|it| it.has_pending_post())
        {
            // Overlapping POSTs violate the protocol and could exhaust memory.
            self.close_connection(key, Reason::TransportError);
            return Err(Rejection::OverlappingPoll);
        }
        self.counters.bytes_in += body.len() as u64;
        Utf8Bytes::try_from(body)
            .map(|body| (key, body))
            .map_err(|_| {
                self.close_connection(key, Reason::ParseError);
                Rejection::MalformedPackets
            })
    }

    /// Handles the remaining packets of a POST, until it is done or the connection pauses.
    pub(super) fn process_post_packets(&mut self, key: ConnectionKey, mut post: PendingPost) {
        let body = post.body.clone();
        let mut packets = engine::decode_polling_payload(&body[post.next_packet_offset..]);
        let mut left = MAX_POST_PACKETS_PER_TURN;
        while let Some(packet) = packets.next() {
            let is_malformed = packet.is_err();
            let before = self.connections.pending_connect_count(key);
            self.handle_engine_packet(key, packet, PacketSource::CurrentTransport);
            if is_malformed {
                let response = PostResponse::Rejected(Rejection::MalformedPackets);
                return drop(post.response_tx.send(response));
            }
            let Some(rest) = packets.undecoded_text() else {
                break;
            };
            left -= 1;
            if self.connections.pending_connect_count(key) > before {
                self.pause_reading_for_connect(key);
            }
            if left == 0 {
                self.pause_reading_until(key, Instant::now());
            }
            if self.connections.is_reading_paused(key) {
                post.next_packet_offset = body.len() - rest.len();
                return self
                    .connections
                    .buffer_unread_input(key, [UnreadInput::Post(post)].into_iter());
            }
        }
        let (response, unwritten) = PostResponse::ok_with_written_signal();
        if post.response_tx.send(response).is_ok()
            && let Some(connection) = self.connections.get_mut(key)
        {
            connection.post_response_written_rx = Some(unwritten);
        }
    }

    /// Answers a pending poll with a no-op, so that the client can upgrade to its WebSocket.
    pub(super) fn answer_poll_with_noop(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connections.get_mut(key) else {
            return;
        };
        if let Some(poll) = connection.pending_poll.take()
            && poll
                .send(PollResponse::with_packet(engine::noop_frame()))
                .is_err()
        {
            self.close_connection(key, Reason::TransportClose);
        }
    }
}
