//! Shuts down the transports of a removed connection, and sends its final packets.

use std::{collections::VecDeque, time::Instant};

use super::{ConnectionTable, closing_handshake::ClosingWebSockets, connection::Connection};
use crate::{
    protocol::{
        engine,
        poll_response::{PollResponse, Rejection},
        reason::Reason,
    },
    transport::outbox::Outbox,
};

/// Time for which a closed polling connection's next final response can still be fetched.
const FINAL_POLL_RESPONSE_TTL: std::time::Duration = std::time::Duration::from_secs(10);

/// Most output to keep for a client that joined no namespace. Final responses count against no
/// memory limit, and anyone can cause errors, which repeat the namespace's name.
const MAX_KEPT_CONNECT_ERROR_BYTES: usize = 16 * 1024;

/// The responses that a closed polling connection can still fetch, one per poll.
pub(super) struct FinalPollResponses {
    responses: VecDeque<PollResponse>,
    expires_at: Instant,
}

impl ConnectionTable {
    /// Closes the transports of a connection that `remove` returned.
    pub(crate) fn shut_down_transports(
        &mut self,
        mut connection: Connection,
        reason: Reason,
        max_payload_bytes: usize,
    ) {
        // Every client library reconnects at once if the stream ends without a close frame.
        let sends_close_frame =
            connection.handshake.reconnects_after_close_frame || !reason.is_transient();
        let close_code = sends_close_frame.then(|| reason.close_code_and_reason());
        if let Some(probe) = connection.upgrade_probe_websocket.take() {
            let (websocket, outbox) = *probe;
            match connection.state_machine.is_upgrading() {
                true => {
                    // No poll is pending during an upgrade, so send the final packets on the
                    // WebSocket. Without them the client would reconnect.
                    let last = match reason {
                        Reason::ForcedClose | Reason::ConnectTimeout => connection.outbox.clone(),
                        _ => Outbox::default(),
                    };
                    self.closing_websockets
                        .close_after_upgrade(websocket, outbox, last, close_code);
                }
                false => self.closing_websockets.close(websocket, outbox, None),
            }
        }
        match connection.websocket.take() {
            Some(websocket) => {
                let mut outbox = connection.outbox;
                // A slow reader would not read the backlog, and a replaced client gets it on its
                // new connection.
                if matches!(reason, Reason::SlowReader | Reason::Replaced) {
                    outbox.discard_unstarted_entries();
                }
                self.closing_websockets
                    .close(*websocket, outbox, close_code);
            }
            None => self.shut_down_polling(connection, reason, max_payload_bytes),
        }
    }

    fn shut_down_polling(
        &mut self,
        mut connection: Connection,
        reason: Reason,
        max_payload_bytes: usize,
    ) {
        /// The full window of the handshake limit.
        const RATE_LIMIT_WINDOW: std::time::Duration = std::time::Duration::from_secs(60);
        let keeps_responses = should_keep_final_responses(reason, &connection.outbox);
        let mut responses = VecDeque::new();
        // Send packets and the close in separate responses. Clients process a close before the
        // packets next to it, and would miss the reason.
        while keeps_responses && !connection.outbox.is_empty() {
            let last = connection.take_poll_response_body(max_payload_bytes);
            responses.push_back(PollResponse::Packets(last, None));
        }
        // A poll may have been in transit when the client sent its close packet.
        let poll_crossed_close =
            connection.state_machine.is_closed_by_client() && connection.pending_poll.is_none();
        // python-socketio does not reconnect after a close packet, but every client does after an
        // HTTP error.
        let rejection = match reason {
            Reason::ShuttingDown => Some(Rejection::ShuttingDown),
            Reason::Unavailable | Reason::LoginExpired => Some(Rejection::Unavailable),
            _ => None,
        };
        let end = |packet| PollResponse::Packets(engine::encode_polling_payload(&[packet]), None);
        match reason {
            _ if rejection.is_some() => {}
            Reason::TransportClose => responses.push_back(end(engine::noop_frame())),
            Reason::RateLimited => {
                responses.push_back(PollResponse::Rejected(Rejection::RateLimited(
                    RATE_LIMIT_WINDOW,
                )));
            }
            _ => responses.push_back(end(engine::close_packet_frame())),
        }
        if let Some(poll) = connection.pending_poll.take() {
            let fallback = || PollResponse::Rejected(rejection.unwrap_or(Rejection::UnknownSid));
            let _ = poll.send(responses.pop_front().unwrap_or_else(fallback));
        }
        if (poll_crossed_close || keeps_responses) && !responses.is_empty() {
            let expires_at = Instant::now() + FINAL_POLL_RESPONSE_TTL;
            self.final_poll_responses_by_sid.insert(
                connection.sid,
                FinalPollResponses {
                    responses,
                    expires_at,
                },
            );
        }
    }

    /// Takes the next final response of a closed polling connection.
    pub(crate) fn take_final_poll_response(&mut self, sid: &str) -> Option<PollResponse> {
        let pending = self.final_poll_responses_by_sid.get_mut(sid)?;
        let response = pending.responses.pop_front();
        pending.expires_at = Instant::now() + FINAL_POLL_RESPONSE_TTL;
        if pending.responses.is_empty() {
            self.final_poll_responses_by_sid.remove(sid);
        }
        response
    }

    /// Drops the final responses that were not fetched in time.
    pub(crate) fn expire_final_poll_responses(&mut self, now: Instant) {
        self.final_poll_responses_by_sid
            .retain(|_, pending| pending.expires_at > now);
    }

    /// Returns a handle for waiting until all closing handshakes have finished.
    pub(crate) fn closing_websockets(&self) -> ClosingWebSockets {
        self.closing_websockets.clone()
    }
}

/// Returns whether a client that is between polls should still receive its final packets.
fn should_keep_final_responses(reason: Reason, outbox: &Outbox) -> bool {
    match reason {
        Reason::ForcedClose
        | Reason::RateLimited
        | Reason::Replaced
        | Reason::ShuttingDown
        | Reason::Unavailable
        | Reason::LoginExpired => true,
        // A rejected client that missed its CONNECT_ERROR would retry with the same credentials.
        Reason::ConnectTimeout => {
            (1..=MAX_KEPT_CONNECT_ERROR_BYTES).contains(&outbox.queued_bytes())
        }
        _ => false,
    }
}
