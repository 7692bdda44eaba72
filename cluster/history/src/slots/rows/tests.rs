//! Tests of the storage format: rows round-trip, corrupt rows are rejected, and decoding never
//! panics.

use proptest::prelude::{Just, ProptestConfig, Strategy, any, proptest};
use proptest::{collection, prop_assert_eq, prop_oneof};

use super::memory::InMemoryRowStore;
use super::*;
use crate::slots::StoredLog;
use crate::slots::samples::ArbitraryValue;
use crate::slots::{AgreedRoster, Entry, EpochChain, NodeId, StoredRecoveryRecord};

fn seq_strategy() -> impl Strategy<Value = u64> {
    prop_oneof![1..20_u64, 0..=MAX_SEQ]
}

fn log_writes_strategy() -> impl Strategy<Value = Vec<LogWrite>> {
    let put = (Entry::arbitrary_strategy(), seq_strategy()).prop_map(|(mut entry, seq)| {
        entry.position.seq = seq;
        LogWrite::PutEvent(entry.into())
    });
    let write = prop_oneof![
        put,
        seq_strategy().prop_map(LogWrite::RemoveEntry),
        EpochChain::arbitrary_strategy().prop_map(LogWrite::SetEpochChain),
        seq_strategy().prop_map(LogWrite::SetCompleteAboveSeq),
        seq_strategy().prop_map(LogWrite::SetEndSeq),
        (Bytes::arbitrary_strategy(), seq_strategy())
            .prop_map(|(room, watermark)| LogWrite::SetTrimWatermark(room, watermark)),
        Bytes::arbitrary_strategy().prop_map(|room| LogWrite::SetTrimWatermark(room, 0)),
        <(Bytes, Option<StoredRecoveryRecord>)>::arbitrary_strategy()
            .prop_map(|(pid, stored_record)| LogWrite::SetRecoveryRecord(pid, stored_record)),
        any::<bool>().prop_map(LogWrite::SetMayHaveLostEntries),
        <(Bytes, EpochId, Option<u64>)>::arbitrary_strategy()
            .prop_map(|(room, epoch, seq)| LogWrite::SetUnconfirmedEvent(room, epoch, seq)),
    ];
    collection::vec(write, 0..8)
}

/// Applies a write to the reference model.
fn apply_write_to_model(stored: &mut StoredLog, write: &LogWrite) {
    match write.clone() {
        LogWrite::PutEvent(entry) => drop(stored.entries.insert(entry.seq, entry.row)),
        LogWrite::AppendRecordChange(..) => unreachable!("the tests of the log cover it"),
        LogWrite::RemoveEntry(seq) => drop(stored.entries.remove(&seq)),
        LogWrite::SetEpochChain(chain) => stored.epoch_chain = chain,
        LogWrite::SetCompleteAboveSeq(from) => stored.complete_above_seq = from,
        LogWrite::SetEndSeq(end) => stored.end_seq = end,
        LogWrite::SetTrimWatermark(room, 0) => drop(stored.trim_watermarks.remove(&room)),
        LogWrite::SetTrimWatermark(room, watermark) => {
            let _ = stored.trim_watermarks.insert(room, watermark);
        }
        LogWrite::SetRecoveryRecord(pid, Some(stored_record)) => drop(
            stored
                .recovery_records
                .insert(pid, RecordRow::encode(&stored_record)),
        ),
        LogWrite::SetRecoveryRecord(pid, None) => drop(stored.recovery_records.remove(&pid)),
        LogWrite::EraseDeadEvents(_) => {}
        LogWrite::SetMayHaveLostEntries(suspect) => stored.may_have_lost_entries = suspect,
        LogWrite::SetUnconfirmedEvent(room, epoch, Some(seq)) => {
            stored.unconfirmed_event_seqs.insert((room, epoch), seq);
        }
        LogWrite::SetUnconfirmedEvent(room, epoch, None) => {
            let _ = stored.unconfirmed_event_seqs.remove(&(room, epoch));
        }
    }
}

/// Generates writes for a few slots. The flag says whether the batch is stored after them or merged
/// with the next.
fn write_batches_strategy() -> impl Strategy<Value = Vec<(SlotNo, Vec<LogWrite>, bool)>> {
    let slot = prop_oneof![Just(0_u8), Just(7), Just(255)];
    collection::vec((slot, log_writes_strategy(), any::<bool>()), 0..12)
}

