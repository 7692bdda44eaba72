//! PURE: converts between Engine.IO's WebTransport framing and WebSocket frames. Both encode the
//! payload length in the same way. The client side is `createPacketDecoderStream` in
//! `engine.io-parser` 5.2.

use serde::Deserialize;

/// First byte of an unfragmented WebSocket text, binary or close frame.
const WS_TEXT_FIRST_BYTE: u8 = 0x81;
const WS_BINARY_FIRST_BYTE: u8 = 0x82;
const WS_CLOSE_FIRST_BYTE: u8 = 0x88;
/// WebSocket clients must mask their frames. A mask of zeros leaves the payload unchanged.
const WS_MASK_BIT: u8 = 0x80;
const ZERO_MASK: [u8; 4] = [0; 4];
/// Flag in the first byte of a WebTransport packet that marks it as binary.
const BINARY_FLAG: u8 = 0x80;

/// Maximum size of a client's first packet, which holds at most a `sid`.
const MAX_OPEN_PACKET_BYTES: u64 = 1024;

/// Error for client data that is not valid Engine.IO framing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed Engine.IO packet")]
pub(super) struct MalformedPacket;

/// Decodes a length from the low seven bits of `first` and the bytes in `more`. Returns it with the
/// number of bytes used from `more`, or `None` if they have not all arrived.
fn parse_payload_length(first: u8, more: &[u8]) -> Option<(u64, usize)> {
    match first & 0x7f {
        126 => Some((u16::from_be_bytes(*more.first_chunk()?).into(), 2)),
        127 => Some((u64::from_be_bytes(*more.first_chunk()?), 8)),
        short => Some((short.into(), 0)),
    }
}

/// The first packet that a WebTransport client sends.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub(super) struct OpenPacket {
    /// The connection to upgrade, or `None` for a new connection.
    pub(super) sid: Option<String>,
}

impl OpenPacket {
    /// Parses the open packet and returns it with its length, or `None` if it is incomplete.
    pub(super) fn parse(bytes: &[u8]) -> Result<Option<(Self, usize)>, MalformedPacket> {
        let Some((first, rest)) = bytes.split_first() else {
            return Ok(None);
        };
        let Some((len, more)) = parse_payload_length(*first, rest) else {
            return Ok(None);
        };
        if first & BINARY_FLAG != 0 || len == 0 || len > MAX_OPEN_PACKET_BYTES {
            return Err(MalformedPacket);
        }
        let Some(packet) = rest[more..].get(..len as usize) else {
            return Ok(None);
        };
        let opening = match packet.strip_prefix(b"0").ok_or(MalformedPacket)? {
            [] => Self::default(),
            data => serde_json::from_slice(data).map_err(|_| MalformedPacket)?,
        };
        Ok(Some((opening, 1 + more + packet.len())))
    }
}

/// Converts a client's WebTransport packets to WebSocket frames, incrementally.
#[derive(Debug, Default)]
pub(super) struct InboundTranscoder {
    /// Bytes of the current header received so far.
    partial_header: Vec<u8>,
    /// Payload bytes remaining in the current packet.
    remaining_payload_bytes: u64,
}

impl InboundTranscoder {
    /// Converts the next input bytes and appends the result to `out`.
    pub(super) fn transcode(
        &mut self,
        mut bytes: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), MalformedPacket> {
        loop {
            out.extend_from_slice(take_payload_bytes(
                &mut self.remaining_payload_bytes,
                &mut bytes,
            ));
            let Some((next, rest)) = bytes.split_first() else {
                return Ok(());
            };
            bytes = rest;
            self.partial_header.push(*next);
            let first = self.partial_header[0];
            let Some((len, _)) = parse_payload_length(first, &self.partial_header[1..]) else {
                continue;
            };
            if len == 0 {
                return Err(MalformedPacket);
            }
            out.push(if first & BINARY_FLAG == 0 {
                WS_TEXT_FIRST_BYTE
            } else {
                WS_BINARY_FIRST_BYTE
            });
            out.push(WS_MASK_BIT | first & 0x7f);
            out.extend_from_slice(&self.partial_header[1..]);
            out.extend_from_slice(&ZERO_MASK);
            self.partial_header.clear();
            self.remaining_payload_bytes = len;
        }
    }
}

/// Converts the shard's WebSocket frames to WebTransport packets, incrementally.
#[derive(Debug, Default)]
pub(super) struct OutboundTranscoder {
    partial_header: Vec<u8>,
    remaining_payload_bytes: u64,
    /// Payload of the close frame, once it has started: a two-byte code followed by the reason.
    close_frame_payload: Option<Vec<u8>>,
}

impl OutboundTranscoder {
    /// Converts the next input bytes and appends the result to `out`. Ignores input after the close
    /// frame.
    pub(super) fn transcode(&mut self, mut bytes: &[u8], out: &mut Vec<u8>) {
        loop {
            let payload = take_payload_bytes(&mut self.remaining_payload_bytes, &mut bytes);
            match &mut self.close_frame_payload {
                Some(close_payload) => close_payload.extend_from_slice(payload),
                None => out.extend_from_slice(payload),
            }
            let Some((next, rest)) = bytes.split_first().filter(|_| !self.is_closed()) else {
                return;
            };
            bytes = rest;
            self.partial_header.push(*next);
            let [kind, first, more @ ..] = &self.partial_header[..] else {
                continue;
            };
            let Some((len, _)) = parse_payload_length(*first, more) else {
                continue;
            };
            match *kind {
                WS_CLOSE_FIRST_BYTE => self.close_frame_payload = Some(Vec::new()),
                kind => {
                    let bytes = if kind == WS_BINARY_FIRST_BYTE {
                        BINARY_FLAG
                    } else {
                        0
                    };
                    out.push(bytes | first);
                    out.extend_from_slice(more);
                }
            }
            self.partial_header.clear();
            self.remaining_payload_bytes = len;
        }
    }

