//! PURE: the journal's record format.
//!
//! A segment starts with [`MAGIC`], followed by records. A record consists of the length of its
//! body (4 bytes, big-endian), the CRC-32 of that length and the body (4 bytes), and the body: a
//! list of writes that are applied atomically. A write consists of its table id (1 byte), the key
//! length (2 bytes), the value length (4 bytes, [`TOMBSTONE_LENGTH_MARKER`] for a deletion), the
//! key and the value. If the table id has [`HAS_TAIL_FLAG`], the offset and the length of a
//! [tail](super::tails) (4 bytes each) precede the key.

use bytes::{Buf, BufMut};
use tidings_codec::Decode;

use crate::codec::MAX_VALUE_BYTES;

/// First bytes of every segment, which identify the file type.
pub(crate) const MAGIC: &[u8; 8] = b"tdjrnl1\n";

/// Size of a record's length and checksum.
pub(crate) const RECORD_HEADER_LEN: usize = 8;

/// Size of a write's table id and two lengths.
const ROW_WRITE_HEADER_LEN: usize = 7;

/// Value length that marks a deletion.
const TOMBSTONE_LENGTH_MARKER: u32 = u32::MAX;

/// Maximum key length, which must fit in two bytes.
const MAX_KEY_BYTES: usize = u16::MAX as usize;

/// Table id of the writes whose value is a tail. They have no key, and are not indexed.
pub(super) const TAILS_TABLE_ID: u8 = 0x7f;
/// Bit in the table id of a write that has a [`TailRef`].
const HAS_TAIL_FLAG: u8 = 0x80;
const TAIL_REF_LEN: usize = 8;

/// Location of a tail in the segment of the write that refers to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct TailRef {
    pub(super) offset: u32,
    pub(super) length: u32,
}

/// A write or deletion of one row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RowWrite<'a> {
    /// The table's id.
    pub(crate) table_id: u8,
    pub(crate) key: &'a [u8],
    /// The new value, or `None` to delete the row.
    pub(crate) value: Option<&'a [u8]>,
    /// The tail with which `value` continues.
    pub(super) tail: Option<TailRef>,
}

impl<'a> RowWrite<'a> {
    pub(crate) fn new(table_id: u8, key: &'a [u8], value: Option<&'a [u8]>) -> Self {
        Self {
            table_id,
            key,
            value,
            tail: None,
        }
    }

    /// Returns the length of the value with its tail.
    pub(super) fn whole_value_len(&self) -> Option<usize> {
        Some(self.value?.len() + self.tail.map_or(0, |tail| tail.length as usize))
    }
}

/// Returns the on-disk size of a write with these key and value lengths.
pub(crate) fn encoded_write_len(key: usize, value: usize) -> u64 {
    (ROW_WRITE_HEADER_LEN + key + value) as u64
}

/// Starts a record at the end of `to`. Returns its offset.
pub(crate) fn begin_record(to: &mut Vec<u8>) -> usize {
    let start = to.len();
    to.extend_from_slice(&[0; RECORD_HEADER_LEN]);
    start
}

/// Appends a write to the current record. Returns the offset of its value, prefix included.
pub(crate) fn append_row_write(
    to: &mut Vec<u8>,
    write: RowWrite<'_>,
    value_prefix: &[u8],
) -> usize {
    debug_assert!(
        write.key.len() <= MAX_KEY_BYTES
            && write.value.is_none_or(|it| it.len() <= 2 * MAX_VALUE_BYTES)
    );

    let length = write.value.map_or(TOMBSTONE_LENGTH_MARKER, |value| {
        (value_prefix.len() + value.len()) as u32
    });
    to.push(write.table_id | write.tail.map_or(0, |_| HAS_TAIL_FLAG));
    to.put_u16(write.key.len() as u16);
    to.put_u32(length);
    if let Some(tail) = write.tail {
        to.put_u32(tail.offset);
        to.put_u32(tail.length);
    }
    to.extend_from_slice(write.key);
    let at = to.len();
    if let Some(value) = write.value {
        to.extend_from_slice(value_prefix);
        to.extend_from_slice(value);
    }
    at
}

