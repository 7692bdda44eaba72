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

const TO_RELAY_HOP_TAG: u8 = 1;
const FROM_RELAY_HOP_TAG: u8 = 2;

const PACKETS_BODY_TAG: u8 = 1;
const PROBE_BODY_TAG: u8 = 2;
const PROBE_REPLY_BODY_TAG: u8 = 3;

/// One frame of a link's relay stream, borrowing from its encoded bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RelayFrame<'a> {
    pub(crate) hop: RelayHop,
    /// Name of the destination node on the first hop, and of the origin on the second. A host name,
    /// so under 256 bytes.
    pub(crate) origin_or_destination: &'a str,
    pub(crate) body: RelayBody<'a>,
}

/// The leg of a relayed route that a frame is on: to the relay, or from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RelayHop {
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
    /// A request for a `ProbeReply` through the same relay.
    Probe,
    ProbeReply,
}

impl<'a> RelayFrame<'a> {
    /// Encodes the frame with its length prefix.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let (kind, body_len) = match self.body {
            RelayBody::Packets { bytes, .. } => (PACKETS_BODY_TAG, 2 + bytes.len()),
            RelayBody::Probe => (PROBE_BODY_TAG, 0),
            RelayBody::ProbeReply => (PROBE_REPLY_BODY_TAG, 0),
        };
        let hop = match self.hop {
            RelayHop::ToRelay => TO_RELAY_HOP_TAG,
            RelayHop::FromRelay => FROM_RELAY_HOP_TAG,
        };
        let len = 3 + self.origin_or_destination.len() + body_len;
        let mut frame = Vec::with_capacity(4 + len);
        frame.put_u32(len as u32);
        frame.put_slice(&[hop, kind]);
        frame.put_length_prefixed::<u8>(self.origin_or_destination);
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
        let peer = rest.take_length_prefixed::<u8>()?;
        let hop = match hop {
            TO_RELAY_HOP_TAG => RelayHop::ToRelay,
            FROM_RELAY_HOP_TAG => RelayHop::FromRelay,
            _ => return None,
        };
        let body = match kind {
            PACKETS_BODY_TAG => RelayBody::Packets {
                segment_size: NonZeroU16::new(rest.try_get_u16().ok()?)?,
                bytes: rest,
            },
            PROBE_BODY_TAG => RelayBody::Probe,
            PROBE_REPLY_BODY_TAG => RelayBody::ProbeReply,
            _ => return None,
        };
        let origin_or_destination = std::str::from_utf8(peer).ok()?;
        Some(Self {
            hop,
            origin_or_destination,
            body,
        })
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
            for body in [packets, RelayBody::Probe, RelayBody::ProbeReply] {
                for hop in [RelayHop::ToRelay, RelayHop::FromRelay] {
                    let frame = RelayFrame { hop, origin_or_destination: &peer, body };
                    let encoded = frame.encode();
                    prop_assert_eq!(&encoded, &crate::encode_length_prefixed(&encoded[4..]));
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
            hop: RelayHop::FromRelay,
            origin_or_destination: "gw",
            body: RelayBody::Packets {
                segment_size: NonZeroU16::new(258).unwrap(),
                bytes: b"xyz",
            },
        };
        assert_eq!(frame.encode(), b"\0\0\0\x0a\x02\x01\x02gw\x01\x02xyz");
    }
}
