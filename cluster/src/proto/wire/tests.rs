use proptest::prelude::{ProptestConfig, Strategy, any, prop_oneof, proptest};
use proptest::{collection, prop_assert, prop_assert_eq};
use tidings_test_support::{assert_memory_bound, mutated};

use super::*;

fn parts() -> impl Strategy<Value = Vec<TtlAmount>> {
    collection::vec(any::<TtlAmount>(), 0..=MAX_PARTS)
}

fn keys() -> impl Strategy<Value = Bytes> {
    collection::vec(any::<u8>(), 0..40).prop_map(Bytes::from)
}

fn frames() -> impl Strategy<Value = ControlFrame> {
    let rooms = || collection::vec(any::<u64>().prop_map(RoomKey), 0..50);
    let change = (any::<bool>(), any::<u64>()).prop_map(|(is_join, room)| match is_join {
        true => InterestChange::Join(RoomKey(room)),
        false => InterestChange::Leave(RoomKey(room)),
    });
    let reported = (keys(), any::<bool>(), parts());
    let reported = reported.prop_map(|(key, needs_answer, parts)| ReportEntry {
        key,
        needs_answer,
        parts,
    });
    prop_oneof![
        (any::<(u64, u32, bool, bool)>(), rooms()).prop_map(
            |((seq, total, first, last), rooms)| {
                ControlFrame::Snapshot {
                    seq,
                    total,
                    first,
                    last,
                    rooms,
                }
            }
        ),
        (0..u64::MAX / 2, collection::vec(change, 0..50))
            .prop_map(|(from, changes)| ControlFrame::Delta { from, changes }),
        any::<(u64, u64)>().prop_map(|(generation, seq)| ControlFrame::Ack { generation, seq }),
        proptest::strategy::Just(ControlFrame::Resync),
        collection::vec(reported, 0..20)
            .prop_map(|entries| ControlFrame::CounterReport { entries }),
        collection::vec((keys(), parts()), 0..20)
            .prop_map(|entries| ControlFrame::CounterAnswer { entries }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn frames_round_trip(frame in frames()) {
        let bytes = frame.encode();
        prop_assert_eq!(ControlFrame::decode(bytes), Ok(Some(frame)));
    }

    #[test]
    fn truncated_frame_is_rejected_or_decodes_differently(frame in frames(), truncated in 1..60_usize) {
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
        mutated_frame in mutated(frames().prop_map(|frame| frame.encode().into())),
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
    let delta = ControlFrame::Delta {
        from: 258,
        changes: vec![
            InterestChange::Join(RoomKey(1)),
            InterestChange::Leave(RoomKey(2)),
        ],
    };
    let bytes = b"\x02\0\0\0\0\0\0\x01\x02\x01\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\0\x02";
    assert_eq!(&delta.encode()[..], bytes);
    let report = ControlFrame::CounterReport {
        entries: vec![ReportEntry {
            key: Bytes::from_static(b"k"),
            needs_answer: true,
            parts: vec![(3, 4)],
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
        Err(MalformedFrame { kind: 0 })
    );
}

#[test]
fn oversized_frames_are_rejected() {
    let rooms = vec![RoomKey(1); MAX_ROOMS_PER_FRAME + 1];
    let snapshot = ControlFrame::Snapshot {
        seq: 1,
        total: 1,
        first: true,
        last: true,
        rooms,
    };
    assert_eq!(
        ControlFrame::decode(snapshot.encode()),
        Err(MalformedFrame {
            kind: KIND_SNAPSHOT
        })
    );
    let entries = vec![(Bytes::new(), Vec::new()); MAX_ENTRIES_PER_FRAME + 1];
    let answer = ControlFrame::CounterAnswer { entries };
    assert_eq!(
        ControlFrame::decode(answer.encode()),
        Err(MalformedFrame { kind: KIND_ANSWER })
    );
    // The sequence number of this change would overflow.
    let delta = ControlFrame::Delta {
        from: u64::MAX,
        changes: vec![InterestChange::Join(RoomKey(1))],
    };
    assert_eq!(
        ControlFrame::decode(delta.encode()),
        Err(MalformedFrame { kind: KIND_DELTA })
    );
}
