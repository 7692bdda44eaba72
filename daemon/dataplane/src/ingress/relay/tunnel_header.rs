//! PURE: wire format of the header that opens a WebSocket tunnel.
//!
//! The header is the connection's `sid`, preceded by a tag unless the client is a plain WebSocket.
//! No tag is valid UTF-8, so none can begin a `sid`.

use tidings_protocol::reason::Transport;

/// First byte of a header whose client offers permessage-deflate.
const DEFLATE_OFFER_TAG: u8 = 0xff;

/// First byte of a header whose client uses WebTransport.
const WEBTRANSPORT_TAG: u8 = 0xfe;

/// Body of the response that accepts the offer. Otherwise the body is empty.
pub(super) const DEFLATE_ACCEPTED: &[u8] = b"deflate";

/// The client of a tunnel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TunnelHeader<'a> {
    /// Engine.IO session id.
    pub(super) sid: &'a str,
    pub(super) kind: TunnelKind,
}

/// The kind of client at the far end of a tunnel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TunnelKind {
    /// A WebSocket without extensions.
    Plain,
    /// A WebSocket that made an acceptable offer of permessage-deflate.
    OffersDeflate,
    /// A WebTransport session, bridged to a WebSocket.
    WebTransport,
}

impl TunnelKind {
    pub(super) fn transport(self) -> Transport {
        match self {
            Self::Plain | Self::OffersDeflate => Transport::WebSocket,
            Self::WebTransport => Transport::WebTransport,
        }
    }
}

impl<'a> TunnelHeader<'a> {
    pub(super) fn encode(self) -> Vec<u8> {
        let tag = match self.kind {
            TunnelKind::Plain => None,
            TunnelKind::OffersDeflate => Some(DEFLATE_OFFER_TAG),
            TunnelKind::WebTransport => Some(WEBTRANSPORT_TAG),
        };
        tag.into_iter().chain(self.sid.bytes()).collect()
    }

    pub(super) fn decode(bytes: &'a [u8]) -> Option<Self> {
        let (kind, sid) = match bytes {
            [DEFLATE_OFFER_TAG, sid @ ..] => (TunnelKind::OffersDeflate, sid),
            [WEBTRANSPORT_TAG, sid @ ..] => (TunnelKind::WebTransport, sid),
            sid => (TunnelKind::Plain, sid),
        };
        let sid = std::str::from_utf8(sid).ok()?;
        Some(Self { sid, kind })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop_assert_eq, proptest};

    use super::*;

    const KINDS: [TunnelKind; 3] = [
        TunnelKind::Plain,
        TunnelKind::OffersDeflate,
        TunnelKind::WebTransport,
    ];

    #[test]
    fn wire_format_is_unchanged() {
        let encode = |kind| TunnelHeader { sid: "s", kind }.encode();
        assert_eq!(encode(TunnelKind::Plain), b"s");
        assert_eq!(encode(TunnelKind::OffersDeflate), b"\xffs");
        assert_eq!(encode(TunnelKind::WebTransport), b"\xfes");
        assert_eq!(DEFLATE_ACCEPTED, b"deflate");
    }

    proptest! {
        #[test]
        fn header_round_trips(sid in ".{0,40}", kind in proptest::sample::select(KINDS.to_vec())) {
            let header = TunnelHeader { sid: &sid, kind };
            let encoded = header.encode();
            prop_assert_eq!(TunnelHeader::decode(&encoded), Some(header));
        }

        #[test]
        fn never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..50)) {
            let _ = TunnelHeader::decode(&bytes);
        }
    }
}