    /// Returns whether a complete close frame has been received.
    pub(super) fn is_closed(&self) -> bool {
        self.close_frame_payload.is_some() && self.remaining_payload_bytes == 0
    }

    /// Returns the close code and reason.
    pub(super) fn close_status(&self) -> (u16, &[u8]) {
        /// Code for a connection that ended without a close frame (RFC 6455, section 7.4.1).
        const ABNORMAL_CLOSURE_CODE: u16 = 1006;
        let close_payload = self.close_frame_payload.as_deref().unwrap_or_default();
        match close_payload.split_first_chunk() {
            Some((code, reason)) => (u16::from_be_bytes(*code), reason),
            None => (ABNORMAL_CLOSURE_CODE, &[]),
        }
    }
}

/// Splits up to `remaining` payload bytes off the front of `bytes`, and updates both.
fn take_payload_bytes<'b>(remaining: &mut u64, bytes: &mut &'b [u8]) -> &'b [u8] {
    let len = bytes
        .len()
        .min(usize::try_from(*remaining).unwrap_or(usize::MAX));
    let (payload, rest) = bytes.split_at(len);
    *bytes = rest;
    *remaining -= len as u64;
    payload
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop_assert_eq, proptest};
    use tidings_test_support::assert_memory_bound;

    use super::*;

    /// Encodes a packet as `createPacketEncoderStream` does.
    fn encode_packet(is_binary: bool, payload: &[u8]) -> Vec<u8> {
        let flag = if is_binary { 0x80 } else { 0 };
        let mut packet = match payload.len() {
            len @ ..126 => vec![flag | len as u8],
            len @ ..65_536 => [&[flag | 126][..], &(len as u16).to_be_bytes()].concat(),
            len => [&[flag | 127][..], &(len as u64).to_be_bytes()].concat(),
        };
        packet.extend_from_slice(payload);
        packet
    }

    /// Calls `take` with successive chunks of `len` bytes.
    fn for_each_chunk(bytes: &[u8], len: usize, mut take: impl FnMut(&[u8])) {
        bytes.chunks(len).for_each(&mut take);
    }

    #[test]
    fn parses_open_packet() {
        let new = [encode_packet(false, b"0"), b"more".to_vec()].concat();
        assert_eq!(
            OpenPacket::parse(&new),
            Ok(Some((OpenPacket::default(), 2)))
        );
        let known = encode_packet(false, br#"0{"sid":"abc"}"#);
        let sid = Some("abc".to_owned());
        assert_eq!(
            OpenPacket::parse(&known),
            Ok(Some((OpenPacket { sid }, known.len())))
        );
        for part in 0..known.len() {
            assert_eq!(OpenPacket::parse(&known[..part]), Ok(None));
        }
        for invalid in [
            encode_packet(true, b"0"),
            encode_packet(false, b""),
            encode_packet(false, b"2"),
            encode_packet(false, b"0{"),
            encode_packet(false, &[b'0'; 1025]),
        ] {
            assert_eq!(OpenPacket::parse(&invalid), Err(MalformedPacket));
        }
    }

    #[test]
    fn close_frame_yields_code_and_reason() {
        let mut out = Vec::new();
        let mut outbound = OutboundTranscoder::default();
        outbound.transcode(b"\x81\x012\x88\x05\x03\xe9bye\x81\x013", &mut out);
        assert_eq!((&out[..], outbound.is_closed()), (&b"\x012"[..], true));
        assert_eq!(outbound.close_status(), (1001, &b"bye"[..]));
        assert_eq!(
            OutboundTranscoder::default().close_status(),
            (1006, &b""[..])
        );
    }

    #[test]
    fn rejects_empty_packet() {
        assert_eq!(
            InboundTranscoder::default().transcode(&[0], &mut Vec::new()),
            Err(MalformedPacket)
        );
    }

    proptest! {
        #[test]
        fn packets_round_trip_in_any_chunking(
            packets in proptest::collection::vec((any::<bool>(), 1usize..70_000), 1..5),
            len in 1usize..5_000,
        ) {
            let sent: Vec<u8> = packets
                .iter()
                .flat_map(|(is_binary, size)| encode_packet(*is_binary, &vec![7; *size]))
                .collect();
            let (mut inbound, mut masked) = (InboundTranscoder::default(), Vec::new());
            for_each_chunk(&sent, len, |chunk| inbound.transcode(chunk, &mut masked).unwrap());
            // Unmask the frames, since a server's frames have no mask.
            let mut plain = Vec::new();
            let mut rest = &masked[..];
            while let [kind, first, more @ ..] = rest {
                let (size, more_len) = parse_payload_length(*first, more).unwrap();
                assert_eq!(more[more_len..][..4], ZERO_MASK);
                plain.extend([&[*kind, first & 0x7f], &more[..more_len]].concat());
                let (payload, after) = more[more_len + 4..].split_at(size as usize);
                plain.extend_from_slice(payload);
                rest = after;
            }
            let (mut outbound, mut back) = (OutboundTranscoder::default(), Vec::new());
            for_each_chunk(&plain, len, |chunk| outbound.transcode(chunk, &mut back));
            prop_assert_eq!(back, sent);
        }

        #[test]
        fn memory_is_bounded_for_any_input(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            assert_memory_bound(20, &bytes, || {
                let mut out = Vec::new();
                let opened = OpenPacket::parse(&bytes).is_ok();
                let passed = InboundTranscoder::default().transcode(&bytes, &mut out).is_ok();
                OutboundTranscoder::default().transcode(&bytes, &mut out);
                opened && passed
            });
        }
    }
}
