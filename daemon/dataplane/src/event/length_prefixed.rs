//! PURE: length-prefixed encoding for messages between nodes and for log entries.
//!
//! Lengths and list counts are 32 bits, big-endian. Decoded byte strings share the input's buffer.

use bytes::{Buf, BufMut, Bytes};

pub(crate) fn put(bytes: &mut impl BufMut, part: &[u8]) {
    bytes.put_u32(part.len() as u32);
    bytes.put_slice(part);
}

pub(crate) fn put_list<'a>(
    bytes: &mut impl BufMut,
    parts: impl ExactSizeIterator<Item = &'a [u8]>,
) {
    bytes.put_u32(parts.len() as u32);
    parts.for_each(|part| put(bytes, part));
}

/// Reads an item written by [`put`]. Returns `None` if it is truncated.
pub(crate) fn take(rest: &mut Bytes) -> Option<Bytes> {
    let len = rest.try_get_u32().ok()? as usize;
    (len <= rest.len()).then(|| rest.split_to(len))
}

/// Reads a list written by [`put_list`].
pub(crate) fn take_list(rest: &mut Bytes) -> Option<Vec<Bytes>> {
    take_each(rest, take)
}

/// Reads a list, decoding each item with `take`.
pub(crate) fn take_each<T>(
    rest: &mut Bytes,
    take: impl Fn(&mut Bytes) -> Option<T>,
) -> Option<Vec<T>> {
    let count = rest.try_get_u32().ok()?;
    (0..count).map(|_| take(rest)).collect()
}

/// Reads an item as an owned UTF-8 string.
pub(crate) fn take_string(rest: &mut Bytes) -> Option<String> {
    let len = rest.try_get_u32().ok()? as usize;
    let string = str::from_utf8(rest.get(..len)?).ok()?.to_owned();
    rest.advance(len);
    Some(string)
}

/// Reads a list of strings.
pub(crate) fn take_strings(rest: &mut Bytes) -> Option<Vec<String>> {
    take_each(rest, take_string)
}

/// Converts an item to a string. Returns `None` if it is not UTF-8.
pub(crate) fn into_string(part: Bytes) -> Option<String> {
    String::from_utf8(part.into()).ok()
}
