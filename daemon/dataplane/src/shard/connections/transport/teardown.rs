//! Shuts down the transports of a removed connection, and sends its final packets.

use std::{collections::HashMap, sync::Arc, time::Instant};

use tidings_protocol::{
    client_library::ClientLibrary,
    engine,
    poll_response::{PollResponse, Rejection},
    reason::Reason,
    request_stamp::{RepeatDetector, RequestStamp},
};
use tokio::sync::oneshot;

use super::{
    ClientTransport, ResponseLimits, SseOpenError, TransportState,
    closing_handshake::ClosingWebSockets,
};
use crate::transport::{outbox::Outbox, poll_window::PollWindow};

/// Time for which a closed polling connection's next final response can still be fetched.
const FINAL_POLL_RESPONSE_TTL: std::time::Duration = std::time::Duration::from_secs(10);

/// Most time that a download adds to `FINAL_POLL_RESPONSE_TTL`. Their sum is a default heartbeat.
const MAX_FINAL_DOWNLOAD_DELAY: std::time::Duration = std::time::Duration::from_secs(35);

/// Most output to keep for a client that joined no namespace. Anyone can cause errors, which
/// repeat the namespace's name.
const MAX_KEPT_CONNECT_ERROR_BYTES: usize = 16 * 1024;

/// The transports of one shard's removed connections, until their clients have the final packets.
pub(crate) struct ClosingTransports {
    /// Responses that closed polling connections can still fetch, by `sid`.
    final_poll_responses_by_sid: HashMap<Arc<str>, FinalPollResponses>,
    /// WebSockets in their closing handshake.
    closing_websockets: ClosingWebSockets,
}

/// The parts of a removed connection that the shutdown of its transport needs.
pub(crate) struct ClosedConnection {
    pub(crate) sid: Arc<str>,
    pub(crate) outbox: Outbox,
    pub(crate) response_limits: ResponseLimits,
    pub(crate) library: &'static ClientLibrary,
    pub(crate) is_upgrading: bool,
    pub(crate) is_closed_by_client: bool,
}

/// The responses that a closed polling connection can still fetch, one per poll.
struct FinalPollResponses {
    outbox: Outbox,
    limits: ResponseLimits,
    window: Box<PollWindow>,
    repeats: RepeatDetector,
    /// The response that ends the connection. It is separate, because clients process a close
    /// before the packets next to it, and would miss the reason.
    last: Option<PollResponse>,
    expires_at: Instant,
}

impl FinalPollResponses {
    fn take_next(&mut self) -> Option<PollResponse> {
        if self.outbox.is_empty() {
            return self.last.take();
        }
        self.window.on_poll(FINAL_POLL_RESPONSE_TTL, Instant::now());
        let body = self.limits.take_body(&mut self.outbox, &mut self.window);
        Some(PollResponse::Packets(body, None))
    }

    fn is_expired(&self, now: Instant) -> bool {
        let latest = self.expires_at + MAX_FINAL_DOWNLOAD_DELAY;
        let download = self.window.download_deadline();
        download.map_or(self.expires_at, |at| at.clamp(self.expires_at, latest)) <= now
    }

    fn is_empty(&self) -> bool {
        self.outbox.is_empty() && self.last.is_none()
    }
}

impl ClosingTransports {
    /// Creates an empty set. Must be called inside the shard's runtime.
    pub(crate) fn new() -> Self {
        Self {
            final_poll_responses_by_sid: HashMap::new(),
            closing_websockets: ClosingWebSockets::on_current_runtime(),
        }
    }

    /// Closes the transport of a removed connection.
    pub(in crate::shard::connections) fn shut_down(
        &mut self,
        transport: ClientTransport,
        connection: ClosedConnection,
        reason: Reason,
    ) {
        let close_code = connection.library.close_frame(reason);
        let polling = match transport.0 {
            TransportState::Polling(polling) => polling,
            TransportState::OpeningSse(reply_tx) => {
                return drop(reply_tx.send(Err(SseOpenError::Closed(reason))));
            }
            TransportState::Sse(stream) => {
                let outbox = final_stream_output(connection.outbox, reason);
                return self.closing_websockets.close_sse(stream, outbox, reason);
            }
            TransportState::Stream(websocket) => {
                let outbox = final_stream_output(connection.outbox, reason);
                return self
                    .closing_websockets
                    .close(*websocket, outbox, close_code);
            }
        };
        match polling.probe {
            Some(probe) if connection.is_upgrading => {
                // No poll is pending during an upgrade, so send the final packets on the
                // WebSocket. Without them the client would reconnect.
                let last = match reason {
                    Reason::ForcedClose | Reason::ConnectTimeout => connection.outbox.clone(),
                    _ => Outbox::default(),
                };
                self.closing_websockets.close_after_upgrade(
                    probe.websocket,
                    probe.outbox,
                    last,
                    close_code,
                );
            }
            Some(probe) => self
                .closing_websockets
                .close(probe.websocket, probe.outbox, None),
            None => {}
        }
        let window = polling.window.unwrap_or_default();
        let repeats = polling.repeats.map(|it| it.polls).unwrap_or_default();
        self.shut_down_polling(polling.pending_poll, window, repeats, connection, reason);
    }

