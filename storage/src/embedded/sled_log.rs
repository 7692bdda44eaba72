//! PURE: decodes the log and blobs of sled 0.34.7, as written by its `pagecache/logger.rs`,
//! `pagecache/blob_io.rs` and `serialization.rs`.
//!
//! The log is a sequence of segments, which the file holds in any order. A log sequence number
//! (LSN) is a byte offset in that sequence. A message above 128 KiB is stored as a *blob*: a file
//! that is named after the message's LSN, and to which the log only points.

use bytes::Buf;

pub(crate) const SEGMENT_BYTES: u64 = 512 << 10;
pub(crate) const SEGMENT_HEADER_BYTES: usize = 20;

/// Space that a segment must have left for another message to start in it.
pub(crate) const MAX_MESSAGE_HEADER_BYTES: u64 = 32;

// Values of sled's `MessageKind`.
const CAP: u8 = 2;
const FREE: u8 = 4;
const BLOB_META: u8 = 7;
const BLOB_NODE: u8 = 9;
const BLOB_LINK: u8 = 11;

/// Header of a log segment.
pub(crate) struct SegmentHeader {
    pub(crate) lsn: u64,
    /// Last LSN that sled had written when it began this segment.
    pub(crate) stable_lsn: u64,
}

/// Entry of the log, without its payload.
pub(crate) struct Message {
    kind: u8,
    pub(crate) page_id: u64,
    pub(crate) blob_id: Option<u64>,
    /// Length in the log, including the header.
    pub(crate) length: u64,
}

impl SegmentHeader {
    /// Decodes a header. Returns `None` if it is invalid.
    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        if bytes.try_get_u32_le().ok()? != !crc32fast::hash(bytes) {
            return None;
        }
        let mut read_lsn = || u64::try_from(bytes.try_get_i64_le().ok()? ^ i64::MAX).ok();
        Some(Self {
            lsn: read_lsn()?,
            // The first segment has -1.
            stable_lsn: read_lsn().unwrap_or(0),
        })
    }
}

impl Message {
    /// Decodes the message at the start of `bytes`. Returns `None` if it is invalid, or is left
    /// over from another segment than that of `lsn`.
    pub(crate) fn decode(bytes: &[u8], lsn: u64) -> Option<Self> {
        let mut rest = bytes;
        let checksum = rest.try_get_u32_le().ok()?;
        let kind = rest.try_get_u8().ok()?;
        let payload_length = usize::try_from(read_varint(&mut rest)?).ok()?;
        let segment_number = read_varint(&mut rest)?;
        let page_id = read_varint(&mut rest)?;
        let header = &bytes[..bytes.len() - rest.len()];
        let mut payload = rest.get(..payload_length)?;
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(payload);
        hasher.update(&header[size_of_val(&checksum)..]);
        if checksum != !hasher.finalize() || segment_number != lsn / SEGMENT_BYTES {
            return None;
        }
        let blob_id = match kind {
            BLOB_META | BLOB_NODE | BLOB_LINK => Some(payload.try_get_u64_le().ok()?),
            _ => None,
        };
        Some(Self {
            kind,
            page_id,
            blob_id,
            length: (header.len() + payload_length) as u64,
        })
    }

    /// Returns whether the message pads the rest of its segment.
    pub(crate) fn is_padding(&self) -> bool {
        self.kind == CAP
    }

    /// Returns whether the message supersedes all earlier ones of its page.
    pub(crate) fn is_page_replacement(&self) -> bool {
        (FREE..=BLOB_NODE).contains(&self.kind)
    }
}

/// Returns whether a blob's contents match its checksum.
pub(crate) fn is_intact_blob(mut blob: &[u8]) -> bool {
    let checksum = blob.try_get_u32_le().ok();
    !blob.is_empty() && checksum == Some(crc32fast::hash(blob))
}

/// Returns the first LSN of the segment that contains `lsn`.
pub(crate) fn segment_start(lsn: u64) -> u64 {
    lsn - lsn % SEGMENT_BYTES
}

fn read_varint(bytes: &mut &[u8]) -> Option<u64> {
    let first = u64::from(bytes.try_get_u8().ok()?);
    Some(match first {
        0..=240 => first,
        241..=248 => 240 + 256 * (first - 241) + bytes.try_get_uint(1).ok()?,
        249 => 2288 + bytes.try_get_uint(2).ok()?,
        _ => bytes.try_get_uint_le(first as usize - 247).ok()?,
    })
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::any, proptest};

    use super::*;

    proptest! {
        #[test]
        fn arbitrary_bytes_are_rejected(bytes in vec(any::<u8>(), 0..64)) {
            assert!(SegmentHeader::decode(&bytes).is_none());
            assert!(Message::decode(&bytes, 0).is_none());
            assert!(!is_intact_blob(&bytes));
        }

        #[test]
        fn varints_of_sled_are_decoded(bits in any::<u64>(), shift in 0..64) {
            let number: u64 = bits >> shift;
            let bytes = sled::Serialize::serialize(&number);
            assert_eq!(read_varint(&mut &bytes[..]), Some(number));
        }
    }
}
