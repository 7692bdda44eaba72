//! Tests of the journal's durability and corruption detection.

use std::{num::NonZeroU32, sync::LazyLock};

use proptest::prelude::{any, prop_assert, prop_assert_eq, proptest};
use rust_decimal::Decimal;

use super::*;
use crate::{
    book::OrderBook,
    order::{OrderEvent, OrderState},
};

fn build_record(number: u64) -> JournalRecord {
    JournalRecord {
        recorded_at: number,
        account_name: "ann".into(),
        order_id: (number % 2).to_string(),
        event: OrderEvent::RefusedByTrader("a\nb".into()),
    }
}

fn block_on<F: Future>(work: F) -> F::Output {
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    runtime.unwrap().block_on(work)
}

/// Bytes of a journal with a header and four lines.
static SAMPLE_JOURNAL: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let dir = tempfile::tempdir().unwrap();
    let (journal, _) = Journal::open(dir.path()).unwrap();
    for number in 0..4 {
        block_on(journal.write(build_record(number))).unwrap();
    }
    fs::read(dir.path().join(JOURNAL_FILE)).unwrap()
});

/// Parses journal bytes through a temporary file.
fn parse_journal_bytes(bytes: &[u8]) -> Result<Vec<JournalRecord>, JournalOpenError> {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(bytes).unwrap();
    file.rewind().unwrap();
    read_records(Path::new("orders"), &file).map(|(records, _)| records)
}

#[test]
fn written_records_persist_and_journal_is_locked() {
    let dir = tempfile::tempdir().unwrap();
    let (journal, _) = Journal::open(dir.path()).unwrap();
    let all = (0..5).map(|number| journal.write(build_record(number)));
    let all: Vec<_> = all.collect();
    block_on(journal.wait_until_flushed()).unwrap();
    drop(all);
    assert!(matches!(
        Journal::open(dir.path()),
        Err(JournalOpenError::LockedByAnotherProcess(_))
    ));
    assert_eq!(
        journal.read_order_history("1").unwrap(),
        [build_record(1), build_record(3)]
    );
    let bytes = fs::read(dir.path().join(JOURNAL_FILE)).unwrap();
    assert!(
        parse_journal_bytes(&bytes)
            .unwrap()
            .into_iter()
            .eq((0..5).map(build_record))
    );
}

#[test]
fn reads_journal_of_first_release() {
    let records = parse_journal_bytes(include_bytes!("released-1")).unwrap();
    let mut book = OrderBook::new(NonZeroU32::new(200).unwrap());
    records
        .iter()
        .for_each(|record| book.apply_journal_record(record));
    let orders = book.orders();
    let orders = orders.map(|order| (order.id.as_str(), order.state, order.filled_quantity));
    let expected = [
        ("dear", OrderState::RejectedByBroker, 0),
        ("ended", OrderState::Canceled, 0),
        ("guarded", OrderState::Filled, 2),
        ("guarded.loss", OrderState::Working, 0),
        ("guarded.profit", OrderState::Working, 0),
        ("lost", OrderState::Filled, 1),
        ("market", OrderState::Filled, 3),
        ("waits", OrderState::Working, 0),
    ];
    let expected = expected.map(|(id, state, filled)| (id, state, Decimal::from(filled)));
    assert!(orders.eq(expected));
    assert_eq!(book.next_notification(), None);
}

#[test]
fn compaction_archives_orders_and_keeps_history() {
    let dir = tempfile::tempdir().unwrap();
    let (journal, _) = Journal::open(dir.path()).unwrap();
    for number in 0..6 {
        block_on(journal.write(build_record(number))).unwrap();
    }
    // Run twice, as after a crash between writing the two files.
    for _ in 0..2 {
        let old = BTreeSet::from([
            (build_record(1).account_name, "1".to_owned()),
            ("another".to_owned(), "0".to_owned()),
        ]);
        assert!(block_on(journal.archive_orders(old)).unwrap());
        let mut archive = OpenOptions::new();
        let archive = archive.append(true).open(dir.path().join(ARCHIVE_FILE));
        archive.unwrap().write_all(b"cut sho").unwrap();
        assert!(matches!(
            Journal::open(dir.path()),
            Err(JournalOpenError::LockedByAnotherProcess(_))
        ));
        let history = [build_record(1), build_record(3), build_record(5)];
        assert_eq!(journal.read_order_history("1").unwrap(), history);
        block_on(journal.write(build_record(6))).unwrap();
        let bytes = fs::read(dir.path().join(JOURNAL_FILE)).unwrap();
        assert!(
            parse_journal_bytes(&bytes)
                .unwrap()
                .iter()
                .all(|record| record.order_id == "0")
        );
    }
}

/// After a power failure, a write's later sectors may be on disk without the earlier ones.
#[test]
fn torn_final_line_is_dropped_but_torn_earlier_line_is_corruption() {
    let mut intact = FORMAT_HEADER_LINE.as_bytes().to_vec();
    let mut ends = vec![intact.len()];
    for number in 0..3 {
        let records: Vec<JournalRecord> = (0..20).map(|_| build_record(number)).collect();
        intact.extend(encode_line(&records).unwrap());
        ends.push(intact.len());
    }
    assert_eq!(parse_journal_bytes(&intact).unwrap().len(), 60);
    for (which, is_last) in [(2, true), (1, false)] {
        let (begin, end) = (ends[which], ends[which + 1]);
        let block = begin.next_multiple_of(SECTOR_BYTES as usize);
        for blank in [
            begin..block,
            block..block + SECTOR_BYTES as usize,
            begin..block + 512,
        ] {
            assert!(!blank.is_empty() && blank.end < end);
            let mut torn = intact.clone();
            torn[blank].fill(0);
            match parse_journal_bytes(&torn) {
                Ok(records) => assert!(is_last && records.len() == 40),
                Err(JournalOpenError::Corrupt { line, .. }) => {
                    assert!(!is_last && line == which + 2);
                }
                Err(other) => panic!("{other}"),
            }
        }
    }
}

proptest! {
    #[test]
    fn truncation_is_tolerated_and_bit_flip_reported(
        at in any::<proptest::sample::Index>(), bit in 0..8u8)
    {
        let intact = &*SAMPLE_JOURNAL;
        let lines = |bytes: &[u8]| bytes.iter().filter(|byte| **byte == b'\n').count();
        let at = at.index(intact.len());
        let cut = parse_journal_bytes(&intact[..at]).unwrap();
        prop_assert_eq!(cut.len(), lines(&intact[..at]).saturating_sub(1));
        let mut damaged = intact.clone();
        damaged[at] ^= 1 << bit;
        match parse_journal_bytes(&damaged) {
            // A flipped final newline looks like a truncated write.
            Ok(records) => {
                prop_assert_eq!((at, records.len()), (intact.len() - 1, 3));
            }
            Err(JournalOpenError::UnknownFormat(_)) => prop_assert!(lines(&intact[..at]) == 0),
            Err(JournalOpenError::Corrupt { line, .. }) => {
                prop_assert_eq!(line, lines(&intact[..at]) + 1);
            }
            Err(other) => panic!("{other}"),
        }
    }
}