fn store_batches(batches: &[(SlotNo, Vec<LogWrite>, bool)]) -> (InMemoryRowStore, Vec<StoredSlot>) {
    let (mut rows, mut changes) = (InMemoryRowStore::default(), RowChanges::default());
    let mut model = vec![StoredSlot::default(); SLOT_COUNT];
    for (slot, writes, ends_batch) in batches {
        changes.add_log_writes(*slot, writes);
        if *ends_batch {
            rows.store_changes(&std::mem::take(&mut changes));
        }
        let log = &mut model[usize::from(*slot)].log;
        writes
            .iter()
            .for_each(|write| apply_write_to_model(log, write));
    }
    rows.store_changes(&changes);
    (rows, model)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn stored_rows_round_trip(
        batches in write_batches_strategy(), promise in EpochId::arbitrary_strategy(), assignment in Option::<ReplicaAssignment>::arbitrary_strategy(),
    ) {
        let (rows, mut model) = store_batches(&batches);
        let mut table = EpochPromiseTable::default();
        table.set_slot_promise(7, promise, assignment.clone());
        (model[7].promised_epoch, model[7].replica_assignment) = (promise, assignment);
        prop_assert_eq!(EpochPromiseTable::from_stored_slots(&model), table.clone());
        prop_assert_eq!(rows.load_slots(Some(&table.encode())), Ok(model));
    }

    #[test]
    fn error_names_corrupt_row(batches in write_batches_strategy(), at: usize, cut: usize) {
        let (mut rows, _) = store_batches(&batches);
        let table = EpochPromiseTable::default().encode();
        let count = rows.entry_rows.len();
        if let Some((key, row)) = rows.entry_rows.iter_mut().nth(at % count.max(1)) {
            *row = row[..cut % row.len()].into();
            let (slot, seq) = *key;
            let found = rows.load_slots(Some(&table)).unwrap_err();
            prop_assert_eq!(found, CorruptRowError::new(RowId::Entry { slot, seq }, CorruptionKind::Malformed));
        } else if let Some((key, value)) = rows.state_rows.iter_mut().next() {
            value.push(0);
            let row = RowId::StateRow(key.clone());
            prop_assert_eq!(rows.load_slots(Some(&table)), Err(CorruptRowError::new(row, CorruptionKind::Malformed)));
        }
    }

    #[test]
    fn arbitrary_bytes_do_not_panic(
        key in collection::vec(any::<u8>(), 0..6),
        kind in prop_oneof![Just(EPOCH_CHAIN_KEY_PREFIX), Just(END_SEQ_KEY_PREFIX), Just(COMPLETE_ABOVE_SEQ_KEY_PREFIX), Just(TRIM_WATERMARK_KEY_PREFIX), Just(RECOVERY_RECORD_KEY_PREFIX), Just(UNCONFIRMED_EVENT_KEY_PREFIX)],
        value in collection::vec(any::<u8>(), 0..60),
    ) {
        let row = [&[FORMAT_VERSION], &value[..]].concat();
        let table = EpochPromiseTable::default().encode();
        let _ = load_slots([], [(key.clone(), row.clone())], Some(&table));
        let _ = load_slots([], [(vec![kind, 1], row.clone())], Some(&table));
        let _ = load_slots([(1, 1, row.clone().into())], [], Some(&table));
        let _ = (EpochPromiseTable::decode(&row), decode_membership(&row), EpochPromiseTable::decode(&value));
    }

    #[test]
    fn memberships_round_trip(
        (voters, forgotten_nodes) in <(std::collections::BTreeSet<NodeId>, _)>::arbitrary_strategy(),
        (agreed_roster, promised_ballot, accepted_proposal) in <(Option<AgreedRoster>, _, _)>::arbitrary_strategy(),
    ) {
        let membership = Membership { voters, forgotten_nodes, agreed_roster, promised_ballot, accepted_proposal };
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
        forgotten_nodes: [NodeId(7)].into(),
        ..Membership::default()
    };
    let bytes = [vec![2], ids(&[1, 2]), ids(&[7])].concat();
    assert_eq!(decode_membership(&bytes), Ok(membership));
}

#[test]
fn version_1_rows_are_reported_as_unknown_version() {
    let table = EpochPromiseTable::default().encode();
    let found = load_slots([(3, 9, vec![1, 0, 0].into())], [], Some(&table)).unwrap_err();
    assert_eq!(found.cause, CorruptionKind::UnknownVersion(1));
    assert_eq!(
        found.to_string(),
        "entry 9 of slot 3 has format version 1, but this build supports only 2"
    );
    assert_eq!(
        EpochPromiseTable::decode(&[1, 2, 3]).unwrap_err().cause,
        CorruptionKind::UnknownVersion(1)
    );
}

#[test]
fn seq_above_maximum_is_corruption() {
    let table = EpochPromiseTable::default().encode();
    let from = (
        vec![COMPLETE_ABOVE_SEQ_KEY_PREFIX, 2],
        encode_row_value(&(MAX_SEQ + 1)),
    );
    let found = load_slots([], [from], Some(&table)).unwrap_err();
    assert_eq!(found.to_string(), "state 'f' of slot 2 is corrupt");
}

#[test]
fn rows_without_promise_table_are_rejected() {
    let mut changes = RowChanges::default();
    changes.add_log_writes(1, &[LogWrite::SetEndSeq(4)]);
    let mut rows = InMemoryRowStore::default();
    rows.store_changes(&changes);
    let found = rows.load_slots(None).unwrap_err();
    assert_eq!(found.to_string(), "the promise table is missing");
    assert!(InMemoryRowStore::default().load_slots(None).is_ok());
}
