//! Tests that no damage to a journal with a recorded extent goes unnoticed.

use std::fs;
use std::path::Path;

use super::{
    ENTRIES_TABLE_ID, HistoryIndex, LoadError, RecoveryMode, TestJournal, commit_to_journal,
    list_segment_files, new_journal, open_journal, read_live_rows, truncate_file,
};
use crate::journal::record::MAGIC;

const VERIFYING_MODES: [RecoveryMode; 2] = [RecoveryMode::CleanClose, RecoveryMode::ProcessCrash];

fn append_records(journal: &mut TestJournal<HistoryIndex>, count: u8) {
    for number in 0..count {
        let change = vec![(ENTRIES_TABLE_ID, number % 4, Some(vec![number; 200]))];
        commit_to_journal(journal, &change);
        journal.flush().unwrap();
    }
}

fn journal_with_records(count: u8) -> (tempfile::TempDir, TestJournal<HistoryIndex>) {
    let (dir, mut journal) = new_journal();
    journal.start_recording_extent().unwrap();
    append_records(&mut journal, count);
    (dir, journal)
}

fn closed_journal_with_three_segments() -> tempfile::TempDir {
    let (dir, journal) = journal_with_records(22);
    journal.close();
    assert_eq!(list_segment_files(dir.path()).len(), 3);
    dir
}

/// Asserts that the journal opens with the values of these records, in the order of their keys.
fn assert_recovers(dir: &Path, mode: RecoveryMode, numbers: [u8; 4]) {
    let mut journal = open_journal(dir, mode).unwrap();
    let values: Vec<_> = read_live_rows(&mut journal).into_values().collect();
    assert_eq!(values, numbers.map(|it| vec![it; 200]));
    journal.close();
}

fn assert_corrupt(dir: &Path, damage: &str) {
    for mode in VERIFYING_MODES {
        let error = open_journal(dir, mode).err();
        assert!(
            matches!(error, Some(LoadError::Corrupt(_))),
            "{damage} in {mode:?}: {error:?}"
        );
    }
}

#[test]
fn flipped_bit_or_truncation_is_detected_at_any_offset() {
    let dir = closed_journal_with_three_segments();
    for file in list_segment_files(dir.path()) {
        let intact = fs::read(&file).unwrap();
        // The magic bytes and two records, which is all of the last segment.
        for at in 0..MAGIC.len() + 2 * 224 {
            let mut flipped = intact.clone();
            flipped[at] ^= 1 << (at % 8);
            fs::remove_file(&file).unwrap();
            fs::write(&file, flipped).unwrap();
            assert_corrupt(dir.path(), &format!("bit at {at} of {file:?}"));
            truncate_file(&file, at as u64);
            assert_corrupt(dir.path(), &format!("end at {at} of {file:?}"));
        }
        fs::write(&file, intact).unwrap();
    }
    assert_recovers(dir.path(), RecoveryMode::CleanClose, [20, 21, 18, 19]);
}

#[test]
fn any_missing_segment_is_detected_once() {
    for (index, kept) in [
        (0, [20, 21, 18, 19]),
        (1, [20, 21, 6, 7]),
        (2, [16, 17, 18, 19]),
    ] {
        let dir = closed_journal_with_three_segments();
        fs::remove_file(&list_segment_files(dir.path())[index]).unwrap();
        assert_corrupt(dir.path(), &format!("segment {index}"));
        let mut journal = open_journal(dir.path(), RecoveryMode::Salvage).unwrap();
        journal.start_recording_extent().unwrap();
        journal.close();
        assert_recovers(dir.path(), RecoveryMode::CleanClose, kept);
    }
}

#[test]
fn torn_write_is_tolerated_only_after_a_crash() {
    let dir = closed_journal_with_three_segments();
    let last = list_segment_files(dir.path()).pop().unwrap();
    truncate_file(&last, fs::metadata(&last).unwrap().len() + 3);
    assert!(open_journal(dir.path(), RecoveryMode::CleanClose).is_err());
    assert_recovers(dir.path(), RecoveryMode::ProcessCrash, [20, 21, 18, 19]);
}

#[test]
fn compaction_is_not_mistaken_for_damage() {
    let (dir, mut journal) = journal_with_records(100);
    while journal.compact_step_if_needed().unwrap() {}
    journal.close();
    for mode in VERIFYING_MODES {
        assert_recovers(dir.path(), mode, [96, 97, 98, 99]);
    }
    // After a downgrade, the extent is no longer recorded.
    let mut journal = open_journal(dir.path(), RecoveryMode::CleanClose).unwrap();
    append_records(&mut journal, 100);
    while journal.compact_step_if_needed().unwrap() {}
    journal.close();
    assert_recovers(dir.path(), RecoveryMode::CleanClose, [96, 97, 98, 99]);
}

#[test]
fn open_journal_notices_a_segment_that_lost_whole_records() {
    let (dir, mut journal) = journal_with_records(100);
    truncate_file(&list_segment_files(dir.path())[0], MAGIC.len() as u64);
    let segments = journal.written_segments();
    assert!(segments[0].is_damaged() && !segments[1..].iter().any(|it| it.is_damaged()));
    let read = journal.for_each_live_row(|_, _, _| std::io::Result::Ok(()));
    assert!(read.is_err());
    assert!(journal.compact_step_if_needed().is_err());
    assert_corrupt(dir.path(), "truncation");
}
