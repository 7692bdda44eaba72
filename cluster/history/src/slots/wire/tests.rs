//! Tests of the wire encoding: messages round-trip, malformed input is rejected, and decoding never
//! panics.

use proptest::prelude::{ProptestConfig, Strategy, any, proptest};
use proptest::{collection, prop_assert_eq};
use tidings_test_support::{assert_memory_bound, with_random_mutations};

use super::*;
use crate::slots::samples::ArbitraryValue;
use crate::slots::{Entry, EntryBody, EpochId, Position};

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn messages_round_trip(slot in any::<u8>(), message in SlotMessage::arbitrary_strategy()) {
        prop_assert_eq!(SlotMessage::decode(message.encode(slot)), Ok(Some((slot, message))));
    }

    #[test]
    fn truncated_or_padded_message_is_rejected(message in SlotMessage::arbitrary_strategy(), cut in any::<usize>()) {
        let bytes = message.encode(1);
        let part = bytes.slice(..cut % bytes.len());
        assert!(SlotMessage::decode(part).is_err());
        let longer = Bytes::from([&bytes[..], &[0]].concat());
        assert!(SlotMessage::decode(longer).is_err());
    }

    #[test]
    fn decoding_mutated_input_has_bounded_allocation(
        bytes in with_random_mutations(SlotMessage::arbitrary_strategy().prop_map(|message| message.encode(1).into())),
    ) {
        assert_memory_bound(60, &bytes, || SlotMessage::decode(Bytes::copy_from_slice(&bytes)).is_ok());
    }

    #[test]
    fn arbitrary_bytes_do_not_panic(kind in 0..30_u8, bytes in collection::vec(any::<u8>(), 0..60)) {
        let read = SlotMessage::decode([&[0, kind], &bytes[..]].concat().into());
        // The encoding is canonical: whatever decodes must re-encode to the same bytes.
        if let Ok(Some((slot, message))) = read {
            prop_assert_eq!(&message.encode(slot)[2..], &bytes[..]);
        }
    }
}

#[test]
fn unknown_message_kind_is_skipped() {
    assert_eq!(
        SlotMessage::decode(Bytes::from_static(&[7, 200, 1])),
        Ok(None)
    );
    assert_eq!(
        SlotMessage::decode(Bytes::new()),
        Err(DecodeError { message_kind: 0 })
    );
}

/// Stored rows encode their fields in the same way.
#[test]
fn encoding_is_stable() {
    let epoch = EpochId {
        counter: 1,
        random_tiebreaker: 2,
    };
    let entry = Entry {
        position: Position { epoch, seq: 4 },
        appended_at_ms: 258,
        body: EntryBody::Event {
            room: Bytes::from_static(b"r"),
            emit_id: Bytes::from_static(b"id"),
            payload: Some(Bytes::from_static(b"xyz")),
        },
    };
    let message = SlotMessage::ReplicateEntries {
        epoch,
        prev_seq: 3,
        entries: vec![entry.into()],
    };
    let expected: [&[u8]; 4] = [
        b"\x07\x0a\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x03\0\0\0\x01",
        b"\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x04",
        b"\0\0\0\0\0\0\x01\x02",
        b"\0\0\0\0\x01r\0\0\0\x02id\x01\0\0\0\x03xyz",
    ];
    assert_eq!(message.encode(7), expected.concat());
}
