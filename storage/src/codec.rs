//! Row encoding: a version byte, then big-endian integers and length-prefixed strings.

use bytes::{Buf, BufMut};
use tidings_codec::{Decode, Encode};

use crate::error::StoreError;

/// Maximum length of a caller's key.
pub(crate) const MAX_KEY_BYTES: usize = 4 * 1024;

/// Maximum length of a caller's value. sled would write each larger one to a file of its own.
pub(crate) const MAX_VALUE_BYTES: usize = 16 * 1024 * 1024;

/// Version byte at the start of every value.
const VERSION: u8 = 1;

/// Encodes a row's value.
pub(crate) struct RowWriter(Vec<u8>);

impl RowWriter {
    pub(crate) fn new() -> Self {
        Self(vec![VERSION])
    }

    pub(crate) fn u64(mut self, value: u64) -> Self {
        self.0.put_u64(value);
        self
    }

    /// Appends a length-prefixed string.
    pub(crate) fn string(self, value: &str) -> Self {
        self.bytes(value.as_bytes())
    }

    /// Appends length-prefixed bytes.
    pub(crate) fn bytes(mut self, value: &[u8]) -> Self {
        put_field(&mut self.0, value);
        self
    }

    /// Appends the last field, without a length prefix, and returns the value.
    pub(crate) fn rest(mut self, value: &[u8]) -> Vec<u8> {
        self.0.extend_from_slice(value);
        self.0
    }

    pub(crate) fn finish(self) -> Vec<u8> {
        self.0
    }
}

/// Appends `field` with a 32-bit length. Panics rather than store a length that does not fit.
pub(crate) fn put_field(to: &mut Vec<u8>, field: &[u8]) {
    assert!(
        u32::try_from(field.len()).is_ok(),
        "a field is far smaller than 4 GiB"
    );
    to.put_prefixed::<u32>(field);
}

/// Decodes a row's value. Every method fails rather than read past the end.
pub(crate) struct RowReader<'a> {
    tree: &'static str,
    remaining: &'a [u8],
}

impl<'a> RowReader<'a> {
    /// Checks the version byte. `tree` names the table in error messages.
    pub(crate) fn new(tree: &'static str, bytes: &'a [u8]) -> Result<Self, StoreError> {
        match bytes.split_first() {
            Some((&VERSION, remaining)) => Ok(Self { tree, remaining }),
            Some((found, _)) => Err(corrupt_row(tree, format!("unknown value version {found}"))),
            None => Err(corrupt_row(tree, "the value is empty".to_owned())),
        }
    }

    pub(crate) fn take(&mut self, len: usize) -> Result<&'a [u8], StoreError> {
        self.read(|input| input.take_bytes(len))
    }

    pub(crate) fn u64(&mut self) -> Result<u64, StoreError> {
        self.read(|input| input.try_get_u64().ok())
    }

    pub(crate) fn length(&mut self) -> Result<usize, StoreError> {
        self.read(|input| Some(input.try_get_u32().ok()? as usize))
    }

    /// Reads a field written by [`RowWriter::bytes`].
    pub(crate) fn bytes(&mut self) -> Result<&'a [u8], StoreError> {
        self.read(Decode::take_prefixed::<u32>)
    }

    pub(crate) fn string(&mut self) -> Result<String, StoreError> {
        let bytes = self.bytes()?;
        decode_string(self.tree, bytes)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.remaining.is_empty()
    }

    pub(crate) fn rest(self) -> &'a [u8] {
        self.remaining
    }

    /// Checks that no bytes remain.
    pub(crate) fn expect_end(self) -> Result<(), StoreError> {
        if self.remaining.is_empty() {
            return Ok(());
        }
        Err(corrupt_row(
            self.tree,
            format!("{} unexpected trailing bytes", self.remaining.len()),
        ))
    }

    fn read<T>(&mut self, take: impl FnOnce(&mut &'a [u8]) -> Option<T>) -> Result<T, StoreError> {
        take(&mut self.remaining)
            .ok_or_else(|| corrupt_row(self.tree, "the value is truncated".to_owned()))
    }
}

/// Decodes a stored key or value as UTF-8.
pub(crate) fn decode_string(tree: &'static str, bytes: &[u8]) -> Result<String, StoreError> {
    String::from_utf8(bytes.to_vec()).map_err(|_| corrupt_row(tree, "invalid UTF-8".to_owned()))
}

pub(crate) fn corrupt_row(tree: &'static str, detail: String) -> StoreError {
    StoreError::CorruptRow { tree, detail }
}

/// Rejects an oversized key before the call is queued.
pub(crate) fn check_key(what: &'static str, key: &[u8]) -> Result<(), StoreError> {
    check_length(what, key.len(), MAX_KEY_BYTES)
}

/// Rejects an oversized value before the call is queued.
pub(crate) fn check_value(what: &'static str, value: &[u8]) -> Result<(), StoreError> {
    check_length(what, value.len(), MAX_VALUE_BYTES)
}

fn check_length(what: &'static str, len: usize, max: usize) -> Result<(), StoreError> {
    if len > max {
        return Err(StoreError::TooLong { what, len, max });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Strategy, any, proptest};
    use tidings_test_support::{assert_memory_bound, mutated};

    use super::*;

    proptest! {
        #[test]
        fn fields_round_trip(a: u64, b: String, c: String, d: Vec<u8>) {
            let bytes = RowWriter::new().u64(a).string(&b).string(&c).rest(&d);
            let mut reader = RowReader::new("t", &bytes).unwrap();
            assert_eq!(reader.u64().unwrap(), a);
            assert_eq!(reader.string().unwrap(), b);
            assert_eq!(reader.string().unwrap(), c);
            assert_eq!(reader.rest(), d);
        }

        #[test]
        fn decoding_uses_bounded_memory(
            bytes in mutated(any::<(u64, String, Vec<u8>)>()
                .prop_map(|(a, b, c)| RowWriter::new().u64(a).string(&b).rest(&c))),
        ) {
            assert_memory_bound(4, &bytes, || {
                let mut reader = RowReader::new("t", &bytes).ok()?;
                let _ = reader.string();
                reader.u64().ok()?;
                reader.string().ok()
            });
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            if let Ok(mut reader) = RowReader::new("t", &bytes) {
                let _ = reader.string();
                let _ = reader.u64();
                let _ = reader.length();
                let _ = reader.expect_end();
            }
        }
    }

    #[test]
    fn unknown_version_is_rejected() {
        assert!(matches!(
            RowReader::new("t", &[2, 0]),
            Err(StoreError::CorruptRow { tree: "t", .. })
        ));
        assert!(RowReader::new("t", &[]).is_err());
    }

    #[test]
    fn length_past_end_is_rejected() {
        let bytes = [1, 0xff, 0xff, 0xff, 0xff, b'a'];
        assert!(RowReader::new("t", &bytes).unwrap().string().is_err());
    }

    #[test]
    fn encoding_is_stable() {
        let row = RowWriter::new()
            .u64(258)
            .string("ab")
            .bytes(b"c")
            .rest(b"d");
        assert_eq!(row, b"\x01\0\0\0\0\0\0\x01\x02\0\0\0\x02ab\0\0\0\x01cd");
    }
}
