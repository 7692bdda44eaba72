//! The recovery cursor, which a client stores as its offset and presents when it reconnects.
//! [`slot`] defines log positions, and [`room`] the keys of rooms in the log.
//!
//! For each slot, the cursor holds the position up to which everything was sent on this socket. It
//! is the last argument of every recoverable event, so its encoding is short, and safe in JSON and
//! URLs:
//!
//! ```text
//! cursor   = "1" [ entry *( "~" entry ) ] [ "!" position ]    ; "1" is the version
//! entry    = slot position
//! position = seq [ "." counter "." random ]
//! ```
//!
//! `slot` has two digits, and the other numbers as few as possible. A digit is six bits in the
//! base64url alphabet, most significant first. A position without an epoch inherits that of the
//! previous position. Slots are ascending, and each cursor has exactly one encoding.
//!
//! The position after `!` is the last write of the socket's record, in its user's slot. It is
//! omitted if that slot's entry implies it, as for a user's own rooms, so that all members of a
//! room can share one encoded frame.

pub mod room;
pub mod slot;

use slot::{EpochId, Offset, Position, SLOTS, SlotNo};

const VERSION: u8 = b'1';
const ENTRY_SEPARATOR: char = '~';
const FIELD_SEPARATOR: char = '.';
const RECORD_POSITION_PREFIX: char = '!';
const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
const BITS_PER_DIGIT: u32 = 6;
/// Number of digits in `u64::MAX_HELLO_BYTES`.
const MAX_DIGITS: usize = 11;
const SLOT_DIGITS: usize = 2;
/// Maximum length of an entry: slot, three numbers, two dots and the separator.
const MAX_ENTRY_LEN: usize = SLOT_DIGITS + 3 * MAX_DIGITS + 3;
/// Maximum length of an encoded cursor. Longer input is rejected without parsing.
pub const MAX_ENCODED_LEN: usize = 1 + (SLOTS + 1) * MAX_ENTRY_LEN;

/// The position in each slot up to which all events were sent to a socket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    /// Sorted by slot, at most one per slot. A socket has only a few.
    entries: Vec<(SlotNo, Position)>,
    /// Position of the last write of the socket's record, unless an entry implies it.
    record_position: Option<Position>,
}

/// Error from decoding a cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CursorError {
    /// The input is longer than any cursor.
    #[error("the offset has {0} bytes, at most {MAX_ENCODED_LEN} are allowed")]
    TooLong(usize),
    /// The input is not something that `encode` produces.
    #[error("the offset was not issued by this service")]
    Malformed,
}

impl Cursor {
    /// Creates the cursor of a socket that has received no recoverable events.
    pub const fn new() -> Self {
        Self {
            entries: Vec::new(),
            record_position: None,
        }
    }

    /// Creates a cursor with one entry.
    pub fn single(offset: Offset) -> Self {
        Self {
            entries: vec![(offset.slot, offset.position)],
            record_position: None,
        }
    }

    /// Sets the position of a slot. Replaces the previous one even if the new epoch is lower,
    /// because the previous one may be from a dropped branch.
    pub fn set(&mut self, slot: SlotNo, position: Position) {
        match self.entries.binary_search_by_key(&slot, |entry| entry.0) {
            Ok(at) => self.entries[at].1 = position,
            Err(at) => self.entries.insert(at, (slot, position)),
        }
    }

    /// Returns the position of a slot, if any of its events were sent.
    pub fn position(&self, slot: SlotNo) -> Option<Position> {
        let at = self
            .entries
            .binary_search_by_key(&slot, |entry| entry.0)
            .ok()?;
        Some(self.entries[at].1)
    }

    /// Returns whether the cursor consists of only this offset.
    pub fn is_exactly(&self, offset: Offset) -> bool {
        self.entries == [(offset.slot, offset.position)] && self.record_position.is_none()
    }

    /// Sets the position of the record's last write in `slot`, unless the slot's entry implies it.
    /// An entry of another epoch does not, because it may be on a branch without the record.
    pub fn set_record_position(&mut self, slot: SlotNo, record_position: Option<Position>) {
        let known = self.position(slot);
        let is_implied = |record_position: &Position| {
            known.is_some_and(|known| {
                known.epoch == record_position.epoch && known.seq >= record_position.seq
            })
        };
        self.record_position =
            record_position.filter(|record_position| !is_implied(record_position));
    }

    /// Returns the position that the record in `slot` had reached when this cursor was sent.
    pub fn record_position(&self, slot: SlotNo) -> Option<Position> {
        self.record_position.or_else(|| self.position(slot))
    }

    /// Iterates over the positions in slot order.
    pub fn iter(&self) -> impl Iterator<Item = (SlotNo, Position)> + '_ {
        self.entries.iter().copied()
    }

    /// Encodes the cursor for the client.
    pub fn encode(&self) -> String {
        let mut text = String::with_capacity(16 + 8 * self.entries.len());
        encode(&self.entries, self.record_position, &mut text);
        text
    }

    /// Decodes a cursor from a client. Accepts only the canonical form that `encode` produces.
    pub fn decode(text: &str) -> Result<Self, CursorError> {
        if text.len() > MAX_ENCODED_LEN {
            return Err(CursorError::TooLong(text.len()));
        }
        let cursor = parse(text).ok_or(CursorError::Malformed)?;
        if cursor.encode() == text {
            Ok(cursor)
        } else {
            Err(CursorError::Malformed)
        }
    }
}

