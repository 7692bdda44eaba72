//! PURE: parts of what nodes send each other and what the history keeps, each behind its length (32 bits,
//! big-endian). A list of them stands behind its count. What is read shares the memory that it is read from.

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

/// Reads what [`put`] wrote; nothing if it is cut short.
pub(crate) fn take(rest: &mut Bytes) -> Option<Bytes> {
    let len = rest.try_get_u32().ok()? as usize;
    (len <= rest.len()).then(|| rest.split_to(len))
}

/// Reads what [`put_list`] wrote.
pub(crate) fn take_list(rest: &mut Bytes) -> Option<Vec<Bytes>> {
    take_each(rest, take)
}

/// The same, each part by `take`.
pub(crate) fn take_each<T>(
    rest: &mut Bytes,
    take: impl Fn(&mut Bytes) -> Option<T>,
) -> Option<Vec<T>> {
    let count = rest.try_get_u32().ok()?;
    (0..count).map(|_| take(rest)).collect()
}

/// Reads a part that is a text, which gets memory of its own.
pub(crate) fn take_string(rest: &mut Bytes) -> Option<String> {
    let len = rest.try_get_u32().ok()? as usize;
    let string = str::from_utf8(rest.get(..len)?).ok()?.to_owned();
    rest.advance(len);
    Some(string)
}

/// Reads a list of texts.
pub(crate) fn take_strings(rest: &mut Bytes) -> Option<Vec<String>> {
    take_each(rest, take_string)
}

/// A part as text; nothing if it is none.
pub(crate) fn into_string(part: Bytes) -> Option<String> {
    String::from_utf8(part.into()).ok()
}
