//! Zero-copy WebSocket framing for a client (RFC 6455, section 5).

use anyhow::{Result, ensure};

/// First byte (FIN and opcode) of each kind of unfragmented frame.
pub(crate) const TEXT_FRAME_TYPE: u8 = 0x81;
pub(crate) const COMPRESSED_TEXT_FRAME_TYPE: u8 = 0xc1;
pub(crate) const CLOSE_FRAME_TYPE: u8 = 0x88;
pub(crate) const PING_FRAME_TYPE: u8 = 0x89;
pub(crate) const PONG_FRAME_TYPE: u8 = 0x8a;
/// Masking key, which every client frame needs. It is fixed so that frames can be compared.
const MASKING_KEY: [u8; 4] = [0x6b, 0x1d, 0xa4, 0x92];
/// Maximum payload size accepted from the server.
const MAX_PAYLOAD_BYTES: usize = 16 << 20;

/// Decodes the frame at the start of `input`. Returns its first byte, payload and total length, or
/// `None` if it is incomplete.
///
/// Fragmented messages are not supported: no server under test fragments small messages.
pub(crate) fn decode(input: &[u8], allows_deflate: bool) -> Result<Option<(u8, &[u8], usize)>> {
    let &[kind, length, ref rest @ ..] = input else {
        return Ok(None);
    };
    let is_supported = match kind {
        TEXT_FRAME_TYPE | CLOSE_FRAME_TYPE | PING_FRAME_TYPE | PONG_FRAME_TYPE => true,
        COMPRESSED_TEXT_FRAME_TYPE => allows_deflate,
        _ => false,
    };
    ensure!(
        is_supported && length & 0x80 == 0,
        "the server sent a frame that begins with {kind:#04x} {length:#04x}"
    );
    let found = match length {
        126 => rest
            .first_chunk()
            .map(|bytes| (u16::from_be_bytes(*bytes).into(), 4)),
        127 => rest
            .first_chunk()
            .map(|bytes| (u64::from_be_bytes(*bytes) as usize, 10)),
        short => Some((usize::from(short), 2)),
    };
    let Some((length, head)) = found else {
        return Ok(None);
    };
    ensure!(
        length <= MAX_PAYLOAD_BYTES,
        "the server sent a frame of {length} bytes"
    );
    let payload = input.get(head..head + length);
    Ok(payload.map(|payload| (kind, payload, head + length)))
}

/// Appends a masked frame.
pub(crate) fn encode(kind: u8, payload: &[u8], out: &mut Vec<u8>) {
    out.push(kind);
    match payload.len() {
        short @ 0..126 => out.push(0x80 | short as u8),
        medium @ 126..0x1_0000 => {
            out.push(0x80 | 126);
            out.extend_from_slice(&(medium as u16).to_be_bytes());
        }
        long => {
            out.push(0x80 | 127);
            out.extend_from_slice(&(long as u64).to_be_bytes());
        }
    }
    out.extend_from_slice(&MASKING_KEY);
    let mask = MASKING_KEY.iter().cycle();
    out.extend(payload.iter().zip(mask).map(|(byte, mask)| byte ^ mask));
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::any, prop_assert, prop_assert_eq, proptest};

    use super::*;

    /// Converts a client frame to a server frame by removing the mask.
    fn unmask_frame(masked: &[u8]) -> Vec<u8> {
        let head = match masked[1] & 0x7f {
            126 => 4,
            127 => 10,
            _ => 2,
        };
        let mut bytes = masked[..head].to_vec();
        bytes[1] &= 0x7f;
        let masked = masked[head + 4..].iter().zip(MASKING_KEY.iter().cycle());
        bytes.extend(masked.map(|(byte, mask)| byte ^ mask));
        bytes
    }

    #[test]
    fn rejects_invalid_server_frames() {
        for bad in [
            &[0x01, 0][..],
            &[0xc1, 0],
            &[0x81, 0x80],
            &[0x81, 127, 0, 0, 0, 1, 0, 0, 0, 0],
        ] {
            assert!(decode(bad, false).is_err(), "{bad:?}");
        }
    }

    proptest! {
        #[test]
        fn round_trip_at_every_length(length in 0usize..70_000, next in vec(any::<u8>(), 0..4)) {
            let text = "q".repeat(length);
            let mut out = Vec::new();
            encode(TEXT_FRAME_TYPE, text.as_bytes(), &mut out);
            let mut bytes = unmask_frame(&out);
            let frame_len = bytes.len();
            prop_assert_eq!(decode(&bytes[..frame_len - 1], false).unwrap(), None);
            bytes.extend(next);
            prop_assert_eq!(decode(&bytes, false).unwrap(), Some((TEXT_FRAME_TYPE, text.as_bytes(), frame_len)));
        }

        #[test]
        fn decode_never_panics_or_reads_past_input(bytes in vec(any::<u8>(), 0..300)) {
            if let Ok(Some((_, payload, used))) = decode(&bytes, true) {
                prop_assert!(used <= bytes.len() && payload.len() < used);
            }
        }
    }
}
