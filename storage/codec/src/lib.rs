//! PURE: length-prefixed fields of stored and wire formats, on top of the integer methods of
//! [`Buf`] and [`BufMut`]. Lengths and counts are big-endian.
//!
//! A read returns `None` if the input is truncated or invalid, and may have consumed part of it.
//! No read allocates for a length or count that the input only claims.

use bytes::{Buf, BufMut, Bytes};

/// Integer type of a length prefix.
pub trait LengthPrefix: Sized {
    /// Reads the prefix.
    #[inline]
    fn read_from(input: &mut impl Buf) -> Option<usize> {
        match size_of::<Self>() {
            1 => input.try_get_u8().ok().map(usize::from),
            2 => input.try_get_u16().ok().map(usize::from),
            _ => input.try_get_u32().ok().map(|len| len as usize),
        }
    }
}

impl LengthPrefix for u8 {}
impl LengthPrefix for u16 {}
impl LengthPrefix for u32 {}

/// Bounds-checked reads from the front of a contiguous buffer.
pub trait Decode: Buf + Sized {
    /// Splits off the next `len` bytes without copying them.
    fn take_bytes(&mut self, len: usize) -> Option<Self>;

    /// Reads a byte that must be 0 or 1.
    #[inline]
    fn take_bool(&mut self) -> Option<bool> {
        let byte = self.try_get_u8().ok()?;
        (byte <= 1).then_some(byte == 1)
    }

    /// Reads a field written by [`Encode::put_length_prefixed`], without copying it.
    #[inline]
    fn take_length_prefixed<L: LengthPrefix>(&mut self) -> Option<Self> {
        L::read_from(self).and_then(|len| self.take_bytes(len))
    }

    /// Reads a field written by [`Encode::put_length_prefixed`] as a UTF-8 string.
    #[inline]
    fn take_string<L: LengthPrefix>(&mut self) -> Option<String> {
        let len = L::read_from(self)?;
        let string = str::from_utf8(self.chunk().get(..len)?).ok()?.to_owned();
        self.advance(len);
        Some(string)
    }

    /// Reads a 32-bit count, then that many items with `take_item`.
    #[inline]
    fn take_list<T>(&mut self, take_item: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let count = self.try_get_u32().ok()?;
        (0..count).map(|_| take_item(self)).collect()
    }
}

impl Decode for Bytes {
    #[inline]
    fn take_bytes(&mut self, len: usize) -> Option<Self> {
        (len <= self.len()).then(|| self.split_to(len))
    }
}

impl Decode for &[u8] {
    #[inline]
    fn take_bytes(&mut self, len: usize) -> Option<Self> {
        self.split_off(..len)
    }
}

/// Writes of length-prefixed fields to the end of a buffer.
pub trait Encode: BufMut {
    /// Appends the length of `field` as an `L`, then `field`. The caller must ensure that the
    /// length fits: its higher bits are dropped.
    #[inline]
    fn put_length_prefixed<L: LengthPrefix>(&mut self, field: impl AsRef<[u8]>) {
        let field = field.as_ref();
        self.put_uint(field.len() as u64, size_of::<L>());
        self.put_slice(field);
    }

    /// Appends a 32-bit count, then each item with a 32-bit length.
    #[inline]
    fn put_list(&mut self, items: impl ExactSizeIterator<Item: AsRef<[u8]>>) {
        self.put_u32(items.len() as u32);
        items.for_each(|item| self.put_length_prefixed::<u32>(item));
    }
}

impl<B: BufMut> Encode for B {}

#[cfg(test)]
mod tests;
