//! Tests of rows: what is stored is read again as it was; nothing else is, and nothing makes it
//! panic.

use proptest::prelude::{Just, ProptestConfig, Strategy, any, proptest};
use proptest::{collection, prop_assert_eq, prop_oneof};

use super::memory::Rows;
use super::*;
use crate::slots::Stored;
use crate::slots::samples::Sample;
use crate::slots::{AgreedRoster, Chain, KeptRecord, NodeId};

fn seqs() -> impl Strategy<Value = u64> {
    prop_oneof![1..20_u64, 0..=MAX_SEQ]
}

fn writes() -> impl Strategy<Value = Vec<Write>> {
    let put = (Entry::sample(), seqs()).prop_map(|(mut entry, seq)| {
        entry.position.seq = seq;
        Write::Put(Arc::new(entry))
    });
    let write = prop_oneof![
        put,
        seqs().prop_map(Write::Remove),
        Chain::sample().prop_map(Write::Chain),
        seqs().prop_map(Write::From),
        seqs().prop_map(Write::End),
        (Bytes::sample(), seqs()).prop_map(|(room, mark)| Write::Mark(room, mark)),
        Bytes::sample().prop_map(|room| Write::Mark(room, 0)),
        <(Bytes, Option<KeptRecord>)>::sample().prop_map(|(pid, kept)| Write::Record(pid, kept)),
        any::<bool>().prop_map(Write::Suspect),
        <(Bytes, Eid, Option<u64>)>::sample()
            .prop_map(|(room, eid, seq)| Write::Unconfirmed(room, eid, seq)),
    ];
    collection::vec(write, 0..8)
}

/// What each write says.
fn apply(stored: &mut Stored, write: &Write) {
    match write.clone() {
        Write::Put(entry) => drop(stored.entries.insert(entry.position.seq, entry)),
        Write::Remove(seq) => drop(stored.entries.remove(&seq)),
        Write::Chain(chain) => stored.chain = chain,
        Write::From(from) => stored.from = from,
        Write::End(end) => stored.end = end,
        Write::Mark(room, 0) => drop(stored.marks.remove(&room)),
        Write::Mark(room, mark) => drop(stored.marks.insert(room, mark)),
        Write::Record(pid, Some(kept)) => drop(stored.records.insert(pid, kept)),
        Write::Record(pid, None) => drop(stored.records.remove(&pid)),
        Write::Suspect(suspect) => stored.suspect = suspect,
        Write::Unconfirmed(room, eid, Some(seq)) => {
            stored.unconfirmed.insert((room, eid), seq);
        }
        Write::Unconfirmed(room, eid, None) => drop(stored.unconfirmed.remove(&(room, eid))),
    }
}

/// Changes of some slots: each piece is stored by itself or with the next.
fn pieces() -> impl Strategy<Value = Vec<(SlotNo, Vec<Write>, bool)>> {
    let slot = prop_oneof![Just(0_u8), Just(7), Just(255)];
    collection::vec((slot, writes(), any::<bool>()), 0..12)
}

