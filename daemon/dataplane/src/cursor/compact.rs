//! PURE: version 2 of a cursor's encoding, which names each epoch tiebreaker only once.
//!
//! A process opens all its epochs with one tiebreaker, so a cursor has few. After the version come
//! [bits](super::bits). `:n` is a field of n bits, and `/k` a number of order k:
//!
//! ```text
//! cursor   = "2" last:8 has-record:1 scale scale 2*( gap/g position ) [ position ]
//! scale    = base/8 order:6                      ; of the counters, then of the seqs
//! position = index:i [ tiebreaker:64 ] counter/order seq/order
//! ```
//!
//! - `last` is the number of slots minus one. The final position is that of the record.
//! - `gap` counts the slots that were skipped, and g is log2(256 / number of slots), rounded down.
//! - `index` refers to a table that starts empty, and i is the bit length of the table's size. An
//!   index equal to that size precedes a new tiebreaker, which is added unless the table is full.
//! - `counter` and `seq` are differences from the `base` of their scale.
//!
//! Clients keep offsets, and only the canonical encoding is accepted. Any change to the output,
//! even a better choice of scale, therefore needs a new version.

use super::{
    Cursor,
    bits::{BitReader, BitWriter, bit_length},
    slot::{EpochId, Position, SLOT_COUNT, SlotNo},
};

pub(super) const FORMAT_VERSION: u8 = b'2';
/// Minimum number of slots. With fewer, version 1 is about as short, and faster.
pub(super) const MIN_SLOTS: usize = 2;
/// Capacity of the table, which lives on the stack.
const MAX_TIEBREAKERS: usize = 63;
const BASE_ORDER: u32 = 8;
const ORDER_BITS: u32 = 6;

/// The encoding of similar numbers. An outlier, such as a busy slot, barely lengthens the others.
#[derive(Clone, Copy)]
struct Scale {
    /// The lowest number.
    base: u64,
    /// Mean bit length of the differences from `base`, rounded down. Below 64, as one of them is 0.
    order: u32,
}

/// The tiebreakers so far, in the order of their first use.
struct TiebreakerTable {
    values: [u64; MAX_TIEBREAKERS],
    len: usize,
    /// Index of the first value with each lowest byte, or `u8::MAX`. A search starts there.
    first_by_byte: [u8; 256],
}

/// Appends a cursor that has at least [`MIN_SLOTS`] slots.
pub(super) fn write(cursor: &Cursor, text: &mut Vec<u8>) {
    let (entries, record) = (&cursor.slot_positions, &cursor.recovery_record_position);
    let positions = || entries.iter().map(|(_, at)| at).chain(record);
    let counters = Scale::fit(positions().map(|at| at.epoch.counter));
    let seqs = Scale::fit(positions().map(|at| at.seq));

    text.push(FORMAT_VERSION);
    let mut bits = BitWriter::new(text);
    bits.write_bits(entries.len() as u64 - 1, SlotNo::BITS);
    bits.write_bits(record.is_some().into(), 1);
    counters.write_header(&mut bits);
    seqs.write_header(&mut bits);

    let (gap_order, mut next_slot) = (gap_order(entries.len()), 0);
    let mut tiebreakers = TiebreakerTable::new();
    for (index, at) in positions().enumerate() {
        if let Some(&(slot, _)) = entries.get(index) {
            bits.write_number(u64::from(slot) - next_slot, gap_order);
            next_slot = u64::from(slot) + 1;
        }
        tiebreakers.write(at.epoch.random_tiebreaker, &mut bits);
        counters.write(at.epoch.counter, &mut bits);
        seqs.write(at.seq, &mut bits);
    }
    bits.finish();
}

