//! Tests of the storage format: rows round-trip, corrupt rows are rejected, and decoding never
//! panics.

use proptest::prelude::{Just, ProptestConfig, Strategy, any, proptest};
use proptest::{collection, prop_assert_eq, prop_oneof};

use super::memory::MemoryRows;
use super::*;
use crate::slots::StoredLog;
use crate::slots::samples::Sample;
use crate::slots::{AgreedRoster, EpochChain, NodeId, StoredRecord};

fn seqs() -> impl Strategy<Value = u64> {
    prop_oneof![1..20_u64, 0..=MAX_SEQ]
}

fn writes() -> impl Strategy<Value = Vec<LogWrite>> {
    let put = (Entry::sample(), seqs()).prop_map(|(mut entry, seq)| {
        entry.position.seq = seq;
        LogWrite::PutEntry(Arc::new(entry))
    });
    let write = prop_oneof![
        put,
        seqs().prop_map(LogWrite::RemoveEntry),
        EpochChain::sample().prop_map(LogWrite::Chain),
        seqs().prop_map(LogWrite::CompleteAbove),
        seqs().prop_map(LogWrite::EndSeq),
        (Bytes::sample(), seqs())
            .prop_map(|(room, watermark)| LogWrite::Watermark(room, watermark)),
        Bytes::sample().prop_map(|room| LogWrite::Watermark(room, 0)),
        <(Bytes, Option<StoredRecord>)>::sample()
            .prop_map(|(pid, stored_record)| LogWrite::Record(pid, stored_record)),
        any::<bool>().prop_map(LogWrite::Suspect),
        <(Bytes, EpochId, Option<u64>)>::sample()
            .prop_map(|(room, epoch, seq)| LogWrite::Unconfirmed(room, epoch, seq)),
    ];
    collection::vec(write, 0..8)
}

/// Applies a write to the reference model.
fn apply(stored: &mut StoredLog, write: &LogWrite) {
    match write.clone() {
        LogWrite::PutEntry(entry) => drop(stored.entries.insert(entry.position.seq, entry)),
        LogWrite::RemoveEntry(seq) => drop(stored.entries.remove(&seq)),
        LogWrite::Chain(chain) => stored.chain = chain,
        LogWrite::CompleteAbove(from) => stored.complete_above = from,
        LogWrite::EndSeq(end) => stored.end_seq = end,
        LogWrite::Watermark(room, 0) => drop(stored.watermarks.remove(&room)),
        LogWrite::Watermark(room, watermark) => drop(stored.watermarks.insert(room, watermark)),
        LogWrite::Record(pid, Some(stored_record)) => {
            drop(stored.records.insert(pid, stored_record))
        }
        LogWrite::Record(pid, None) => drop(stored.records.remove(&pid)),
        LogWrite::Suspect(suspect) => stored.suspect = suspect,
        LogWrite::Unconfirmed(room, epoch, Some(seq)) => {
            stored.unconfirmed.insert((room, epoch), seq);
        }
        LogWrite::Unconfirmed(room, epoch, None) => drop(stored.unconfirmed.remove(&(room, epoch))),
    }
}

/// Generates writes for a few slots. The flag says whether the batch is stored after them or merged
/// with the next.
fn batches() -> impl Strategy<Value = Vec<(SlotNo, Vec<LogWrite>, bool)>> {
    let slot = prop_oneof![Just(0_u8), Just(7), Just(255)];
    collection::vec((slot, writes(), any::<bool>()), 0..12)
}

