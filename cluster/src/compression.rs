//! PURE: compresses messages between nodes with DEFLATE.

use std::io::{self, Read};

use flate2::{
    Compression,
    bufread::{DeflateDecoder, DeflateEncoder},
};

/// Size from which a message is compressed: a gossip digest of about ten nodes.
const MIN_COMPRESSED_BYTES: usize = 512;

/// Returns the compressed message, or `None` if it is better sent as it is.
pub fn compress(message: &[u8]) -> Option<Vec<u8>> {
    if message.len() < MIN_COMPRESSED_BYTES {
        return None;
    }
    let mut compressed = Vec::new();
    let mut encoder = DeflateEncoder::new(message, Compression::default());
    encoder.read_to_end(&mut compressed).ok()?;
    (compressed.len() < message.len()).then_some(compressed)
}

/// Returns the original message. Fails if it is corrupt or larger than `max_bytes`.
pub fn decompress(compressed: &[u8], max_bytes: usize) -> io::Result<Vec<u8>> {
    let mut message = Vec::new();
    let mut decoder = DeflateDecoder::new(compressed).take(max_bytes as u64 + 1);
    if decoder.read_to_end(&mut message)? > max_bytes {
        return Err(io::Error::other(
            "a compressed message exceeds the size limit",
        ));
    }
    Ok(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_BYTES: usize = 64 << 10;

    #[test]
    fn only_large_messages_are_compressed() {
        assert_eq!(compress(&[7; MIN_COMPRESSED_BYTES - 1]), None);
        let message = [7; MAX_BYTES];
        assert_eq!(
            decompress(&compress(&message).unwrap(), MAX_BYTES).unwrap(),
            message
        );
    }

    #[test]
    fn oversized_or_corrupt_message_is_rejected() {
        assert!(decompress(&compress(&[7; MAX_BYTES + 1]).unwrap(), MAX_BYTES).is_err());
        assert!(decompress(&[0xff; 20], MAX_BYTES).is_err());
    }
}
