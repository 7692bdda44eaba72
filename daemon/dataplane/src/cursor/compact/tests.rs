//! Tests of the compact encoding of cursors.

use proptest::{collection, option, prelude::*};
use serde::{Deserialize, Serialize};
use tidings_cluster::hash::{splitmix64, splitmix64_finalize};
use tidings_test_support::{assert_memory_bound, golden::GoldenSamples, with_random_mutations};

use super::*;
use crate::cursor::{CursorFormat, MAX_ENCODED_LEN};

fn encode(cursor: &Cursor) -> String {
    cursor.encode_as(CursorFormat::Compact)
}

fn position(process: u64, counter: u64, seq: u64) -> Position {
    let epoch = EpochId {
        counter,
        random_tiebreaker: splitmix64_finalize(process),
    };
    Position { epoch, seq }
}

fn cursor_strategy() -> impl Strategy<Value = Cursor> {
    let sizes = (
        prop_oneof![1..7_u64, 60..300_u64],
        prop_oneof![1..5_usize, 1..600_usize],
    );
    sizes.prop_flat_map(|(processes, rooms)| {
        let number = || (any::<u64>(), 0..=64_u32).prop_map(|(it, by)| it.unbounded_shr(by));
        let at = || (0..processes, number(), number()).prop_map(|it| position(it.0, it.1, it.2));
        let entries = collection::vec((any::<SlotNo>(), at()), rooms);
        (entries, option::of(at())).prop_map(|(entries, recovery_record_position)| Cursor {
            recovery_record_position,
            ..entries.into_iter().collect()
        })
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn cursor_round_trips(cursor in cursor_strategy()) {
        let text = encode(&cursor);
        if cursor.iter().count() < MIN_SLOTS {
            prop_assert_eq!(&text, &cursor.encode());
        } else {
            prop_assert!(text.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it)));
        }
        prop_assert_eq!(Cursor::decode(&text), Ok(cursor));
    }

    #[test]
    fn damaged_text_is_rejected_or_canonical(
        text in with_random_mutations(cursor_strategy().prop_map(|it| encode(&it).into_bytes())),
    ) {
        let text = String::from_utf8_lossy(&text);
        if let Ok(cursor) = assert_memory_bound(1, text.as_bytes(), || Cursor::decode(&text)) {
            prop_assert!(cursor.slot_positions.is_sorted_by(|a, b| a.0 < b.0));
            prop_assert!(encode(&cursor) == text || cursor.encode() == text);
        }
    }
}

#[test]
fn truncated_or_extended_text_is_rejected() {
    let entries = (0..9).map(|slot| (slot, position(1, 2, slot.into())));
    let text = encode(&entries.collect());
    assert!((0..text.len()).all(|len| Cursor::decode(&text[..len]).is_err()));
    assert!(Cursor::decode(&format!("{text}A")).is_err());
}

#[test]
fn largest_cursors_are_within_the_limit() {
    for zero_count in 0..=SlotNo::MAX {
        let entries = (0..=SlotNo::MAX).map(|slot| {
            let number = if slot < zero_count { 0 } else { u64::MAX };
            (slot, position(slot.into(), number, number))
        });
        let cursor = Cursor {
            recovery_record_position: Some(position(256, u64::MAX, u64::MAX)),
            ..entries.collect()
        };
        let text = encode(&cursor);
        assert!(text.len() <= MAX_ENCODED_LEN);
        assert_eq!(Cursor::decode(&text), Ok(cursor));
    }
}

/// Three nodes have restarted after a day with 300 entries per second, and one slot is far ahead.
#[test]
fn fifty_rooms_take_at_most_300_characters_on_average() {
    let mut state = 0;
    let mut below = |limit| splitmix64(&mut state) % limit;
    let lengths = (0..100).map(|_| {
        let entries = (0..=50).map(|room| {
            let seq = if room == 50 {
                1 << 26
            } else {
                50_000 + below(100_000)
            };
            (below(256) as SlotNo, position(below(6), 2 + below(6), seq))
        });
        encode(&entries.collect()).len()
    });
    let mean = lengths.sum::<usize>() / 100;
    assert!(mean <= 300, "{mean}");
}

/// One cursor in both versions. A round trip through serde converts each into the other.
#[derive(Clone, Serialize, Deserialize)]
#[serde(into = "[String; 2]")]
struct PlainAndCompact(Cursor, Cursor);

impl From<PlainAndCompact> for [String; 2] {
    fn from(PlainAndCompact(plain, compact): PlainAndCompact) -> Self {
        [compact.encode(), encode(&plain)]
    }
}

#[test]
fn encoding_is_stable() {
    GoldenSamples::load("node", "offset").assert_round_trip::<PlainAndCompact>();
}