fn stored(pieces: &[(SlotNo, Vec<Write>, bool)]) -> (Rows, Vec<StoredSlot>) {
    let (mut rows, mut changes) = (Rows::default(), Changes::default());
    let mut model = vec![StoredSlot::default(); SLOTS];
    for (slot, writes, ends) in pieces {
        changes.add(*slot, writes);
        if *ends {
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
    fn what_is_stored_is_loaded(
        pieces in pieces(), promise in Eid::sample(), record in Option::<Reign>::sample(),
    ) {
        let (rows, mut model) = stored(&pieces);
        let mut table = Table::default();
        table.set(7, promise, record.clone());
        (model[7].promise, model[7].record) = (promise, record);
        prop_assert_eq!(Table::of(&model), table.clone());
        prop_assert_eq!(rows.load(Some(&table.encode())), Ok(model));
    }

    #[test]
    fn a_damaged_row_is_named(pieces in pieces(), at: usize, cut: usize) {
        let (mut rows, _) = stored(&pieces);
        let table = Table::default().encode();
        let count = rows.entries.len();
        if let Some((key, row)) = rows.entries.iter_mut().nth(at % count.max(1)) {
            row.truncate(cut % row.len());
            let (slot, seq) = *key;
            let found = rows.load(Some(&table)).unwrap_err();
            prop_assert_eq!(found, Damaged::new(Row::Entry { slot, seq }, Why::Content));
        } else if let Some((key, value)) = rows.state.iter_mut().next() {
            value.push(0);
            let row = Row::State(key.clone());
            prop_assert_eq!(rows.load(Some(&table)), Err(Damaged::new(row, Why::Content)));
        }
    }

    #[test]
    fn no_bytes_make_it_panic(
        key in collection::vec(any::<u8>(), 0..6),
        kind in prop_oneof![Just(CHAIN), Just(END), Just(FROM), Just(MARK), Just(RECORD), Just(UNCONFIRMED)],
        value in collection::vec(any::<u8>(), 0..60),
    ) {
        let row = [&[VERSION], &value[..]].concat();
        let table = Table::default().encode();
        let _ = load([], [(key.clone(), row.clone())], Some(&table));
        let _ = load([], [(vec![kind, 1], row.clone())], Some(&table));
        let _ = load([(1, 1, row.clone())], [], Some(&table));
        let _ = (Table::decode(&row), decode_membership(&row), Table::decode(&value));
    }

    #[test]
    fn memberships_round_trip(
        (counted, forgotten) in <(std::collections::BTreeSet<NodeId>, _)>::sample(),
        (agreed, promised, accepted) in <(Option<AgreedRoster>, _, _)>::sample(),
    ) {
        let membership = Membership { counted, forgotten, agreed, promised, accepted };
        prop_assert_eq!(decode_membership(&encode_membership(&membership)), Ok(membership));
    }
}

/// The bytes are what `encode_roster` of commit d454573 makes of the ids 1 and 2, with 7 forgotten.
#[test]
fn a_roster_of_an_earlier_version_is_provisional() {
    let ids = |ids: &[u64]| {
        let bytes = ids.iter().flat_map(|id| id.to_be_bytes());
        [0, 0, 0, ids.len() as u8]
            .into_iter()
            .chain(bytes)
            .collect()
    };
    let membership = Membership {
        counted: [NodeId(1), NodeId(2)].into(),
        forgotten: [NodeId(7)].into(),
        ..Membership::default()
    };
    let bytes = [vec![2], ids(&[1, 2]), ids(&[7])].concat();
    assert_eq!(decode_membership(&bytes), Ok(membership));
}

#[test]
fn rows_of_one_nodes_form_are_told_apart() {
    let table = Table::default().encode();
    let found = load([(3, 9, vec![1, 0, 0])], [], Some(&table)).unwrap_err();
    assert_eq!(found.why, Why::Version(1));
    assert_eq!(
        found.to_string(),
        "entry 9 of slot 3 has format 1, this version knows 2"
    );
    assert_eq!(Table::decode(&[1, 2, 3]).unwrap_err().why, Why::Version(1));
}

#[test]
fn a_number_that_no_log_reaches_is_damage() {
    let table = Table::default().encode();
    let from = (vec![FROM, 2], encode(&(MAX_SEQ + 1)));
    let found = load([], [from], Some(&table)).unwrap_err();
    assert_eq!(found.to_string(), "state 'f' of slot 2 is damaged");
}

#[test]
fn rows_without_their_table_are_refused() {
    let mut changes = Changes::default();
    changes.add(1, &[Write::End(4)]);
    let mut rows = Rows::default();
    rows.store(&changes);
    let found = rows.load(None).unwrap_err();
    assert_eq!(found.to_string(), "the table of promises is missing");
    assert!(Rows::default().load(None).is_ok());
}
