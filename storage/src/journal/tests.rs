//! Model-based tests of the journal, and tests of recovery from crashes, power loss and corruption.

mod damage;
mod erasure;
mod tails;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use proptest::collection::vec;
use proptest::prelude::{Strategy, any, prop_oneof, proptest};
use proptest::sample::Index;

use super::{
    Journal, JournalIndex, LoadError, MAX_SEGMENT_BYTES, RecoveryMode, RowWrite,
    index::{ENTRIES_TABLE_ID, HistoryIndex, STATE_TABLE_ID},
    syncer::{FileSyncer, SyncThread},
};
use crate::health::StorageHealth;

type RowMap = BTreeMap<(u8, Vec<u8>), Vec<u8>>;

/// The rows after each record, by the segment file and the offset at which the record ends.
type StatesByEnd = BTreeMap<(PathBuf, u64), RowMap>;

/// The writes of one journal record, each with its table, key and new value.
type WriteBatch = Vec<(u8, u8, Option<Vec<u8>>)>;

fn arb_write_batch() -> impl Strategy<Value = WriteBatch> {
    let value = proptest::option::weighted(0.7, vec(any::<u8>(), 0..200));
    vec(
        (
            prop_oneof![ENTRIES_TABLE_ID..=STATE_TABLE_ID],
            0..20_u8,
            value,
        ),
        1..4,
    )
}

fn padded_key(key: u8) -> Vec<u8> {
    // Padded to the length of an entry key.
    [vec![0; 8], vec![key]].concat()
}

fn commit_to_journal<R: JournalIndex>(journal: &mut Journal<R>, change: &WriteBatch) {
    let keys: Vec<_> = change
        .iter()
        .map(|(_, number, _)| padded_key(*number))
        .collect();
    let writes = change.iter().zip(&keys);
    let writes =
        writes.map(|((table, _, value), key)| RowWrite::new(*table, key, value.as_deref()));
    journal
        .commit(&writes.collect::<Vec<_>>(), &[], &[])
        .unwrap();
}

fn apply_to_model(map: &mut RowMap, change: &WriteBatch) {
    for (table, number, value) in change {
        let row = (*table, padded_key(*number));
        match value {
            Some(value) => map.insert(row, value.clone()),
            None => map.remove(&row),
        };
    }
}

/// Returns all live rows, read from the segment files.
fn read_live_rows<R: JournalIndex>(journal: &mut Journal<R>) -> RowMap {
    let mut found = RowMap::new();
    let each = |table, key: &[u8], value: &[u8]| {
        found.insert((table, key.to_vec()), value.to_vec());
        Ok::<_, std::io::Error>(())
    };
    journal.for_each_live_row(each).unwrap();
    found
}

/// A journal with its syncer thread.
struct TestJournal<R>(Journal<R>, SyncThread);

impl<R: JournalIndex> TestJournal<R> {
    fn with_syncer<E>(make: impl FnOnce(FileSyncer) -> Result<Journal<R>, E>) -> Result<Self, E> {
        let (syncer, syncing) = FileSyncer::start(Arc::new(StorageHealth::new(0))).unwrap();
        Ok(Self(make(syncer)?, syncing))
    }

    /// Flushes, and waits until all syncs and removals are done.
    fn close(mut self) {
        self.0.flush().unwrap();
        drop(self.0);
        self.1.join().unwrap();
    }
}

impl<R> std::ops::Deref for TestJournal<R> {
    type Target = Journal<R>;

    fn deref(&self) -> &Journal<R> {
        &self.0
    }
}

impl<R> std::ops::DerefMut for TestJournal<R> {
    fn deref_mut(&mut self) -> &mut Journal<R> {
        &mut self.0
    }
}

fn new_journal() -> (tempfile::TempDir, TestJournal<HistoryIndex>) {
    let dir = tempfile::tempdir().unwrap();
    let dir_path = dir.path().join("j");
    let journal = TestJournal::with_syncer(|syncer| {
        Journal::create(&dir_path, HistoryIndex::default(), syncer)
    });
    (dir, journal.unwrap())
}