impl FromIterator<(SlotNo, Position)> for Cursor {
    fn from_iter<T: IntoIterator<Item = (SlotNo, Position)>>(entries: T) -> Self {
        let mut cursor = Self::new();
        for (slot, position) in entries {
            cursor.set(slot, position);
        }
        cursor
    }
}

impl Offset {
    /// Encodes this offset as a cursor. Allocates only once, because it runs for every recoverable
    /// emit.
    pub fn encode(&self) -> String {
        let mut text = String::with_capacity(1 + MAX_ENTRY_LEN);
        encode(&[(self.slot, self.position)], None, &mut text);
        text
    }

    /// Decodes a cursor that consists of exactly one offset.
    pub fn decode(text: &str) -> Result<Self, CursorError> {
        let cursor = Cursor::decode(text)?;
        match (&cursor.entries[..], cursor.record_position) {
            (&[(slot, position)], None) => Ok(Self { slot, position }),
            _ => Err(CursorError::Malformed),
        }
    }
}

fn encode(entries: &[(SlotNo, Position)], written: Option<Position>, text: &mut String) {
    text.push(VERSION.into());
    let mut last = None;
    for (slot, position) in entries {
        if last.is_some() {
            text.push(ENTRY_SEPARATOR);
        }
        text.push(digit(u64::from(*slot) >> BITS_PER_DIGIT));
        text.push(digit(u64::from(*slot)));
        push_position(*position, last, text);
        last = Some(position.epoch);
    }
    if let Some(written) = written {
        text.push(RECORD_POSITION_PREFIX);
        push_position(written, last, text);
    }
}

fn push_position(Position { epoch, seq }: Position, last: Option<EpochId>, text: &mut String) {
    push_number(seq, text);
    if last != Some(epoch) {
        text.push(FIELD_SEPARATOR);
        push_number(epoch.counter, text);
        text.push(FIELD_SEPARATOR);
        push_number(epoch.random, text);
    }
}

/// Parses leniently. The caller rejects non-canonical forms by encoding the result again.
fn parse(text: &str) -> Option<Cursor> {
    let body = text.strip_prefix(char::from(VERSION))?;
    let (entries, written) = match body.split_once(RECORD_POSITION_PREFIX) {
        Some((entries, written)) => (entries, Some(written)),
        None => (body, None),
    };
    let mut cursor = Cursor::new();
    let mut last = None;
    let entries = (!entries.is_empty()).then(|| entries.split(ENTRY_SEPARATOR));
    for entry in entries.into_iter().flatten() {
        let (slot, place) = entry.split_at_checked(SLOT_DIGITS)?;
        let slot = SlotNo::try_from(number(slot)?).ok()?;
        if cursor.entries.last().is_some_and(|entry| entry.0 >= slot) {
            return None;
        }
        let position = parse_position(place, last)?;
        cursor.entries.push((slot, position));
        last = Some(position.epoch);
    }
    if let Some(written) = written {
        cursor.record_position = Some(parse_position(written, last)?);
    }
    Some(cursor)
}

fn parse_position(text: &str, last: Option<EpochId>) -> Option<Position> {
    let mut parts = text.split(FIELD_SEPARATOR);
    let seq = number(parts.next()?)?;
    let epoch = match parts.next() {
        Some(counter) => EpochId {
            counter: number(counter)?,
            random: number(parts.next()?)?,
        },
        None => last?,
    };
    parts.next().is_none().then_some(Position { epoch, seq })
}

fn digit(value: u64) -> char {
    DIGITS[(value & 0x3f) as usize].into()
}

fn push_number(value: u64, text: &mut String) {
    let digits = (u64::BITS - value.leading_zeros())
        .div_ceil(BITS_PER_DIGIT)
        .max(1);
    for place in (0..digits).rev() {
        text.push(digit(value >> (place * BITS_PER_DIGIT)));
    }
}

