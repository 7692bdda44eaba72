//! PURE: wire format of the header that opens a WebSocket tunnel.
//!
//! The header is the connection's `sid`, preceded by a tag if the client offers permessage-deflate.
//! The tag is not valid UTF-8, so a release without compression rejects such a header as an unknown
//! `sid`, and the tunnel is then opened again without the offer.

/// First byte of a header whose client offers permessage-deflate.
const DEFLATE_OFFER_TAG: u8 = 0xff;

/// Body of the response that accepts the offer. Otherwise the body is empty.
pub(super) const DEFLATE_ACCEPTED: &[u8] = b"deflate";

/// The client of a tunnel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TunnelHeader<'a> {
    /// Engine.IO session id.
    pub(super) sid: &'a str,
    /// Whether the client made an acceptable offer of permessage-deflate.
    pub(super) offers_deflate: bool,
}

impl<'a> TunnelHeader<'a> {
    pub(super) fn encode(self) -> Vec<u8> {
        let tag = self.offers_deflate.then_some(DEFLATE_OFFER_TAG);
        tag.into_iter().chain(self.sid.bytes()).collect()
    }

    pub(super) fn decode(bytes: &'a [u8]) -> Option<Self> {
        let after_tag = bytes.strip_prefix(&[DEFLATE_OFFER_TAG]);
        Some(Self {
            sid: std::str::from_utf8(after_tag.unwrap_or(bytes)).ok()?,
            offers_deflate: after_tag.is_some(),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop_assert_eq, proptest};

    use super::*;

    #[test]
    fn wire_format_is_unchanged() {
        let encode = |offers_deflate| {
            let sid = "s";
            TunnelHeader {
                sid,
                offers_deflate,
            }
            .encode()
        };
        assert_eq!(encode(false), b"s");
        assert_eq!(encode(true), b"\xffs");
        assert_eq!(DEFLATE_ACCEPTED, b"deflate");
    }

    proptest! {
        #[test]
        fn header_round_trips(sid in ".{0,40}", offers_deflate: bool) {
            let header = TunnelHeader { sid: &sid, offers_deflate };
            let encoded = header.encode();
            prop_assert_eq!(TunnelHeader::decode(&encoded), Some(header));
            // Earlier releases decode the whole header as UTF-8.
            prop_assert_eq!(std::str::from_utf8(&encoded).is_err(), offers_deflate);
        }

        #[test]
        fn never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..50)) {
            let _ = TunnelHeader::decode(&bytes);
        }
    }
}
