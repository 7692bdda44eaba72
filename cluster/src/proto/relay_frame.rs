//! Frames of the relay stream, which carries one node's packets to another through a third.
//!
//! | bytes | field |
//! |---|---|
//! | 1 | hop |
//! | 1 | kind of body |
//! | 1, then that many | name of the peer |
//! | 2, then the rest | of packets only: segment size, and the packets |

use std::num::NonZeroU16;

use bytes::{Buf, BufMut};
use tidings_codec::{Decode, Encode};

const TO_RELAY: u8 = 1;
const FROM_RELAY: u8 = 2;

const PACKETS: u8 = 1;
const PROBE: u8 = 2;
const REPLY: u8 = 3;

/// One frame, borrowed from its bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RelayFrame<'a> {
    pub(crate) hop: Hop,
    /// The destination on the first hop, the origin on the second. A host name, so under 256 bytes.
    pub(crate) peer: &'a str,
    pub(crate) body: RelayBody<'a>,
}

/// The leg of the route that a frame is on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hop {
    ToRelay,
    FromRelay,
}

/// The part of a frame that a relay passes on unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RelayBody<'a> {
    /// UDP payloads of `segment_size` bytes each; the last may be shorter.
    Packets {
        segment_size: NonZeroU16,
        bytes: &'a [u8],
    },
    /// A request for a `Reply` through the same relay.
    Probe,
    Reply,
}

impl<'a> RelayFrame<'a> {
    /// Encodes the frame with its length prefix.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let (kind, body_len) = match self.body {
            RelayBody::Packets { bytes, .. } => (PACKETS, 2 + bytes.len()),
            RelayBody::Probe => (PROBE, 0),
            RelayBody::Reply => (REPLY, 0),
        };
        let hop = match self.hop {
            Hop::ToRelay => TO_RELAY,
            Hop::FromRelay => FROM_RELAY,
        };
        let len = 3 + self.peer.len() + body_len;
        let mut frame = Vec::with_capacity(4 + len);
        frame.put_u32(len as u32);
        frame.put_slice(&[hop, kind]);
        frame.put_prefixed::<u8>(self.peer);
        if let RelayBody::Packets {
            segment_size,
            bytes,
        } = self.body
        {
            frame.put_u16(segment_size.get());
            frame.put_slice(bytes);
        }
        frame
    }

    /// Parses a frame without its length. Returns `None` if it is malformed or of a later version.
    pub(crate) fn decode(frame: &'a [u8]) -> Option<Self> {
        let (&[hop, kind], mut rest) = frame.split_first_chunk()?;
        let peer = rest.take_prefixed::<u8>()?;
        let hop = match hop {
            TO_RELAY => Hop::ToRelay,
            FROM_RELAY => Hop::FromRelay,
            _ => return None,
        };
        let body = match kind {
            PACKETS => RelayBody::Packets {
                segment_size: NonZeroU16::new(rest.try_get_u16().ok()?)?,
                bytes: rest,
            },
            PROBE => RelayBody::Probe,
            REPLY => RelayBody::Reply,
            _ => return None,
        };
        let peer = std::str::from_utf8(peer).ok()?;
        Some(Self { hop, peer, body })
    }
}

#[cfg(test)]
mod tests {
    use proptest::{
        collection::vec,
        prelude::{any, prop_assert, prop_assert_eq, proptest},
    };

    use super::*;

    proptest! {
        #[test]
        fn frames_round_trip(
            peer in "[a-z.-]{1,253}",
            segment_size in any::<NonZeroU16>(),
            bytes in vec(any::<u8>(), 0..50),
        ) {
            let packets = RelayBody::Packets { segment_size, bytes: &bytes };
            for body in [packets, RelayBody::Probe, RelayBody::Reply] {
                for hop in [Hop::ToRelay, Hop::FromRelay] {
                    let frame = RelayFrame { hop, peer: &peer, body };
                    let encoded = frame.encode();
                    prop_assert_eq!(&encoded, &crate::length_prefixed(&encoded[4..]));
                    prop_assert_eq!(RelayFrame::decode(&encoded[4..]), Some(frame));
                }
            }
        }

        #[test]
        fn any_bytes_are_parsed_or_skipped(bytes in vec(0..5_u8, 0..12)) {
            let frame = RelayFrame::decode(&bytes);
            prop_assert!(frame.is_none_or(|frame| bytes.starts_with(&frame.encode()[4..])));
        }
    }

    #[test]
    fn encoding_is_stable() {
        let frame = RelayFrame {
            hop: Hop::FromRelay,
            peer: "gw",
            body: RelayBody::Packets {
                segment_size: NonZeroU16::new(258).unwrap(),
                bytes: b"xyz",
            },
        };
        assert_eq!(frame.encode(), b"\0\0\0\x0a\x02\x01\x02gw\x01\x02xyz");
    }
}