fn store_batches(batches: &[(SlotNo, Vec<LogWrite>, bool)]) -> (MemoryRows, Vec<StoredSlot>) {
    let (mut rows, mut changes) = (MemoryRows::default(), RowChanges::default());
    let mut model = vec![StoredSlot::default(); SLOT_COUNT];
    for (slot, writes, ends_batch) in batches {
        changes.add(*slot, writes);
        if *ends_batch {
            rows.store(&std::mem::take(&mut changes));
        }
        let log = &mut model[usize::from(*slot)].log;
        writes.iter().for_each(|write| apply(log, write));
    }
    rows.store(&changes);
    (rows, model)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn stored_rows_round_trip(
        batches in batches(), promise in EpochId::sample(), assignment in Option::<EpochAssignment>::sample(),
    ) {
        let (rows, mut model) = store_batches(&batches);
        let mut table = PromiseTable::default();
        table.set(7, promise, assignment.clone());
        (model[7].promise, model[7].assignment) = (promise, assignment);
        prop_assert_eq!(PromiseTable::from_stored(&model), table.clone());
        prop_assert_eq!(rows.load(Some(&table.encode())), Ok(model));
    }

    #[test]
    fn error_names_corrupt_row(batches in batches(), at: usize, cut: usize) {
        let (mut rows, _) = store_batches(&batches);
        let table = PromiseTable::default().encode();
        let count = rows.entries.len();
        if let Some((key, row)) = rows.entries.iter_mut().nth(at % count.max(1)) {
            row.truncate(cut % row.len());
            let (slot, seq) = *key;
            let found = rows.load(Some(&table)).unwrap_err();
            prop_assert_eq!(found, CorruptRowError::new(RowId::Entry { slot, seq }, Corruption::Malformed));
        } else if let Some((key, value)) = rows.state.iter_mut().next() {
            value.push(0);
            let row = RowId::State(key.clone());
            prop_assert_eq!(rows.load(Some(&table)), Err(CorruptRowError::new(row, Corruption::Malformed)));
        }
    }

    #[test]
    fn arbitrary_bytes_do_not_panic(
        key in collection::vec(any::<u8>(), 0..6),
        kind in prop_oneof![Just(KEY_CHAIN), Just(KEY_END_SEQ), Just(KEY_COMPLETE_ABOVE), Just(KEY_WATERMARK), Just(KEY_RECORD), Just(KEY_UNCONFIRMED)],
        value in collection::vec(any::<u8>(), 0..60),
    ) {
        let row = [&[FORMAT_VERSION], &value[..]].concat();
        let table = PromiseTable::default().encode();
        let _ = load([], [(key.clone(), row.clone())], Some(&table));
        let _ = load([], [(vec![kind, 1], row.clone())], Some(&table));
        let _ = load([(1, 1, row.clone())], [], Some(&table));
        let _ = (PromiseTable::decode(&row), decode_membership(&row), PromiseTable::decode(&value));
    }

    #[test]
    fn memberships_round_trip(
        (voters, forgotten) in <(std::collections::BTreeSet<NodeId>, _)>::sample(),
        (agreed, promised, accepted) in <(Option<AgreedRoster>, _, _)>::sample(),
    ) {
        let membership = Membership { voters, forgotten, agreed, promised, accepted };
        prop_assert_eq!(decode_membership(&encode_membership(&membership)), Ok(membership));
    }
}

/// The bytes are the format before agreed rosters, for voters 1 and 2 with node 7 forgotten.
#[test]
fn legacy_roster_decodes_as_provisional() {
    let ids = |ids: &[u64]| {
        let bytes = ids.iter().flat_map(|id| id.to_be_bytes());
        [0, 0, 0, ids.len() as u8]
            .into_iter()
            .chain(bytes)
            .collect()
    };
    let membership = Membership {
        voters: [NodeId(1), NodeId(2)].into(),
        forgotten: [NodeId(7)].into(),
        ..Membership::default()
    };
    let bytes = [vec![2], ids(&[1, 2]), ids(&[7])].concat();
    assert_eq!(decode_membership(&bytes), Ok(membership));
}

#[test]
fn version_1_rows_are_reported_as_unknown_version() {
    let table = PromiseTable::default().encode();
    let found = load([(3, 9, vec![1, 0, 0])], [], Some(&table)).unwrap_err();
    assert_eq!(found.cause, Corruption::UnknownVersion(1));
    assert_eq!(
        found.to_string(),
        "entry 9 of slot 3 has format version 1, but this build supports only 2"
    );
    assert_eq!(
        PromiseTable::decode(&[1, 2, 3]).unwrap_err().cause,
        Corruption::UnknownVersion(1)
    );
}

#[test]
fn seq_above_maximum_is_corruption() {
    let table = PromiseTable::default().encode();
    let from = (vec![KEY_COMPLETE_ABOVE, 2], encode(&(MAX_SEQ + 1)));
    let found = load([], [from], Some(&table)).unwrap_err();
    assert_eq!(found.to_string(), "state 'f' of slot 2 is corrupt");
}

#[test]
fn rows_without_promise_table_are_rejected() {
    let mut changes = RowChanges::default();
    changes.add(1, &[LogWrite::EndSeq(4)]);
    let mut rows = MemoryRows::default();
    rows.store(&changes);
    let found = rows.load(None).unwrap_err();
    assert_eq!(found.to_string(), "the promise table is missing");
    assert!(MemoryRows::default().load(None).is_ok());
}
