//! PURE: the frames of a stream connection.
//!
//! A WebSocket message holds whole frames. Each has its type in one byte, then the stream id and a
//! number in four big-endian bytes each. In `data`, the number is the length of the payload that
//! follows.

const HEADER_BYTES: usize = 9;

const OPEN: u8 = 1;
const DATA: u8 = 2;
const CREDIT: u8 = 3;
const END: u8 = 4;
const CLOSE: u8 = 5;

/// What a frame does to its stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Frame<'a> {
    /// The server creates the stream.
    Open,
    /// The next bytes of the stream.
    Data(&'a [u8]),
    /// The sender accepts this many more bytes.
    Credit(u32),
    /// The sender has no more data.
    End,
    /// The server has forgotten the stream.
    Close,
}

/// A violation of the stream protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum StreamError {
    #[error("a frame is truncated")]
    Truncated,
    #[error("unknown frame type {0}")]
    UnknownType(u8),
    #[error("stream {0} is already open")]
    AlreadyOpen(u32),
    #[error("stream {0} has exceeded its credit")]
    CreditExceeded(u32),
}

impl<'a> Frame<'a> {
    /// Encodes the frame for stream `id`. A payload must be shorter than 4 GiB.
    pub(super) fn encode(self, id: u32) -> Vec<u8> {
        let (kind, number, payload): (u8, u32, &[u8]) = match self {
            Self::Open => (OPEN, 0, &[]),
            Self::Data(payload) => (DATA, payload.len() as u32, payload),
            Self::Credit(bytes) => (CREDIT, bytes, &[]),
            Self::End => (END, 0, &[]),
            Self::Close => (CLOSE, 0, &[]),
        };
        [
            &[kind][..],
            &id.to_be_bytes(),
            &number.to_be_bytes(),
            payload,
        ]
        .concat()
    }

    /// Removes the first frame from `bytes`, and returns it with its stream id.
    pub(super) fn take(bytes: &mut &'a [u8]) -> Result<(u32, Self), StreamError> {
        let (header, rest) = bytes
            .split_first_chunk::<HEADER_BYTES>()
            .ok_or(StreamError::Truncated)?;
        *bytes = rest;
        let id = u32::from_be_bytes([header[1], header[2], header[3], header[4]]);
        let number = u32::from_be_bytes([header[5], header[6], header[7], header[8]]);
        let frame = match header[0] {
            OPEN => Self::Open,
            DATA => {
                let payload = bytes.split_off(..number as usize);
                Self::Data(payload.ok_or(StreamError::Truncated)?)
            }
            CREDIT => Self::Credit(number),
            END => Self::End,
            CLOSE => Self::Close,
            other => return Err(StreamError::UnknownType(other)),
        };
        Ok((id, frame))
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    proptest! {
        #[test]
        fn frames_round_trip(
            parts in vec((any::<u32>(), 0..5_usize, any::<u32>(), vec(any::<u8>(), 0..20)), 0..8),
        ) {
            let frames: Vec<_> = parts.iter().map(|(id, kind, credit, payload)| {
                let (data, credit) = (Frame::Data(payload), Frame::Credit(*credit));
                (*id, [Frame::Open, data, credit, Frame::End, Frame::Close][*kind])
            }).collect();
            let message: Vec<u8> = frames.iter().flat_map(|(id, it)| it.encode(*id)).collect();
            let mut rest = &message[..];
            for frame in frames {
                prop_assert_eq!(Frame::take(&mut rest), Ok(frame));
            }
            prop_assert!(rest.is_empty());
        }

        #[test]
        fn truncated_frame_is_an_error(payload in vec(any::<u8>(), 0..20), cut: prop::sample::Index) {
            let bytes = Frame::Data(&payload).encode(1);
            let mut prefix = &bytes[..cut.index(bytes.len())];
            prop_assert_eq!(Frame::take(&mut prefix), Err(StreamError::Truncated));
        }

        #[test]
        fn any_bytes_make_progress_or_fail(bytes in vec(prop_oneof![0..6_u8, any::<u8>()], 0..60)) {
            let mut rest = &bytes[..];
            let mut before = rest.len();
            while Frame::take(&mut rest).is_ok() {
                prop_assert!(rest.len() + HEADER_BYTES <= before);
                before = rest.len();
            }
        }
    }
}
