//! Row encoding: a version byte, then big-endian integers and length-prefixed strings.

use bytes::{Buf, BufMut};
use tidings_codec::{Decode, Encode};

use crate::error::StoreError;

/// Maximum length of a key that the store accepts.
pub(crate) const MAX_KEY_BYTES: usize = 4 * 1024;

/// Maximum length of a value that the store accepts.
pub(crate) const MAX_VALUE_BYTES: usize = 16 * 1024 * 1024;

/// Version byte at the start of every value.
pub(crate) const ROW_FORMAT_VERSION: u8 = 1;

/// Encodes a row's value.
pub(crate) struct RowWriter(Vec<u8>);

impl RowWriter {
    pub(crate) fn new() -> Self {
        Self(vec![ROW_FORMAT_VERSION])
    }

    pub(crate) fn put_u64(mut self, value: u64) -> Self {
        self.0.put_u64(value);
        self
    }

    /// Appends a length-prefixed string.
    pub(crate) fn put_string(self, value: &str) -> Self {
        self.put_prefixed_bytes(value.as_bytes())
    }

    /// Appends length-prefixed bytes.
    pub(crate) fn put_prefixed_bytes(mut self, value: &[u8]) -> Self {
        put_prefixed_field(&mut self.0, value);
        self
    }

    /// Appends the last field, without a length prefix, and returns the encoded row.
    pub(crate) fn finish_with_bytes(mut self, value: &[u8]) -> Vec<u8> {
        self.0.extend_from_slice(value);
        self.0
    }

    pub(crate) fn finish(self) -> Vec<u8> {
        self.0
    }
}

/// Appends `field` with a 32-bit length. Panics rather than store a length that does not fit.
pub(crate) fn put_prefixed_field(to: &mut Vec<u8>, field: &[u8]) {
    assert!(
        u32::try_from(field.len()).is_ok(),
        "a field is far smaller than 4 GiB"
    );
    to.put_length_prefixed::<u32>(field);
}

/// Decodes a row's value. Every method fails rather than read past the end.
pub(crate) struct RowReader<'a> {
    table_name: &'static str,
    remaining: &'a [u8],
}

impl<'a> RowReader<'a> {
    /// Checks the version byte. `table_name` names the table in error messages.
    pub(crate) fn new(table_name: &'static str, bytes: &'a [u8]) -> Result<Self, StoreError> {
        match bytes.split_first() {
            Some((&ROW_FORMAT_VERSION, remaining)) => Ok(Self {
                table_name,
                remaining,
            }),
            Some((found, _)) => Err(corrupt_row_error(
                table_name,
                format!("unknown value version {found}"),
            )),
            None => Err(corrupt_row_error(
                table_name,
                "the value is empty".to_owned(),
            )),
        }
    }

    pub(crate) fn read_raw_bytes(&mut self, len: usize) -> Result<&'a [u8], StoreError> {
        self.read_with(|input| input.take_bytes(len))
    }

    pub(crate) fn read_u64(&mut self) -> Result<u64, StoreError> {
        self.read_with(|input| input.try_get_u64().ok())
    }

    pub(crate) fn read_length(&mut self) -> Result<usize, StoreError> {
        self.read_with(|input| Some(input.try_get_u32().ok()? as usize))
    }

    /// Reads a length-prefixed field written by [`RowWriter::put_prefixed_bytes`].
    pub(crate) fn read_prefixed_bytes(&mut self) -> Result<&'a [u8], StoreError> {
        self.read_with(Decode::take_length_prefixed::<u32>)
    }

    pub(crate) fn read_string(&mut self) -> Result<String, StoreError> {
        let bytes = self.read_prefixed_bytes()?;
        decode_string(self.table_name, bytes)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.remaining.is_empty()
    }

    pub(crate) fn into_remaining(self) -> &'a [u8] {
        self.remaining
    }

    /// Checks that no bytes remain.
    pub(crate) fn expect_end(self) -> Result<(), StoreError> {
        if self.remaining.is_empty() {
            return Ok(());
        }
        Err(corrupt_row_error(
            self.table_name,
            format!("{} unexpected trailing bytes", self.remaining.len()),
        ))
    }

    fn read_with<T>(
        &mut self,
        take: impl FnOnce(&mut &'a [u8]) -> Option<T>,
    ) -> Result<T, StoreError> {
        take(&mut self.remaining)
            .ok_or_else(|| corrupt_row_error(self.table_name, "the value is truncated".to_owned()))
    }
}

/// Decodes a stored key or value as UTF-8.
pub(crate) fn decode_string(tree: &'static str, bytes: &[u8]) -> Result<String, StoreError> {
    String::from_utf8(bytes.to_vec())
        .map_err(|_| corrupt_row_error(tree, "invalid UTF-8".to_owned()))
}

pub(crate) fn corrupt_row_error(tree: &'static str, detail: String) -> StoreError {
    StoreError::CorruptRow { tree, detail }
}

/// Rejects an oversized key before the call is queued.
pub(crate) fn check_key_length(what: &'static str, key: &[u8]) -> Result<(), StoreError> {
    check_length(what, key.len(), MAX_KEY_BYTES)
}

/// Rejects an oversized value before the call is queued.
pub(crate) fn check_value_length(what: &'static str, value: &[u8]) -> Result<(), StoreError> {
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
    use tidings_test_support::{assert_memory_bound, with_random_mutations};

    use super::*;

    proptest! {
        #[test]
        fn fields_round_trip(a: u64, b: String, c: String, d: Vec<u8>) {
            let bytes = RowWriter::new().put_u64(a).put_string(&b).put_string(&c).finish_with_bytes(&d);
            let mut reader = RowReader::new("t", &bytes).unwrap();
            assert_eq!(reader.read_u64().unwrap(), a);
            assert_eq!(reader.read_string().unwrap(), b);
            assert_eq!(reader.read_string().unwrap(), c);
            assert_eq!(reader.into_remaining(), d);
        }

        #[test]
        fn decoding_uses_bounded_memory(
            bytes in with_random_mutations(any::<(u64, String, Vec<u8>)>()
                .prop_map(|(a, b, c)| RowWriter::new().put_u64(a).put_string(&b).finish_with_bytes(&c))),
        ) {
            assert_memory_bound(4, &bytes, || {
                let mut reader = RowReader::new("t", &bytes).ok()?;
                let _ = reader.read_string();
                reader.read_u64().ok()?;
                reader.read_string().ok()
            });
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            if let Ok(mut reader) = RowReader::new("t", &bytes) {
                let _ = reader.read_string();
                let _ = reader.read_u64();
                let _ = reader.read_length();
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
    fn field_length_beyond_row_end_is_rejected() {
        let bytes = [1, 0xff, 0xff, 0xff, 0xff, b'a'];
        assert!(RowReader::new("t", &bytes).unwrap().read_string().is_err());
    }

    #[test]
    fn encoding_is_stable() {
        let row = RowWriter::new()
            .put_u64(258)
            .put_string("ab")
            .put_prefixed_bytes(b"c")
            .finish_with_bytes(b"d");
        assert_eq!(row, b"\x01\0\0\0\0\0\0\x01\x02\0\0\0\x02ab\0\0\0\x01cd");
    }
}
