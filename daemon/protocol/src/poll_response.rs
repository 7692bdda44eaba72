//! Responses to long-polling requests, independent of the HTTP server.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use super::{frame::Frame, poll_body::PollBody};

/// Response to a poll (GET).
#[derive(Debug)]
pub enum PollResponse {
    /// The encoded packets for the client, and an optional signal that resolves once a POST
    /// response that must precede this one has been written.
    Packets(PollBody, Option<PostResponseWrittenReceiver>),
    /// The poll was rejected.
    Rejected(Rejection),
}

/// Response to packets sent by POST.
#[derive(Debug)]
pub enum PostResponse {
    /// All packets were handled. The HTTP server drops this body once it has been written.
    Ok(Bytes),
    /// The connection is unknown, or the packets could not be decoded.
    Rejected(Rejection),
}

/// Resolves when the response to a POST has been written.
pub type PostResponseWrittenReceiver = oneshot::Receiver<()>;

impl PollResponse {
    /// Creates a response with one packet.
    pub fn with_packet(packet: Frame) -> Self {
        Self::Packets(PollBody::new(vec![packet.into()]), None)
    }
}

impl PostResponse {
    /// Creates a success response to a POST, and a signal that resolves once it has been written.
    ///
    /// Until the client sees this response it sends nothing else and drops volatile packets, so a
    /// poll response should not overtake it. If another node proxies both responses, only the order
    /// in which they leave this node is guaranteed.
    pub fn ok_with_written_signal() -> (Self, PostResponseWrittenReceiver) {
        let (written_tx, written_rx) = oneshot::channel();
        (
            Self::Ok(Bytes::from_owner(SignalOnDropBody(written_tx))),
            written_rx,
        )
    }
}

struct SignalOnDropBody(
    #[expect(dead_code, reason = "dropping it signals the receiver")] oneshot::Sender<()>,
);

impl AsRef<[u8]> for SignalOnDropBody {
    fn as_ref(&self) -> &[u8] {
        b"ok"
    }
}

/// Reason for rejecting a request: an Engine.IO error, or one specific to Tidings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rejection {
    /// The transport is unknown or disabled.
    UnknownTransport,
    /// No connection has this `sid`.
    UnknownSid,
    /// A handshake used a method other than GET.
    BadMethod,
    /// The request does not match its connection or transport.
    BadRequest,
    /// The request's origin is not allowed.
    #[serde(rename = "Forbidden")]
    ForbiddenOrigin,
    /// The protocol version is not Engine.IO 4.
    #[serde(rename = "BadVersion")]
    UnsupportedVersion,
    /// Another poll of this connection is already pending.
    #[serde(rename = "Overlap")]
    OverlappingPoll,
    /// The packets could not be decoded.
    #[serde(rename = "Malformed")]
    MalformedPackets,
    /// The body exceeds the payload limit.
    #[serde(rename = "TooLarge")]
    PayloadTooLarge,
    /// Too many handshakes from this address. Holds the time until the client may retry.
    RateLimited(Duration),
    /// The node is full or temporarily unable to serve.
    Unavailable,
    /// The node is draining.
    ShuttingDown,
}

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::GoldenSamples;

    use super::*;

    #[test]
    fn wire_format_is_unchanged() {
        GoldenSamples::load("cluster", "rejection").assert_round_trip::<Rejection>();
    }
}
