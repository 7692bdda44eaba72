//! What a polling client is answered, before it is HTTP.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

/// The answer to a poll.
#[derive(Debug)]
pub enum PollResponse {
    /// An encoded payload, and the answer to a POST that it must not overtake, if there is one.
    Packets(Bytes, Option<PostWrittenRx>),
    /// There is nothing to poll.
    Rejected(Rejection),
}

/// The answer to packets sent by POST.
#[derive(Debug)]
pub enum PostResponse {
    /// All were handled. The HTTP server drops the text once it is written.
    Ok(Bytes),
    /// There is nobody to handle them, or they could not be read.
    Rejected(Rejection),
}

/// Ends when the answer to a POST is written.
pub type PostWrittenRx = oneshot::Receiver<()>;

impl PostResponse {
    /// Says that all were handled. Until that is written, the client sends nothing else, and drops
    /// what it may drop: it should not hear of anything before. If a peer carries both, only the order in
    /// which they leave this node is sure.
    pub fn ok() -> (Self, PostWrittenRx) {
        let (written_tx, written_rx) = oneshot::channel();
        (Self::Ok(Bytes::from_owner(OkBody(written_tx))), written_rx)
    }
}

struct OkBody(#[expect(dead_code, reason = "its end is what tells")] oneshot::Sender<()>);

impl AsRef<[u8]> for OkBody {
    fn as_ref(&self) -> &[u8] {
        b"ok"
    }
}

/// Why a request is refused, in Engine.IO's terms or ours.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rejection {
    /// No such transport, or it is not offered.
    UnknownTransport,
    /// There is no such connection.
    UnknownSid,
    /// A connection is opened by GET.
    BadMethod,
    /// The request does not fit its connection or its transport.
    BadRequest,
    /// The page may not connect.
    Forbidden,
    /// Another protocol than Engine.IO 4.
    BadVersion,
    /// A poll while another one waits.
    Overlap,
    /// Packets that cannot be read.
    Malformed,
    /// More than one request may bring.
    TooLarge,
    /// Too many handshakes from the address.
    RateLimited(Duration),
    /// The node is full or cannot serve now.
    Unavailable,
    /// The node drains.
    ShuttingDown,
}

#[cfg(test)]
mod golden {
    use tidings_bounds::golden::Samples;

    use super::*;

    #[test]
    fn wire_format_is_unchanged() {
        Samples::load("cluster", "rejection").assert_round_trip::<Rejection>();
    }
}
