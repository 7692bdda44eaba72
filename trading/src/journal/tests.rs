//! Tests of the journal: what is written is there, and damage is noticed.

use std::{num::NonZeroU32, sync::LazyLock};

use proptest::prelude::{any, prop_assert, prop_assert_eq, proptest};
use rust_decimal::Decimal;

use super::*;
use crate::{
    book::Book,
    order::{Event, State},
};

fn record(number: u64) -> Record {
    Record {
        at: number,
        account: "ann".into(),
        order: (number % 2).to_string(),
        event: Event::Refused("a\nb".into()),
    }
}

fn block_on<F: Future>(work: F) -> F::Output {
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    runtime.unwrap().block_on(work)
}

/// A journal with four lines behind the first.
static WHOLE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let folder = tempfile::tempdir().unwrap();
    let (journal, _) = Journal::open(folder.path()).unwrap();
    for number in 0..4 {
        block_on(journal.write(record(number))).unwrap();
    }
    fs::read(folder.path().join(NAME)).unwrap()
});

/// Reads a copy of a journal.
fn reads(bytes: &[u8]) -> Result<Vec<Record>, JournalError> {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(bytes).unwrap();
    file.rewind().unwrap();
    read(Path::new("orders"), &file).map(|(records, _)| records)
}

#[test]
fn what_was_written_is_there_and_only_for_one() {
    let folder = tempfile::tempdir().unwrap();
    let (journal, _) = Journal::open(folder.path()).unwrap();
    let all = (0..5).map(|number| journal.write(record(number)));
    let all: Vec<_> = all.collect();
    block_on(journal.flushed()).unwrap();
    drop(all);
    assert!(matches!(
        Journal::open(folder.path()),
        Err(JournalError::InUse(_))
    ));
    assert_eq!(journal.story("1").unwrap(), [record(1), record(3)]);
    let bytes = fs::read(folder.path().join(NAME)).unwrap();
    assert!(reads(&bytes).unwrap().into_iter().eq((0..5).map(record)));
}

#[test]
fn what_a_release_has_written_is_there() {
    let records = reads(include_bytes!("released-1")).unwrap();
    let mut book = Book::new(NonZeroU32::new(200).unwrap());
    records.iter().for_each(|record| book.apply(record));
    let orders = book.orders();
    let orders = orders.map(|order| (order.id.as_str(), order.state, order.filled));
    let expected = [
        ("dear", State::Rejected, 0),
        ("ended", State::Canceled, 0),
        ("guarded", State::Filled, 2),
        ("guarded.loss", State::Working, 0),
        ("guarded.profit", State::Working, 0),
        ("lost", State::Filled, 1),
        ("market", State::Filled, 3),
        ("waits", State::Working, 0),
    ];
    let expected = expected.map(|(id, state, filled)| (id, state, Decimal::from(filled)));
    assert!(orders.eq(expected));
    assert_eq!(book.news(), None);
}

#[test]
fn old_orders_move_to_the_archive_and_keep_their_story() {
    let folder = tempfile::tempdir().unwrap();
    let (journal, _) = Journal::open(folder.path()).unwrap();
    for number in 0..6 {
        block_on(journal.write(record(number))).unwrap();
    }
    // Twice, as after a death between the two files.
    for _ in 0..2 {
        let old = BTreeSet::from([
            (record(1).account, "1".to_owned()),
            ("another".to_owned(), "0".to_owned()),
        ]);
        assert!(block_on(journal.archive(old)).unwrap());
        let mut archive = OpenOptions::new();
        let archive = archive.append(true).open(folder.path().join(ARCHIVE));
        archive.unwrap().write_all(b"cut sho").unwrap();
        assert!(matches!(
            Journal::open(folder.path()),
            Err(JournalError::InUse(_))
        ));
        let story = [record(1), record(3), record(5)];
        assert_eq!(journal.story("1").unwrap(), story);
        block_on(journal.write(record(6))).unwrap();
        let bytes = fs::read(folder.path().join(NAME)).unwrap();
        assert!(
            reads(&bytes)
                .unwrap()
                .iter()
                .all(|record| record.order == "0")
        );
    }
}

/// After a power cut, the later blocks of a write may be there without the earlier ones.
#[test]
fn a_last_write_that_lacks_blocks_is_dropped_and_an_earlier_one_reported() {
    let mut whole = FORMAT.as_bytes().to_vec();
    let mut ends = vec![whole.len()];
    for number in 0..3 {
        let records: Vec<Record> = (0..20).map(|_| record(number)).collect();
        whole.extend(line(&records).unwrap());
        ends.push(whole.len());
    }
    assert_eq!(reads(&whole).unwrap().len(), 60);
    for (which, is_last) in [(2, true), (1, false)] {
        let (begin, end) = (ends[which], ends[which + 1]);
        let block = begin.next_multiple_of(SECTOR as usize);
        for blank in [
            begin..block,
            block..block + SECTOR as usize,
            begin..block + 512,
        ] {
            assert!(!blank.is_empty() && blank.end < end);
            let mut torn = whole.clone();
            torn[blank].fill(0);
            match reads(&torn) {
                Ok(records) => assert!(is_last && records.len() == 40),
                Err(JournalError::Damaged { line, .. }) => {
                    assert!(!is_last && line == which + 2);
                }
                Err(other) => panic!("{other}"),
            }
        }
    }
}

proptest! {
    #[test]
    fn an_end_that_is_cut_off_is_dropped_and_other_damage_reported(
        at in any::<proptest::sample::Index>(), bit in 0..8u8)
    {
        let whole = &*WHOLE;
        let lines = |bytes: &[u8]| bytes.iter().filter(|byte| **byte == b'\n').count();
        let at = at.index(whole.len());
        let cut = reads(&whole[..at]).unwrap();
        prop_assert_eq!(cut.len(), lines(&whole[..at]).saturating_sub(1));
        let mut damaged = whole.clone();
        damaged[at] ^= 1 << bit;
        match reads(&damaged) {
            // A line without an end was cut short.
            Ok(records) => {
                prop_assert_eq!((at, records.len()), (whole.len() - 1, 3));
            }
            Err(JournalError::Format(_)) => prop_assert!(lines(&whole[..at]) == 0),
            Err(JournalError::Damaged { line, .. }) => {
                prop_assert_eq!(line, lines(&whole[..at]) + 1);
            }
            Err(other) => panic!("{other}"),
        }
    }
}