fn open_journal(dir: &Path, mode: RecoveryMode) -> Result<TestJournal<HistoryIndex>, LoadError> {
    let dir_path = dir.join("j");
    TestJournal::with_syncer(|syncer| {
        Journal::open(&dir_path, HistoryIndex::default(), mode, syncer, &|| {})
    })
}

/// Returns the segment files, oldest first.
fn list_segment_files(dir: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(dir.join("j")).unwrap();
    let mut files: Vec<_> = files.map(|file| file.unwrap().path()).collect();
    files.sort();
    files
}

proptest! {
    #[test]
    fn journal_matches_map_model(
        changes in vec((arb_write_batch(), any::<bool>()), 1..80),
        stop: Index,
    ) {
        let (dir, mut journal) = new_journal();
        let mut map = RowMap::new();
        let stop = stop.index(changes.len());
        for (number, (change, compacts)) in changes.into_iter().enumerate() {
            if number == stop {
                journal.close();
                journal = open_journal(dir.path(), RecoveryMode::ProcessCrash).unwrap();
            }
            commit_to_journal(&mut journal, &change);
            apply_to_model(&mut map, &change);
            while compacts && journal.compact_step_if_needed().unwrap() {}
            assert_eq!(read_live_rows(&mut journal), map);
            for (row, value) in &map {
                let stored = journal.row_index().get_location(row.0, &row.1).unwrap();
                let found = journal.read_value(stored.position, stored.length as usize);
                assert_eq!(&found.unwrap(), value);
            }
        }
    }

    /// Wherever the last segment is truncated, exactly the records before the cut remain.
    #[test]
    fn crash_leaves_a_prefix_of_records(
        changes in vec(arb_write_batch(), 1..30),
        at: Index,
    ) {
        let (dir, _journal, states) = journal_with_changes(&changes);
        let last = list_segment_files(dir.path()).pop().unwrap();
        let length = fs::metadata(&last).unwrap().len();
        let at = at.index(length as usize + 1) as u64;
        truncate_file(&last, at);
        let found = read_live_rows(&mut open_journal(dir.path(), RecoveryMode::ProcessCrash).unwrap());
        assert_eq!(found, state_before(&states, &last, at));
        assert_eq!(read_live_rows(&mut open_journal(dir.path(), RecoveryMode::ProcessCrash).unwrap()), found);
    }

    /// Zeroing a tail of one of the last two segments leaves exactly the records before it.
    #[test]
    fn power_loss_drops_only_the_tail(
        changes in vec(arb_write_batch(), 30..80),
        at: Index,
    ) {
        let (dir, _journal, states) = journal_with_changes(&changes);
        let files = list_segment_files(dir.path());
        let file = &files[files.len().saturating_sub(2)];
        let mut bytes = fs::read(file).unwrap();
        let at = at.index(bytes.len());
        // Bytes that are zero already stay intact.
        let first_changed = (at..bytes.len()).find(|at| bytes[*at] != 0);
        let expected = match first_changed {
            Some(at) => state_before(&states, file, at as u64),
            None => states.last_key_value().unwrap().1.clone(),
        };
        bytes[at..].fill(0);
        fs::write(file, bytes).unwrap();
        let found = read_live_rows(&mut open_journal(dir.path(), RecoveryMode::PowerLoss).unwrap());
        assert_eq!(found, expected);
    }
}

/// Returns the rows after all records that precede byte `offset` of `file`.
fn state_before(states: &StatesByEnd, file: &Path, offset: u64) -> RowMap {
    let last = states.range(..=(file.to_owned(), offset)).next_back();
    last.map(|(_, rows)| rows.clone()).unwrap_or_default()
}

fn truncate_file(path: &Path, length: u64) {
    let file = fs::OpenOptions::new().write(true).open(path).unwrap();
    file.set_len(length).unwrap();
}

/// Writes `changes` to a new journal. Also returns the expected rows after each change.
fn journal_with_changes(
    changes: &[WriteBatch],
) -> (tempfile::TempDir, TestJournal<HistoryIndex>, StatesByEnd) {
    let (dir, mut journal) = new_journal();
    let (mut states, mut rows) = (StatesByEnd::new(), RowMap::new());
    for change in changes {
        commit_to_journal(&mut journal, change);
        apply_to_model(&mut rows, change);
        let file = journal.segment_path(journal.active_segment.number);
        let end = journal.active_segment.size_bytes + journal.write_buffer.len() as u64;
        states.insert((file, end), rows.clone());
    }
    journal.flush().unwrap();
    (dir, journal, states)
}