/// Appends padding of the same size as `write`: deletions of keys that are longer than its own.
/// They have no effect on a table whose keys all have one length.
pub(crate) fn append_padding(to: &mut Vec<u8>, write: RowWrite<'_>) {
    let mut remaining = ROW_WRITE_HEADER_LEN
        + write.tail.map_or(0, |_| TAIL_REF_LEN)
        + write.key.len()
        + write.value.map_or(0, <[u8]>::len);
    while remaining > 0 {
        let key_len = match remaining - ROW_WRITE_HEADER_LEN {
            len @ ..=MAX_KEY_BYTES => len,
            // Half, so that the last key is long too.
            _ => MAX_KEY_BYTES / 2,
        };
        let padding = RowWrite {
            key: &vec![0; key_len],
            value: None,
            tail: None,
            ..write
        };
        append_row_write(to, padding, &[]);
        remaining -= ROW_WRITE_HEADER_LEN + key_len;
    }
}

/// Completes the record that starts at `start`. An empty record is removed.
pub(crate) fn finish_record(to: &mut Vec<u8>, start: usize) {
    if to.len() == start + RECORD_HEADER_LEN {
        to.truncate(start);
        return;
    }
    let length = ((to.len() - start - RECORD_HEADER_LEN) as u32).to_be_bytes();
    let sum = checksum(length, &to[start + RECORD_HEADER_LEN..]).to_be_bytes();
    to[start..start + 4].copy_from_slice(&length);
    to[start + 4..start + RECORD_HEADER_LEN].copy_from_slice(&sum);
}

/// Returns the body length from a record's header.
pub(crate) fn body_length(header: [u8; RECORD_HEADER_LEN]) -> usize {
    let [a, b, c, d, ..] = header;
    u32::from_be_bytes([a, b, c, d]) as usize
}

/// Returns whether `body` matches the checksum in `header`.
pub(crate) fn is_checksum_valid(header: [u8; RECORD_HEADER_LEN], body: &[u8]) -> bool {
    let [a, b, c, d, sum @ ..] = header;
    checksum([a, b, c, d], body) == u32::from_be_bytes(sum)
}

fn checksum(length: [u8; 4], body: &[u8]) -> u32 {
    let mut sum = crc32fast::Hasher::new();
    sum.update(&length);
    sum.update(body);
    sum.finalize()
}

/// Iterator over the writes in a verified record body, each with the offset of its value. It stops
/// at a malformed write, which only a bug can produce.
pub(crate) struct RowWriteIter<'a> {
    body_len: usize,
    remaining_bytes: &'a [u8],
}

impl<'a> RowWriteIter<'a> {
    pub(crate) fn new(body: &'a [u8]) -> Self {
        Self {
            body_len: body.len(),
            remaining_bytes: body,
        }
    }
}