/// Parses leniently. The caller rejects non-canonical forms by encoding the result again.
pub(super) fn parse_leniently(text: &str) -> Option<Cursor> {
    let bits = &mut BitReader::new(text.strip_prefix(char::from(FORMAT_VERSION))?);
    let slot_count = bits.read_bits(SlotNo::BITS)? as usize + 1;
    let has_record = bits.read_bits(1)? == 1;
    let (counters, seqs) = (Scale::read_header(bits)?, Scale::read_header(bits)?);
    let mut tiebreakers = TiebreakerTable::new();
    let mut read_position = |bits: &mut BitReader<'_>| {
        let epoch = EpochId {
            random_tiebreaker: tiebreakers.read(bits)?,
            counter: counters.read(bits)?,
        };
        seqs.read(bits).map(|seq| Position { epoch, seq })
    };

    let (gap_order, mut next_slot) = (gap_order(slot_count), 0);
    let mut cursor = Cursor::new();
    cursor.slot_positions.reserve_exact(slot_count);
    for _ in 0..slot_count {
        let slot = SlotNo::try_from(bits.read_number(gap_order)?.checked_add(next_slot)?).ok()?;
        cursor.slot_positions.push((slot, read_position(bits)?));
        next_slot = u64::from(slot) + 1;
    }
    if has_record {
        cursor.recovery_record_position = Some(read_position(bits)?);
    }
    Some(cursor)
}

impl Scale {
    /// Returns the scale of one or more numbers.
    fn fit(numbers: impl Iterator<Item = u64> + Clone) -> Self {
        let base = numbers.clone().fold(u64::MAX, u64::min);
        let (bits, count) = numbers.fold((0, 0), |(bits, count), number| {
            (bits + bit_length(number - base), count + 1)
        });
        let order = bits / count;
        Self { base, order }
    }

    #[inline]
    fn write_header(self, bits: &mut BitWriter<'_>) {
        bits.write_number(self.base, BASE_ORDER);
        bits.write_bits(self.order.into(), ORDER_BITS);
    }

    fn read_header(bits: &mut BitReader<'_>) -> Option<Self> {
        Some(Self {
            base: bits.read_number(BASE_ORDER)?,
            order: bits.read_bits(ORDER_BITS)? as u32,
        })
    }

    #[inline]
    fn write(self, number: u64, bits: &mut BitWriter<'_>) {
        bits.write_number(number - self.base, self.order);
    }

    fn read(self, bits: &mut BitReader<'_>) -> Option<u64> {
        bits.read_number(self.order)?.checked_add(self.base)
    }
}

impl TiebreakerTable {
    fn new() -> Self {
        Self {
            values: [0; MAX_TIEBREAKERS],
            len: 0,
            first_by_byte: [u8::MAX; 256],
        }
    }

    #[inline]
    fn write(&mut self, tiebreaker: u64, bits: &mut BitWriter<'_>) {
        let first = usize::from(self.first_by_byte[usize::from(tiebreaker as u8)]);
        let index = (first..self.len).find(|it| self.values[*it] == tiebreaker);
        bits.write_bits(index.unwrap_or(self.len) as u64, self.index_bits());
        if index.is_none() {
            bits.write_bits(tiebreaker, u64::BITS);
            self.add(tiebreaker);
        }
    }

    fn read(&mut self, bits: &mut BitReader<'_>) -> Option<u64> {
        let index = bits.read_bits(self.index_bits())? as usize;
        let known = self.values[..self.len].get(index).copied();
        known.or_else(|| bits.read_bits(u64::BITS).inspect(|it| self.add(*it)))
    }

    fn add(&mut self, tiebreaker: u64) {
        if let Some(free) = self.values.get_mut(self.len) {
            *free = tiebreaker;
            let first = &mut self.first_by_byte[usize::from(tiebreaker as u8)];
            *first = (self.len as u8).min(*first);
            self.len += 1;
        }
    }

    fn index_bits(&self) -> u32 {
        bit_length(self.len as u64)
    }
}

fn gap_order(slot_count: usize) -> u32 {
    (SLOT_COUNT / slot_count).ilog2()
}

#[cfg(test)]
mod tests;
