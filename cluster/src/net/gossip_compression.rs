//! PURE: compresses gossip messages with DEFLATE.
//!
//! Every message has a digest of about 50 bytes per node, and its entries differ in few bytes.

use std::io::{self, Read};

use flate2::{
    Compression,
    bufread::{DeflateDecoder, DeflateEncoder},
};

use super::stream::MAX_GOSSIP_BYTES;

/// Size from which a message is compressed: a digest of about ten nodes.
const MIN_COMPRESSED_BYTES: usize = 512;

/// Returns the compressed message, or `None` if it is better sent as it is.
pub(crate) fn compress(message: &[u8]) -> Option<Vec<u8>> {
    if message.len() < MIN_COMPRESSED_BYTES {
        return None;
    }
    let mut compressed = Vec::new();
    let mut encoder = DeflateEncoder::new(message, Compression::default());
    encoder.read_to_end(&mut compressed).ok()?;
    (compressed.len() < message.len()).then_some(compressed)
}

/// Returns the original message. Fails if it is corrupt or too large.
pub(super) fn decompress(compressed: &[u8]) -> io::Result<Vec<u8>> {
    let mut message = Vec::new();
    let mut decoder = DeflateDecoder::new(compressed).take(MAX_GOSSIP_BYTES as u64 + 1);
    match decoder.read_to_end(&mut message)? {
        0..=MAX_GOSSIP_BYTES => Ok(message),
        _ => Err(io::Error::other("a gossip message exceeds the size limit")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_messages_are_compressed() {
        assert_eq!(compress(&[7; MIN_COMPRESSED_BYTES - 1]), None);
        let message = [7; MAX_GOSSIP_BYTES];
        assert_eq!(decompress(&compress(&message).unwrap()).unwrap(), message);
    }

    #[test]
    fn oversized_or_corrupt_message_is_rejected() {
        assert!(decompress(&compress(&[7; MAX_GOSSIP_BYTES + 1]).unwrap()).is_err());
        assert!(decompress(&[0xff; 20]).is_err());
    }
}