impl<'a> Iterator for RowWriteIter<'a> {
    type Item = (RowWrite<'a>, usize);

    fn next(&mut self) -> Option<Self::Item> {
        let table_id = self.remaining_bytes.try_get_u8().ok()?;
        let key_len = self.remaining_bytes.try_get_u16().ok()?;
        let value_len = self.remaining_bytes.try_get_u32().ok()?;
        let tail = match table_id & HAS_TAIL_FLAG {
            0 => None,
            _ => Some(TailRef {
                offset: self.remaining_bytes.try_get_u32().ok()?,
                length: self.remaining_bytes.try_get_u32().ok()?,
            }),
        };
        let key = self.remaining_bytes.take_bytes(key_len.into())?;
        let at = self.body_len - self.remaining_bytes.len();
        let value = match value_len {
            TOMBSTONE_LENGTH_MARKER => None,
            len => Some(self.remaining_bytes.take_bytes(len as usize)?),
        };
        Some((
            RowWrite {
                table_id: table_id & !HAS_TAIL_FLAG,
                key,
                value,
                tail,
            },
            at,
        ))
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::{Strategy, any, proptest};
    use tidings_test_support::{assert_memory_bound_with_base, with_random_mutations};

    use super::super::scan::{ScanResult, SegmentScanner};
    use super::*;

    proptest! {
        #[test]
        fn writes_round_trip_with_their_offsets(
            before: Vec<u8>,
            rows in vec((0..HAS_TAIL_FLAG, vec(any::<u8>(), 0..40), any::<Option<Vec<u8>>>()), 1..9),
        ) {
            let mut bytes = before.clone();
            let start = begin_record(&mut bytes);
            assert_eq!(start, before.len());
            let write = |(table, key, value): &'_ (u8, Vec<u8>, Option<Vec<u8>>)| (*table, key.clone(), value.clone());
            let mut offsets = Vec::new();
            let mut length = 0;
            for (table, key, value) in &rows {
                offsets.push(append_row_write(&mut bytes, RowWrite::new(*table, key, value.as_deref()), &[]));
                length += encoded_write_len(key.len(), value.as_ref().map_or(0, Vec::len));
            }
            finish_record(&mut bytes, start);
            let header: [u8; RECORD_HEADER_LEN] = bytes[start..start + RECORD_HEADER_LEN].try_into().unwrap();
            let body = &bytes[start + RECORD_HEADER_LEN..];
            assert_eq!((body_length(header) as u64, body.len() as u64), (length, length));
            assert!(is_checksum_valid(header, body));
            let back: Vec<_> = RowWriteIter::new(body).collect();
            assert_eq!(back.len(), rows.len());
            for (((found, at), offset), row) in back.into_iter().zip(offsets).zip(&rows) {
                assert_eq!(start + RECORD_HEADER_LEN + at, offset);
                assert_eq!((found.table_id, found.key.to_vec(), found.value.map(<[u8]>::to_vec)), write(row));
            }
        }

        /// Scanning a corrupt segment never allocates much more than the file's size, whatever
        /// lengths it claims.
        #[test]
        fn scanning_corrupt_file_uses_bounded_memory(
            bytes in with_random_mutations(vec((any::<u8>(), vec(any::<u8>(), 0..9)), 1..20).prop_map(|rows| {
                let mut bytes = MAGIC.to_vec();
                for (table_id, key) in rows {
                    let start = begin_record(&mut bytes);
                    append_row_write(&mut bytes, RowWrite::new(table_id, &key, Some(&key)), &[]);
                    finish_record(&mut bytes, start);
                }
                bytes
            })),
        ) {
            let mut file = tempfile::NamedTempFile::new().unwrap();
            std::io::Write::write_all(&mut file, &bytes).unwrap();
            assert_memory_bound_with_base(512 << 10, 4, &bytes, || {
                let mut scan = SegmentScanner::open(file.path()).unwrap()?;
                while let Ok(ScanResult::Record) = scan.next_record() {
                    scan.writes_in_current_record(1).count();
                }
                Some(())
            });
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in vec(any::<u8>(), 0..80)) {
            assert!(RowWriteIter::new(&bytes).count() <= bytes.len());
        }

        #[test]
        fn bit_flip_fails_checksum(body in vec(any::<u8>(), 1..40), bit: proptest::sample::Index) {
            let mut bytes = Vec::new();
            let start = begin_record(&mut bytes);
            bytes.extend(&body);
            finish_record(&mut bytes, start);
            let bit = bit.index(bytes.len() * 8);
            bytes[bit / 8] ^= 1 << (bit % 8);
            let header = bytes[..RECORD_HEADER_LEN].try_into().unwrap();
            assert!(!is_checksum_valid(header, &bytes[RECORD_HEADER_LEN..]));
        }
    }

    #[test]
    fn encoding_is_stable() {
        let write = RowWrite::new;
        let mut bytes = Vec::new();
        let start = begin_record(&mut bytes);
        append_row_write(&mut bytes, write(3, b"k", Some(b"w")), b"v");
        append_row_write(&mut bytes, write(4, b"xy", None), b"v");
        finish_record(&mut bytes, start);
        let expected: [&[u8]; 3] = [
            b"\0\0\0\x13\x68\xd0\xd0\x42",
            b"\x03\0\x01\0\0\0\x02kvw",
            b"\x04\0\x02\xff\xff\xff\xffxy",
        ];
        assert_eq!(bytes, expected.concat());
    }

    #[test]
    fn encoding_of_a_tail_reference_is_stable() {
        let write = RowWrite {
            tail: Some(TailRef {
                offset: 4,
                length: 5,
            }),
            ..RowWrite::new(3, b"k", Some(b"v"))
        };
        let mut bytes = Vec::new();
        let at = append_row_write(&mut bytes, write, &[]);
        assert_eq!(bytes, b"\x83\0\x01\0\0\0\x01\0\0\0\x04\0\0\0\x05kv");
        assert!(RowWriteIter::new(&bytes).eq([(write, at)]));
    }
}
