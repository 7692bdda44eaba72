//! Handles the long polls and POSTs of a connection that uses HTTP polling.

use std::time::Instant;

use bytes::Bytes;
use tidings_protocol::{
    engine,
    poll_response::{PollResponse, PostResponse, Rejection},
    reason::{Reason, Transport},
    request_stamp::RequestStamp,
};
use tokio::sync::oneshot;

use crate::shard::{
    connections::{Connection, PendingPost, UnreadInput, state_machine::PacketSource},
    keys::ConnectionKey,
    state::ShardState,
};

/// Packets handled from one POST before yielding to other connections.
const MAX_POST_PACKETS_PER_TURN: usize = 1000;

impl ShardState {
    /// Handles a long poll, which is answered once there are packets to send.
    pub fn handle_long_poll(
        &mut self,
        sid: &str,
        stamp: Option<RequestStamp>,
        reply: oneshot::Sender<PollResponse>,
    ) {
        // The poll may arrive before an overdue timer has closed its connection.
        if let Some(key) = self.connections.find_by_sid(sid) {
            self.handle_connection_timers(key, Instant::now());
        }
        let Some(key) = self.connections.find_by_sid(sid) else {
            let response = self
                .connections
                .closing
                .take_final_poll_response(sid, stamp);
            let _ = reply.send(response.unwrap_or(PollResponse::Rejected(Rejection::UnknownSid)));
            return;
        };
        self.register_long_poll(key, stamp, reply);
    }

    /// Registers a long poll on an existing connection.
    pub fn register_long_poll(
        &mut self,
        key: ConnectionKey,
        stamp: Option<RequestStamp>,
        reply: oneshot::Sender<PollResponse>,
    ) {
        let Some(connection) = self.connections.get_mut(key) else {
            return;
        };
        if let Err(error) = connection.validate_poll(stamp) {
            let _ = reply.send(PollResponse::Rejected(error.rejection));
            if let Some(reason) = error.close_reason {
                self.close_connection(key, reason);
            }
            return;
        }
        connection.hold_poll(reply);
        tracing::trace!("received a long poll");
        self.flush_connection(key);
        if self.connections.is_upgrading(key) && !self.connections.release_pending_request(key) {
            self.close_connection(key, Reason::TransportClose);
        }
    }

    /// Handles the packets of a POST in order, and responds after the last one.
    pub fn handle_post_request(
        &mut self,
        sid: &str,
        stamp: Option<RequestStamp>,
        body: Bytes,
        response_tx: oneshot::Sender<PostResponse>,
    ) {
        let key = self.connections.find_by_sid(sid);
        let Some((key, connection)) = key.zip(key.and_then(|it| self.connections.get_mut(it)))
        else {
            return drop(response_tx.send(PostResponse::Rejected(Rejection::UnknownSid)));
        };
        let body = match connection.validate_post(stamp, body, &mut self.counters) {
            Ok(body) => body,
            Err(error) => {
                if let Some(reason) = error.close_reason {
                    self.close_connection(key, reason);
                }
                return drop(response_tx.send(PostResponse::Rejected(error.rejection)));
            }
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
                self.connections.pause_reading_for_connect(key);
            }
            if left == 0 {
                self.connections
                    .pause_reading_until(key, Instant::now(), &mut self.timers);
            }
            if self.connections.is_reading_paused(key) {
                post.next_packet_offset = body.len() - rest.len();
                return self
                    .connections
                    .buffer_unread_input(key, [UnreadInput::Post(post)].into_iter());
            }
        }
        self.connections.complete_post(key, post);
    }

    /// Ends polling, and makes the upgrade probe the connection's transport.
    pub(super) fn complete_upgrade(&mut self, key: ConnectionKey) {
        let Some(transport) = self.connections.get(key).map(Connection::transport) else {
            return;
        };
        self.metrics.remove_connection_on(Transport::Polling);
        self.metrics.add_connection_on(transport);
        if !self.connections.release_pending_request(key) {
            return self.close_connection(key, Reason::TransportClose);
        }
        if !self
            .connections
            .promote_upgrade_probe(key, &mut self.counters)
        {
            return;
        }
        self.outboxes().schedule_flush(key);
        if let Some(connection) = self.connections.get(key) {
            self.admin_reporter
                .report_transport_upgraded(connection, &self.sockets);
        }
        if let Some(binding) = self.connections.linked_server_binding(key) {
            binding.notify_upgrade(transport);
        }
    }
}