    fn shut_down_polling(
        &mut self,
        pending_poll: Option<oneshot::Sender<PollResponse>>,
        window: Box<PollWindow>,
        repeats: RepeatDetector,
        mut connection: ClosedConnection,
        reason: Reason,
    ) {
        /// The full window of the handshake limit.
        const RATE_LIMIT_WINDOW: std::time::Duration = std::time::Duration::from_secs(60);
        let keeps_responses = should_keep_final_responses(reason, &connection.outbox);
        if !keeps_responses {
            connection.outbox = Outbox::default();
        }
        // A poll may have been in transit when the client sent its close packet.
        let poll_crossed_close = connection.is_closed_by_client && pending_poll.is_none();
        // python-socketio does not reconnect after a close packet, but every client does after an
        // HTTP error.
        let rejection = match reason {
            Reason::ShuttingDown => Some(Rejection::ShuttingDown),
            Reason::Unavailable | Reason::LoginExpired => Some(Rejection::Unavailable),
            _ => None,
        };
        let last = match reason {
            _ if rejection.is_some() => None,
            Reason::TransportClose => Some(PollResponse::with_packet(engine::noop_frame())),
            Reason::RateLimited => Some(PollResponse::Rejected(Rejection::RateLimited(
                RATE_LIMIT_WINDOW,
            ))),
            _ => Some(PollResponse::with_packet(engine::close_packet_frame())),
        };
        let mut responses = FinalPollResponses {
            outbox: connection.outbox,
            limits: connection.response_limits,
            window,
            repeats,
            last,
            expires_at: Instant::now() + FINAL_POLL_RESPONSE_TTL,
        };
        if let Some(poll) = pending_poll {
            let fallback = || PollResponse::Rejected(rejection.unwrap_or(Rejection::UnknownSid));
            let _ = poll.send(responses.take_next().unwrap_or_else(fallback));
        }
        if (poll_crossed_close || keeps_responses) && !responses.is_empty() {
            self.final_poll_responses_by_sid
                .insert(connection.sid, responses);
        }
    }

    /// Takes the next final response of a closed polling connection.
    pub(crate) fn take_final_poll_response(
        &mut self,
        sid: &str,
        stamp: Option<RequestStamp>,
    ) -> Option<PollResponse> {
        let pending = self.final_poll_responses_by_sid.get_mut(sid)?;
        if stamp.is_some_and(|it| !pending.repeats.try_record(it)) {
            // The client must not get the packets that follow a lost response.
            self.final_poll_responses_by_sid.remove(sid);
            return None;
        }
        let response = pending.take_next();
        pending.expires_at = Instant::now() + FINAL_POLL_RESPONSE_TTL;
        if pending.is_empty() {
            self.final_poll_responses_by_sid.remove(sid);
        }
        response
    }

    /// Drops the final responses that were not fetched in time.
    pub(crate) fn expire_final_responses(&mut self, now: Instant) {
        self.final_poll_responses_by_sid
            .retain(|_, pending| !pending.is_expired(now));
    }

    /// Returns whether any client has a final response left to fetch.
    pub(crate) fn has_final_responses(&self) -> bool {
        !self.final_poll_responses_by_sid.is_empty()
    }

    /// Returns a future that waits until all closing handshakes have finished.
    pub(crate) fn wait_until_closed(&self) -> impl Future<Output = ()> + use<> {
        let closing = self.closing_websockets.clone();
        async move { closing.wait_until_closed().await }
    }
}

/// Returns the part of `outbox` that a closing stream still gets.
fn final_stream_output(mut outbox: Outbox, reason: Reason) -> Outbox {
    // A slow reader would not read the backlog, and a replaced client gets it on its new connection.
    if matches!(reason, Reason::SlowReader | Reason::Replaced) {
        outbox.discard_unstarted_entries();
    }
    outbox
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
