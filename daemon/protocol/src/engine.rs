//! Engine.IO 4: packet types, polling payloads and the handshake.
//!
//! See <https://github.com/socketio/engine.io-protocol>. A packet is one type character followed by
//! its data. On a WebSocket each packet is one frame, and attachments are binary frames. A polling
//! payload joins packets with U+001E and encodes attachments as `b` followed by base64.

use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;

use super::{DecodeError, frame::Frame, lenient_base64};

/// A bare Engine.IO message, without Socket.IO framing.
#[derive(Clone, Debug)]
pub enum RawMessage {
    /// A text message.
    Text(String),
    /// A binary message.
    Binary(Bytes),
}

/// Maximum number of packets in one poll response for a client that may be python-engineio, which
/// rejects more.
pub const MAX_PACKETS_PER_POLL_RESPONSE: usize = 16;

/// Separates the packets of a polling payload.
pub(super) const PACKET_SEPARATOR: char = '\u{1e}';

/// One Engine.IO packet from a client.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Packet<'a> {
    /// The handshake, which only servers send.
    Open(&'a str),
    /// A request to close the session.
    Close,
    /// A heartbeat or, with the data `probe`, a test of a transport before an upgrade.
    Ping(&'a str),
    /// The reply to a ping, echoing its data.
    Pong(&'a str),
    /// A text message for the Socket.IO layer.
    Message(&'a str),
    /// A binary attachment for the Socket.IO layer.
    Binary(Bytes),
    /// Completes the upgrade to the probed transport.
    Upgrade,
    /// An empty packet, used to end a poll early.
    Noop,
}

/// Decodes one text packet, such as the content of a WebSocket frame.
///
/// Like the reference implementation, accepts `b<base64>` here too, and ignores data after a type
/// that takes none.
///
/// # Errors
///
/// [`DecodeError::EmptyPacket`] or [`DecodeError::UnknownEnginePacketType`].
pub fn decode_text_packet(text: &str) -> Result<Packet<'_>, DecodeError> {
    let mut chars = text.chars();
    let kind = chars.next().ok_or(DecodeError::EmptyPacket)?;
    let data = chars.as_str();
    Ok(match kind {
        '0' => Packet::Open(data),
        '1' => Packet::Close,
        '2' => Packet::Ping(data),
        '3' => Packet::Pong(data),
        '4' => Packet::Message(data),
        '5' => Packet::Upgrade,
        '6' => Packet::Noop,
        'b' => Packet::Binary(lenient_base64::decode(data).into()),
        _ => return Err(DecodeError::UnknownEnginePacketType),
    })
}

/// Decodes the packets of a polling payload in order. Iteration stops after the first error.
pub fn decode_polling_payload(body: &str) -> PayloadPacketIter<'_> {
    PayloadPacketIter(Some(body))
}

/// Iterator over the packets of a polling payload.
#[derive(Clone, Debug)]
pub struct PayloadPacketIter<'a>(Option<&'a str>);

impl<'a> PayloadPacketIter<'a> {
    /// Returns the part of the payload that has not been decoded yet, if any.
    pub fn undecoded_text(&self) -> Option<&'a str> {
        self.0
    }
}

impl<'a> Iterator for PayloadPacketIter<'a> {
    type Item = Result<Packet<'a>, DecodeError>;

    fn next(&mut self) -> Option<Self::Item> {
        let body = self.0.take()?;
        let (text, rest) = match body.split_once(PACKET_SEPARATOR) {
            Some((text, rest)) => (text, Some(rest)),
            None => (body, None),
        };
        let packet = decode_text_packet(text);
        self.0 = rest.filter(|_| packet.is_ok());
        Some(packet)
    }
}

/// Encodes a text message. `data` must not contain U+001E if the frame may be sent by polling.
pub fn encode_message(data: &str) -> Frame {
    Frame::from_text_parts(&["4", data])
}

/// Returns a ping packet.
pub fn ping_frame() -> Frame {
    Frame::from_static(b"\x81\x012")
}