fn number(text: &str) -> Option<u64> {
    if text.is_empty() || text.len() > MAX_DIGITS {
        return None;
    }
    text.bytes().try_fold(0_u64, |value, byte| {
        let digit = match byte {
            b'A'..=b'Z' => byte - b'A',
            b'a'..=b'z' => byte - b'a' + 26,
            b'0'..=b'9' => byte - b'0' + 52,
            b'-' => 62,
            b'_' => 63,
            _ => return None,
        };
        value.checked_mul(64)?.checked_add(u64::from(digit))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::{ProptestConfig, Strategy, any, proptest};
    use proptest::{collection, option, prop_assert, prop_assert_eq};
    use tidings_test_support::{assert_memory_bound, mutated};

    fn positions() -> impl Strategy<Value = Position> {
        (0..3_u64, any::<u64>(), any::<u64>()).prop_map(|(counter, random, seq)| Position {
            epoch: EpochId {
                counter,
                random: if counter == 0 { 7 } else { random },
            },
            seq,
        })
    }

    fn cursors() -> impl Strategy<Value = Cursor> {
        let entries = collection::btree_map(any::<u8>(), positions(), 0..SLOTS);
        (entries, option::of(positions())).prop_map(|(entries, record_position)| Cursor {
            record_position,
            ..entries.into_iter().collect()
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(200))]

        #[test]
        fn cursor_round_trips(cursor in cursors()) {
            let text = cursor.encode();
            prop_assert!(text.len() <= MAX_ENCODED_LEN);
            prop_assert!(text.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.~!".contains(&b)));
            prop_assert_eq!(Cursor::decode(&text), Ok(cursor));
        }

        #[test]
        fn only_canonical_encodings_decode(text in "1[A-Za-z0-9_.~!-]{0,40}|\\PC{0,40}") {
            if let Ok(cursor) = Cursor::decode(&text) {
                prop_assert_eq!(cursor.encode(), text);
            }
        }

        #[test]
        fn decode_memory_is_bounded(
            text in mutated(cursors().prop_map(|cursor| cursor.encode().into_bytes())),
        ) {
            let text = String::from_utf8_lossy(&text);
            assert_memory_bound(60, text.as_bytes(), || Cursor::decode(&text).is_ok());
        }

        #[test]
        fn offset_encodes_like_a_single_slot_cursor(slot: u8, position in positions()) {
            let offset = Offset { slot, position };
            prop_assert_eq!(offset.encode(), Cursor::single(offset).encode());
            prop_assert_eq!(Offset::decode(&offset.encode()), Ok(offset));
        }
    }

    const EID: EpochId = EpochId {
        counter: 1,
        random: 0xffff_ffff_ffff_ffff,
    };

    fn at(counter: u64, seq: u64) -> Position {
        let epoch = EpochId { counter, ..EID };
        Position { epoch, seq }
    }

    #[test]
    fn encoding_is_stable() {
        let mut cursor = Cursor::single(Offset {
            slot: 255,
            position: at(1, 64),
        });
        assert_eq!(cursor.encode(), "1D_BA.B.P__________");
        cursor.set(2, at(1, 0));
        assert_eq!(cursor.encode(), "1ACA.B.P__________~D_BA");
        cursor.set_record_position(3, Some(at(1, 5)));
        assert_eq!(cursor.encode(), "1ACA.B.P__________~D_BA!F");
        assert_eq!(Cursor::new().encode(), "1");
        assert_eq!(
            Cursor::decode("1!F.B.P__________").unwrap().encode(),
            "1!F.B.P__________"
        );
    }

    #[test]
    fn record_position_is_omitted_when_implied() {
        let offset = Offset {
            slot: 3,
            position: at(2, 10),
        };
        let mut cursor = Cursor::single(offset);
        assert_eq!(cursor.record_position(3), Some(at(2, 10)));
        assert_eq!(cursor.record_position(4), None);
        for (slot, written, is_explicit) in [
            (3, at(2, 10), false),
            (3, at(2, 9), false),
            (3, at(2, 11), true),
            // The entry's branch may not descend from this one.
            (3, at(1, 9), true),
            (4, at(1, 1), true),
        ] {
            cursor.set_record_position(slot, Some(written));
            assert_eq!(
                cursor.is_exactly(offset),
                !is_explicit,
                "{slot} {written:?}"
            );
            let expected = if is_explicit { written } else { at(2, 10) };
            assert_eq!(cursor.record_position(slot), Some(expected));
        }
    }

    #[test]
    fn set_replaces_position_even_with_lower_epoch() {
        let mut cursor = Cursor::new();
        cursor.set(3, at(2, 10));
        cursor.set(3, at(1, 4));
        assert_eq!(cursor.position(3), Some(at(1, 4)));
        assert_eq!(cursor.position(4), None);
    }

    #[test]
    fn malformed_cursors_are_rejected() {
        let refused = [
            "",                   // empty
            "2AAA.B.B",           // unknown version
            "1AAA",               // no epoch to inherit
            "1AAA.B",             // incomplete epoch
            "1AAA.B.B.B",         // too many parts
            "1AA.B.B",            // no sequence number
            "1EAB.B.B",           // slot out of range
            "1AAB.B.B~",          // missing entry
            "1ABB.B.B~AAB",       // descending slots
            "1ABB.B.B~ABB",       // duplicate slot
            "1AAAB.B.B",          // leading zero
            "1AAB.B.B~ABB.B.B",   // redundant epoch
            "1AAB.B.Q__________", // number overflows
            "1AAB.B.B!",          // no position after `!`
            "1!B",                // no epoch to inherit
            "1AAB.B.B!B!B",       // two record positions
            "1AA\u{e9}.B.B",      // not ASCII
            "1A\u{e9}A.B.B",      // not ASCII at the end of the slot
        ];
        for text in refused {
            assert_eq!(Cursor::decode(text), Err(CursorError::Malformed), "{text}");
        }
        let long = "1".repeat(MAX_ENCODED_LEN + 1);
        assert_eq!(Cursor::decode(&long), Err(CursorError::TooLong(long.len())));
    }
}
