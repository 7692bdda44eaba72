//! PURE: a stream of bits as base64url digits, most significant first, and padded with zeros.
//!
//! A *number of order k* has a variable length, and is shortest for values of up to k bits. Such a
//! value is a one followed by k bits. A value of k + n bits is n zeros followed by those bits.

use super::{BITS_PER_DIGIT, base64url_digit, parse_base64url_digit};

const DIGITS_PER_WORD: usize = 10;
const WORD_BITS: u32 = DIGITS_PER_WORD as u32 * BITS_PER_DIGIT;

/// Appends bits to a text. The last ones appear only with [`Self::finish`].
pub(super) struct BitWriter<'a> {
    text: &'a mut Vec<u8>,
    /// Its lowest `WORD_BITS - free_bits` bits are not in `text` yet.
    word: u64,
    free_bits: u32,
}

/// Reads the output of a [`BitWriter`]. A read returns `None` if the text is malformed or has ended.
pub(super) struct BitReader<'a> {
    digits: std::slice::Iter<'a, u8>,
    /// Its lowest `unread_bits` bits come next.
    buffer: u128,
    unread_bits: u32,
}

impl<'a> BitWriter<'a> {
    pub(super) fn new(text: &'a mut Vec<u8>) -> Self {
        Self {
            text,
            word: 0,
            free_bits: WORD_BITS,
        }
    }

    /// Writes `value`, which must fit, as `width` bits. The width may exceed 64.
    #[inline]
    pub(super) fn write_bits(&mut self, value: u64, mut width: u32) {
        let mut rest = value;
        while width > self.free_bits {
            width -= self.free_bits;
            let head = rest.unbounded_shr(width);
            rest ^= head.unbounded_shl(width);
            push_word((self.word << self.free_bits) | head, self.text);
            self.free_bits = WORD_BITS;
        }
        self.word = (self.word << width) | rest;
        self.free_bits -= width;
    }

    /// Writes a number of an order below 64.
    #[inline]
    pub(super) fn write_number(&mut self, value: u64, order: u32) {
        // Both cases are equally likely, so a branch would often be mispredicted.
        let excess_bits = bit_length(value >> order);
        let is_short = excess_bits == 0;
        let width = order + 2 * excess_bits + u32::from(is_short);
        self.write_bits(value | (u64::from(is_short) << order), width);
    }

    pub(super) fn finish(self) {
        push_word(self.word << self.free_bits, self.text);
        let unused_digits = (self.free_bits / BITS_PER_DIGIT) as usize;
        self.text.truncate(self.text.len() - unused_digits);
    }
}

impl<'a> BitReader<'a> {
    pub(super) fn new(text: &'a str) -> Self {
        Self {
            digits: text.as_bytes().iter(),
            buffer: 0,
            unread_bits: 0,
        }
    }

    /// Reads up to 64 bits.
    pub(super) fn read_bits(&mut self, width: u32) -> Option<u64> {
        while self.unread_bits < width {
            let digit = parse_base64url_digit(*self.digits.next()?)?;
            self.buffer = (self.buffer << BITS_PER_DIGIT) | u128::from(digit);
            self.unread_bits += BITS_PER_DIGIT;
        }
        self.unread_bits -= width;
        Some((self.buffer >> self.unread_bits) as u64 & !u64::MAX.unbounded_shl(width))
    }

    /// Reads a number of an order below 64.
    pub(super) fn read_number(&mut self, order: u32) -> Option<u64> {
        if self.read_bits(1)? == 1 {
            return self.read_bits(order);
        }
        for width in order..u64::BITS {
            if self.read_bits(1)? == 1 {
                return Some((1 << width) | self.read_bits(width)?);
            }
        }
        None
    }
}

/// Returns the number of bits in `value`, without leading zeros.
pub(super) fn bit_length(value: u64) -> u32 {
    u64::BITS - value.leading_zeros()
}

fn push_word(word: u64, text: &mut Vec<u8>) {
    let digits: [u8; DIGITS_PER_WORD] = std::array::from_fn(|index| {
        base64url_digit(word >> (WORD_BITS - (index as u32 + 1) * BITS_PER_DIGIT))
    });
    text.extend_from_slice(&digits);
}