/// Encodes the reply to a ping that carried `data`, such as `probe`.
pub fn encode_pong(data: &str) -> Frame {
    Frame::from_text_parts(&["3", data])
}

/// Returns a close packet, which ends the session.
pub fn close_packet_frame() -> Frame {
    Frame::from_static(b"\x81\x011")
}

/// Returns a noop packet, which ends a poll without data.
pub fn noop_frame() -> Frame {
    Frame::from_static(b"\x81\x016")
}

/// Session parameters that the server sends to a new client.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Handshake<'a> {
    /// Session id for all later requests. Secret, since it grants access to the session.
    pub sid: &'a str,
    /// Transports that the client may upgrade to.
    pub upgrades: &'a [&'a str],
    /// Interval between the server's pings.
    #[serde(serialize_with = "milliseconds")]
    pub ping_interval: Duration,
    /// Time after a missed ping or pong at which the other side is considered dead.
    #[serde(serialize_with = "milliseconds")]
    pub ping_timeout: Duration,
    /// Maximum size of a request body or frame, in bytes.
    pub max_payload: usize,
}

impl Handshake<'_> {
    /// Encodes the packet that opens the session.
    pub fn encode_open_packet(&self) -> Frame {
        let json = serde_json::to_string(self).expect("strings and integers always serialize");
        Frame::from_text_parts(&["0", &json])
    }
}