/// Returns a journal with a few long-lived rows at its start, followed by many overwritten ones.
fn journal_with_overwritten_rows() -> (tempfile::TempDir, TestJournal<HistoryIndex>, RowMap) {
    let changes = (0..400_u32).map(|round| {
        let key = if round < 5 { 50 + round } else { round % 5 };
        vec![(
            ENTRIES_TABLE_ID,
            key as u8,
            Some(round.to_be_bytes().repeat(20)),
        )]
    });
    let (dir, journal, mut states) = journal_with_changes(&changes.collect::<Vec<_>>());
    (dir, journal, states.pop_last().unwrap().1)
}

#[test]
fn compaction_removes_mostly_dead_segments() {
    let (dir, mut journal, mut map) = journal_with_overwritten_rows();
    assert!(list_segment_files(dir.path()).len() > 10);
    while journal.compact_step_if_needed().unwrap() {}
    assert!(
        journal.total_bytes() < 4 * MAX_SEGMENT_BYTES,
        "{}",
        journal.total_bytes()
    );
    // A tombstone must not be compacted away before its row.
    let removes = vec![(ENTRIES_TABLE_ID, 50, None)];
    commit_to_journal(&mut journal, &removes);
    apply_to_model(&mut map, &removes);
    for round in 0..400_u32 {
        let change = vec![(STATE_TABLE_ID, 1, Some(round.to_be_bytes().repeat(20)))];
        commit_to_journal(&mut journal, &change);
        apply_to_model(&mut map, &change);
        journal.flush().unwrap();
        journal.compact_step_if_needed().unwrap();
    }
    journal.close();
    assert!(
        list_segment_files(dir.path()).len() <= 5,
        "{:?}",
        list_segment_files(dir.path())
    );
    assert_eq!(
        read_live_rows(&mut open_journal(dir.path(), RecoveryMode::ProcessCrash).unwrap()),
        map
    );
}

#[test]
fn corruption_is_reported_and_salvaged() {
    let (dir, journal, map) = journal_with_overwritten_rows();
    journal.close();
    let all = list_segment_files(dir.path());
    // Corrupt the first long-lived row.
    let mut bytes = fs::read(&all[0]).unwrap();
    bytes[40] ^= 1;
    fs::write(&all[0], bytes).unwrap();
    for mode in [RecoveryMode::ProcessCrash, RecoveryMode::PowerLoss] {
        let Err(LoadError::Corrupt(detail)) = open_journal(dir.path(), mode) else {
            panic!("the corruption was not detected")
        };
        assert!(
            detail.ends_with("0000000001 has an invalid record at byte 8"),
            "{detail}"
        );
    }
    let mut journal = open_journal(dir.path(), RecoveryMode::Salvage).unwrap();
    let mut left = map;
    left.remove(&(ENTRIES_TABLE_ID, padded_key(50))).unwrap();
    assert_eq!(read_live_rows(&mut journal), left);
    journal.close();
    assert_eq!(
        read_live_rows(&mut open_journal(dir.path(), RecoveryMode::ProcessCrash).unwrap()),
        left
    );
}

#[test]
fn missing_segment_is_corruption() {
    let (dir, journal, map) = journal_with_overwritten_rows();
    journal.close();
    let all = list_segment_files(dir.path());
    let check = || {
        let opened = open_journal(dir.path(), RecoveryMode::PowerLoss);
        assert!(matches!(opened, Err(LoadError::Corrupt(_))));
        let mut journal = open_journal(dir.path(), RecoveryMode::Salvage).unwrap();
        let rows = read_live_rows(&mut journal);
        journal.close();
        rows
    };
    fs::remove_file(&all[3]).unwrap();
    assert_eq!(check(), map, "the segment had only dead rows");
    fs::remove_dir_all(dir.path().join("j")).unwrap();
    assert_eq!(check(), RowMap::new());
}
