//! Decompresses a client's WebSocket message (RFC 7692, section 7.2.2).

use std::cell::RefCell;

use flate2::{Decompress, FlushDecompress, Status};

use super::deflate::{FINAL_BLOCK, SYNC_MARKER};

/// Minimum growth of the output buffer.
const MIN_GROWTH_BYTES: usize = 256;

thread_local! {
    /// Allocated at first use. Its window is the largest, so it suits every client's.
    static DECOMPRESSOR: RefCell<Decompress> = RefCell::new(Decompress::new(false));
}

/// Error from decompressing a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InflateError {
    /// The output exceeds the limit.
    #[error("message is too large once decompressed")]
    TooLarge,
    /// The data is damaged or truncated, or refers to an earlier message.
    #[error("message is not valid DEFLATE data")]
    InvalidData,
}

/// Decompresses the payload of a message. Stops as soon as the output exceeds `limit` bytes.
pub(crate) fn inflate_message(payload: &[u8], limit: usize) -> Result<Vec<u8>, InflateError> {
    let mut output = Vec::new();
    if payload.is_empty() {
        return Ok(output);
    }
    DECOMPRESSOR.with_borrow_mut(|decompressor| {
        decompressor.reset(false);
        // The sender removed the marker. The final block ends the stream only if it follows a
        // complete block, which detects truncation.
        for input in [payload, &SYNC_MARKER, &FINAL_BLOCK] {
            if inflate_part(decompressor, input, limit, &mut output)? {
                return Ok(output);
            }
        }
        Err(InflateError::InvalidData)
    })
}

/// Decompresses all of `input`. Returns whether it ended with a final block.
fn inflate_part(
    decompressor: &mut Decompress,
    mut input: &[u8],
    limit: usize,
    output: &mut Vec<u8>,
) -> Result<bool, InflateError> {
    loop {
        if output.len() == output.capacity() {
            let wanted = output.len().max(4 * input.len()).max(MIN_GROWTH_BYTES);
            // One byte over the limit is enough to detect an oversized message.
            output.reserve_exact(wanted.min((limit - output.len()).saturating_add(1)));
        }
        let (read_before, len_before) = (decompressor.total_in(), output.len());
        let status = decompressor
            .decompress_vec(input, output, FlushDecompress::None)
            .map_err(|_| InflateError::InvalidData)?;
        let read = (decompressor.total_in() - read_before) as usize;
        input = &input[read..];
        if output.len() > limit {
            return Err(InflateError::TooLarge);
        }
        match status {
            Status::StreamEnd if input.is_empty() => return Ok(true),
            // More blocks may follow a final one (section 7.2.3.4).
            Status::StreamEnd => decompressor.reset(false),
            _ if input.is_empty() && output.len() < output.capacity() => return Ok(false),
            _ if read == 0 && output.len() == len_before => return Err(InflateError::InvalidData),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Strategy, any, prop_assert, prop_assert_eq, proptest};
    use tidings_test_support::{assert_memory_bound, with_random_mutations};

    use super::{super::deflate::append_compressed, *};

    /// "Hello" from RFC 7692, section 7.2.3.1.
    const HELLO: &[u8] = b"\xf2\x48\xcd\xc9\xc9\x07\x00";

    fn deflate_message(input: &[u8]) -> Vec<u8> {
        let mut output = Vec::new();
        append_compressed(input, &mut output);
        output.strip_suffix(&SYNC_MARKER).unwrap().to_vec()
    }

    #[test]
    fn inflates_the_examples_of_rfc_7692() {
        for (section, payload) in [
            ("7.2.3.1", HELLO),
            ("7.2.3.3", b"\x00\x05\x00\xfa\xffHello\x00"),
            ("7.2.3.4", b"\xf3\x48\xcd\xc9\xc9\x07\x00\x00"),
            ("7.2.3.4, unpadded", b"\xf3\x48\xcd\xc9\xc9\x07\x00"),
            (
                "7.2.3.5",
                b"\xf2\x48\x05\x00\x00\x00\xff\xff\xca\xc9\xc9\x07\x00",
            ),
        ] {
            assert_eq!(inflate_message(payload, 5).unwrap(), b"Hello", "{section}");
        }
        assert_eq!(inflate_message(b"\x00", 5).unwrap(), b"");
        assert_eq!(inflate_message(b"", 5).unwrap(), b"");
    }

    /// The second message of section 7.2.3.2 would copy from another client's message.
    #[test]
    fn message_cannot_refer_to_an_earlier_one() {
        inflate_message(HELLO, 5).unwrap();
        let second = inflate_message(b"\xf2\x00\x11\x00\x00", 5);
        assert_eq!(second, Err(InflateError::InvalidData));
        assert_eq!(inflate_message(HELLO, 5).unwrap(), b"Hello");
    }

    #[test]
    fn truncated_message_is_rejected() {
        let truncated = inflate_message(b"\x00\x40\x00\xbf\xffHello", 100);
        assert_eq!(truncated, Err(InflateError::InvalidData));
    }

    #[test]
    fn bomb_allocates_no_more_than_the_limit() {
        let bomb = deflate_message(&vec![0; 8 << 20]);
        inflate_message(HELLO, 5).unwrap();
        let result = assert_memory_bound(3, &[0; 100_000], || inflate_message(&bomb, 100_000));
        assert_eq!(result, Err(InflateError::TooLarge));
    }

    proptest! {
        #[test]
        fn round_trips_up_to_exactly_the_limit(
            part in proptest::collection::vec(any::<u8>(), 1..600),
            repeats in 1..20_usize,
        ) {
            let input = part.repeat(repeats);
            let payload = deflate_message(&input);
            prop_assert_eq!(inflate_message(&payload, input.len() - 1), Err(InflateError::TooLarge));
            prop_assert_eq!(inflate_message(&payload, input.len()), Ok(input));
        }

        #[test]
        fn damaged_input_never_panics_or_exceeds_the_limit(
            payload in with_random_mutations("[ab]{0,400}".prop_map(|it| deflate_message(it.as_bytes()))),
            limit in 0..500_usize,
        ) {
            let output = inflate_message(&payload, limit).unwrap_or_default();
            prop_assert!(output.len() <= limit);
        }
    }
}