fn milliseconds<S: serde::Serializer>(time: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_u64(u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::arbitrary;
    use super::*;
    use crate::poll_body::PollBody;

    fn poll_body(frames: &[Frame]) -> PollBody {
        PollBody::new(frames.iter().cloned().map(Into::into).collect())
    }

    fn encode_polling_payload(frames: &[Frame]) -> Bytes {
        poll_body(frames).into_bytes()
    }

    fn decode_all_packets(body: &str) -> Vec<Result<Packet<'_>, DecodeError>> {
        decode_polling_payload(body).collect()
    }

    #[test]
    fn decodes_every_packet_type() {
        assert_eq!(decode_text_packet("0{}"), Ok(Packet::Open("{}")));
        assert_eq!(decode_text_packet("1"), Ok(Packet::Close));
        assert_eq!(decode_text_packet("2probe"), Ok(Packet::Ping("probe")));
        assert_eq!(decode_text_packet("3"), Ok(Packet::Pong("")));
        assert_eq!(decode_text_packet("4hello"), Ok(Packet::Message("hello")));
        assert_eq!(decode_text_packet("4"), Ok(Packet::Message("")));
        assert_eq!(decode_text_packet("5"), Ok(Packet::Upgrade));
        assert_eq!(decode_text_packet("6"), Ok(Packet::Noop));
    }

    #[test]
    fn rejects_empty_or_unknown_packet() {
        assert_eq!(decode_text_packet(""), Err(DecodeError::EmptyPacket));
        for text in ["abc", "7", "€", "-1", " 4", "\u{1e}"] {
            assert_eq!(
                decode_text_packet(text),
                Err(DecodeError::UnknownEnginePacketType),
                "{text}"
            );
        }
    }

    #[test]
    fn decodes_binary_leniently() {
        let bytes = Bytes::from_static(&[1, 2, 3, 4]);
        assert_eq!(
            decode_text_packet("bAQIDBA=="),
            Ok(Packet::Binary(bytes.clone()))
        );
        for text in ["bAQIDBA", "bAQID\nBA==\n"] {
            assert_eq!(decode_text_packet(text), Ok(Packet::Binary(bytes.clone())));
        }
        assert_eq!(decode_text_packet("b"), Ok(Packet::Binary(Bytes::new())));
    }

    #[test]
    fn decodes_payload_in_order() {
        assert_eq!(
            decode_all_packets("4hello\u{1e}2\u{1e}bAQIDBA==\u{1e}4world"),
            [
                Ok(Packet::Message("hello")),
                Ok(Packet::Ping("")),
                Ok(Packet::Binary(Bytes::from_static(&[1, 2, 3, 4]))),
                Ok(Packet::Message("world")),
            ]
        );
    }

    #[test]
    fn payload_decoding_stops_at_first_error() {
        assert_eq!(decode_all_packets(""), [Err(DecodeError::EmptyPacket)]);
        assert_eq!(
            decode_all_packets("abc"),
            [Err(DecodeError::UnknownEnginePacketType)]
        );
        assert_eq!(
            decode_all_packets("2\u{1e}x\u{1e}4a"),
            [
                Ok(Packet::Ping("")),
                Err(DecodeError::UnknownEnginePacketType),
            ]
        );
        assert_eq!(
            decode_all_packets("4a\u{1e}"),
            [Ok(Packet::Message("a")), Err(DecodeError::EmptyPacket)]
        );
    }

    #[test]
    fn encodes_payload_in_order() {
        let frames = [
            encode_message("hello"),
            Frame::binary(&[1, 2, 3, 4]),
            ping_frame(),
            Frame::binary(&[]),
        ];
        assert_eq!(
            encode_polling_payload(&frames)[..],
            *b"4hello\x1ebAQIDBA==\x1e2\x1eb"
        );
        assert_eq!(encode_polling_payload(&frames[..1])[..], *b"4hello");
        assert_eq!(encode_polling_payload(&[])[..], *b"");
    }

    #[test]
    fn encodes_control_packets() {
        assert_eq!(ping_frame(), Frame::text("2"));
        assert_eq!(encode_pong("probe"), Frame::text("3probe"));
        assert_eq!(close_packet_frame(), Frame::text("1"));
        assert_eq!(noop_frame(), Frame::text("6"));
    }

    #[test]
    fn encodes_handshake() {
        let handshake = Handshake {
            sid: "lv_VI97HAXpY6yYWAAAC",
            upgrades: &["websocket"],
            ping_interval: Duration::from_millis(300),
            ping_timeout: Duration::from_millis(200),
            max_payload: 1_000_000,
        };
        assert_eq!(
            handshake.encode_open_packet(),
            Frame::text(concat!(
                r#"0{"sid":"lv_VI97HAXpY6yYWAAAC","upgrades":["websocket"],"#,
                r#""pingInterval":300,"pingTimeout":200,"maxPayload":1000000}"#,
            ))
        );
        let last = Handshake {
            upgrades: &[],
            ..handshake
        };
        assert!(
            last.encode_open_packet()
                .payload()
                .starts_with(br#"0{"sid":"lv_VI97HAXpY6yYWAAAC","upgrades":[],"pingInterval""#)
        );
    }

    /// Frames that a polling payload can carry: text without the separator, or binary data.
    fn polling_frames_strategy() -> impl Strategy<Value = Vec<Frame>> {
        prop::collection::vec(
            prop_oneof![
                "[^\u{1e}]{0,40}".prop_map(|data| encode_message(&data)),
                prop::collection::vec(any::<u8>(), 0..40).prop_map(|data| Frame::binary(&data)),
            ],
            1..20,
        )
    }

    proptest! {
        #[test]
        fn payload_round_trips(frames in polling_frames_strategy()) {
            let body = encode_polling_payload(&frames);
            let lens = frames.chunks(1).map(|it| poll_body(it).remaining_bytes()).sum::<usize>();
            prop_assert_eq!(body.len(), lens + frames.len() - 1);

            let read: Vec<Frame> = decode_polling_payload(std::str::from_utf8(&body).unwrap())
                .map(|packet| match packet.unwrap() {
                    Packet::Message(data) => encode_message(data),
                    Packet::Binary(data) => Frame::binary(&data),
                    other => panic!("{other:?} was never written"),
                })
                .collect();
            prop_assert_eq!(read, frames);
        }

        #[test]
        fn any_text_decodes_or_ends_in_one_error(text in arbitrary::packet_like_text_strategy()) {
            let packets = decode_all_packets(&text);
            let errors = packets.iter().filter(|packet| packet.is_err()).count();
            prop_assert!(errors == 0 || (errors == 1 && packets.last().unwrap().is_err()));
            prop_assert!(errors == 1 || packets.len() == text.split(PACKET_SEPARATOR).count());
        }
    }
}
