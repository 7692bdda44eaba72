use proptest::prelude::{ProptestConfig, Strategy, any, prop_oneof, proptest};
use proptest::{collection, prop_assert, prop_assert_eq};
use tidings_test_support::{assert_memory_bound, with_random_mutations};

use super::*;

fn arb_amounts_with_ttl() -> impl Strategy<Value = Vec<AmountWithTtl>> {
    collection::vec(any::<AmountWithTtl>(), 0..=MAX_AMOUNTS_PER_COUNTER)
}

fn arb_counter_key() -> impl Strategy<Value = Bytes> {
    collection::vec(any::<u8>(), 0..40).prop_map(Bytes::from)
}

fn arb_control_frame() -> impl Strategy<Value = ControlFrame> {
    let rooms = || collection::vec(any::<u64>().prop_map(RoomKey), 0..50);
    let change = (any::<bool>(), any::<u64>()).prop_map(|(is_join, room)| match is_join {
        true => RoomInterestChange::Join(RoomKey(room)),
        false => RoomInterestChange::Leave(RoomKey(room)),
    });
    let reported = (arb_counter_key(), any::<bool>(), arb_amounts_with_ttl());
    let reported =
        reported.prop_map(
            |(key, needs_remote_counts, expiring_amounts)| CounterReportEntry {
                key,
                needs_remote_counts,
                expiring_amounts,
            },
        );
    prop_oneof![
        (any::<(u64, u32, bool, bool)>(), rooms()).prop_map(
            |((last_change_seq, total_room_count, is_first_part, is_last_part), rooms)| {
                ControlFrame::RoomSnapshot {
                    last_change_seq,
                    total_room_count,
                    is_first_part,
                    is_last_part,
                    rooms,
                }
            }
        ),
        (0..u64::MAX / 2, collection::vec(change, 0..50))
            .prop_map(|(base_seq, changes)| ControlFrame::RoomDelta { base_seq, changes }),
        any::<(u64, u64)>().prop_map(|(receiver_generation, seq)| ControlFrame::RoomChangeAck {
            receiver_generation,
            seq
        }),
        proptest::strategy::Just(ControlFrame::ResyncRequest),
        collection::vec(reported, 0..20)
            .prop_map(|entries| ControlFrame::CounterReport { entries }),
        collection::vec((arb_counter_key(), arb_amounts_with_ttl()), 0..20)
            .prop_map(|entries| ControlFrame::RemoteCounts { entries }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn frames_round_trip(frame in arb_control_frame()) {
        let bytes = frame.encode();
        prop_assert_eq!(ControlFrame::decode(bytes), Ok(Some(frame)));
    }

    #[test]
    fn truncated_frame_is_rejected_or_decodes_differently(frame in arb_control_frame(), truncated in 1..60_usize) {
        let bytes = frame.encode();
        let truncated = bytes.slice(..bytes.len().saturating_sub(truncated));
        if let Ok(Some(other)) = ControlFrame::decode(truncated.clone()) {
            prop_assert!(other != frame);
            prop_assert_eq!(other.encode(), truncated);
        }
    }

    #[test]
    fn decoding_never_panics_and_uses_bounded_memory(
        kind in 0..8_u8, bytes in collection::vec(any::<u8>(), 0..400), zeros in 0..2000_usize,
        mutated_frame in with_random_mutations(arb_control_frame().prop_map(|frame| frame.encode().into())),
    ) {
        let bytes = [&[kind], &bytes[..], &vec![0; zeros]].concat();
        for bytes in [bytes, mutated_frame] {
            // Three-byte entries allocate the most per input byte.
            assert_memory_bound(70, &bytes, || ControlFrame::decode(Bytes::copy_from_slice(&bytes)).is_ok());
        }
    }
}

#[test]
fn encoding_is_stable() {
    let delta = ControlFrame::RoomDelta {
        base_seq: 258,
        changes: vec![
            RoomInterestChange::Join(RoomKey(1)),
            RoomInterestChange::Leave(RoomKey(2)),
        ],
    };
    let bytes = b"\x02\0\0\0\0\0\0\x01\x02\x01\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\0\x02";
    assert_eq!(&delta.encode()[..], bytes);
    let report = ControlFrame::CounterReport {
        entries: vec![CounterReportEntry {
            key: Bytes::from_static(b"k"),
            needs_remote_counts: true,
            expiring_amounts: vec![(3, 4)],
        }],
    };
    assert_eq!(
        &report.encode()[..],
        b"\x05\x01\0\x01k\x01\0\0\0\x03\0\0\0\x04"
    );
}

#[test]
fn unknown_kind_is_skipped() {
    assert_eq!(
        ControlFrame::decode(Bytes::from_static(&[77, 1, 2])),
        Ok(None)
    );
    assert_eq!(
        ControlFrame::decode(Bytes::new()),
        Err(MalformedFrame { frame_kind: 0 })
    );
}

#[test]
fn oversized_frames_are_rejected() {
    let rooms = vec![RoomKey(1); MAX_ROOMS_PER_FRAME + 1];
    let snapshot = ControlFrame::RoomSnapshot {
        last_change_seq: 1,
        total_room_count: 1,
        is_first_part: true,
        is_last_part: true,
        rooms,
    };
    assert_eq!(
        ControlFrame::decode(snapshot.encode()),
        Err(MalformedFrame {
            frame_kind: SNAPSHOT_FRAME_KIND
        })
    );
    let entries = vec![(Bytes::new(), Vec::new()); MAX_COUNTERS_PER_FRAME + 1];
    let answer = ControlFrame::RemoteCounts { entries };
    assert_eq!(
        ControlFrame::decode(answer.encode()),
        Err(MalformedFrame {
            frame_kind: REMOTE_COUNTS_FRAME_KIND
        })
    );
    // The sequence number of this change would overflow.
    let delta = ControlFrame::RoomDelta {
        base_seq: u64::MAX,
        changes: vec![RoomInterestChange::Join(RoomKey(1))],
    };
    assert_eq!(
        ControlFrame::decode(delta.encode()),
        Err(MalformedFrame {
            frame_kind: DELTA_FRAME_KIND
        })
    );
}
