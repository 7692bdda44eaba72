//! Tests of which bytes an erasure removes, and of which files it reads and writes.

use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use super::*;
use crate::journal::RoomOfWriteFn;
use crate::journal::rewrite::UNFINISHED_COPY_NAME;

const MINUTE: Duration = Duration::from_secs(60);

/// A journal whose values repeat one byte, which is also their room.
struct Fixture {
    journal: TestJournal<HistoryIndex>,
    dir: tempfile::TempDir,
    model: RowMap,
    now: Instant,
    searched_writes: Arc<AtomicUsize>,
}

impl Fixture {
    /// Starts with `count` rows of room `x`, about ten to a segment.
    fn new(count: u8) -> Self {
        let (dir, mut journal) = new_journal();
        journal.start_recording_extent().unwrap();
        let mut fixture = Self {
            journal,
            dir,
            model: RowMap::new(),
            now: Instant::now(),
            searched_writes: Arc::default(),
        };
        (0..count).for_each(|key| fixture.put(key, b'x'));
        fixture
    }

    fn write(&mut self, key: u8, value: Option<Vec<u8>>) {
        let change = vec![(ENTRIES_TABLE_ID, key, value)];
        commit_to_journal(&mut self.journal, &change);
        apply_to_model(&mut self.model, &change);
    }

    fn put(&mut self, key: u8, room: u8) {
        self.write(key, Some(vec![room; 190]));
    }

    /// Removes a room's rows, and requests their erasure.
    fn delete(&mut self, room: u8) {
        for ((_, key), value) in self.model.clone() {
            if value[0] == room {
                self.write(key[8], None);
            }
        }
        self.request(room);
    }

    fn request(&mut self, room: u8) {
        let room_of = self.room_of();
        self.journal
            .request_erasure(vec![vec![room].into()], room_of);
    }

    /// Restarts at `hour` of the wall clock. Returns with a sweep requested if one is due.
    fn restart_at(mut self, hour: u64) -> Self {
        self = self.reopen();
        let room_of = self.room_of();
        self.journal.enable_sweeps(room_of, hour * 3600);
        self.run_schedule_at(hour);
        self
    }

    fn run_schedule_at(&mut self, hour: u64) {
        self.journal.request_sweep_if_due(self.now, hour * 3600);
        assert!(!self.journal.has_pending_erasure(), "expiry comes first");
        self.now += MINUTE;
        self.journal.request_sweep_if_due(self.now, hour * 3600);
    }

    fn room_of(&self) -> RoomOfWriteFn {
        let count = self.searched_writes.clone();
        Arc::new(move |write| {
            count.fetch_add(1, Relaxed);
            write.value?.get(..1)
        })
    }

    /// Advances the clock, and runs a round if one is due. Returns the number of writes it read.
    fn erase_after(&mut self, time: Duration) -> usize {
        self.now += time;
        while let Some(delay) = self.journal.erase_step(self.now).unwrap() {
            std::thread::sleep(delay);
        }
        self.searched_writes.swap(0, Relaxed)
    }

    /// Waits for the rewrites, and checks the live rows before and after a restart.
    fn reopen(mut self) -> Self {
        assert_eq!(read_live_rows(&mut self.journal), self.model);
        let index = std::mem::take(&mut self.journal.index.row_index);
        let live_bytes = self.journal.index.live_bytes;
        self.journal.close();
        self.journal = open_journal(self.dir.path(), RecoveryMode::CleanClose).unwrap();
        self.journal.start_recording_extent().unwrap();
        assert_eq!(read_live_rows(&mut self.journal), self.model);
        assert_eq!(self.journal.index.live_bytes, live_bytes);
        for (table, key) in self.model.keys() {
            assert_eq!(
                self.journal.row_index().get_location(*table, key),
                index.get_location(*table, key)
            );
        }
        self
    }

    fn is_on_disk(&self, room: u8) -> bool {
        let mut files = list_segment_files(self.dir.path()).into_iter();
        files.any(|file| fs::read(file).unwrap().windows(8).any(|it| it == [room; 8]))
    }
}

#[test]
fn only_files_with_dead_rows_of_the_room_are_rewritten() {
    let mut fixture = Fixture::new(50);
    fixture.put(200, b'a');
    (0..50).for_each(|key| fixture.put(key, b'y'));
    fixture.write(200, None);
    fixture.put(201, b'a');
    let paths = list_segment_files(fixture.dir.path());
    let files: Vec<_> = paths.iter().map(|it| fs::File::open(it).unwrap()).collect();
    fixture.request(b'a');
    fixture.erase_after(Duration::ZERO);
    let _fixture = fixture.reopen();
    let replaced = files
        .iter()
        .filter(|it| it.metadata().unwrap().nlink() == 0);
    assert_eq!(replaced.count(), 1);
}

#[test]
fn later_rounds_read_only_new_files_and_those_with_the_room() {
    let mut fixture = Fixture::new(200);
    fixture.put(200, b'a');
    fixture.put(201, b'b');
    fixture.delete(b'a');
    assert_eq!(fixture.erase_after(Duration::ZERO), 203);
    fixture.delete(b'b');
    assert_eq!(fixture.erase_after(MINUTE), 4);
    let fixture = fixture.reopen();
    assert!(!fixture.is_on_disk(b'a') && !fixture.is_on_disk(b'b'));
}

#[test]
fn deletions_share_a_round_that_starts_within_a_minute() {
    let mut fixture = Fixture::new(0);
    (0..100).for_each(|key| fixture.put(key, b'a' + key % 10));
    fixture.delete(b'a');
    fixture.erase_after(Duration::ZERO);
    for room in b'b'..=b'i' {
        fixture.delete(room);
        assert_eq!(fixture.erase_after(MINUTE / 10), 0);
    }
    fixture.erase_after(MINUTE / 6);
    let fixture = fixture.reopen();
    assert!(!(b'a'..=b'i').any(|room| fixture.is_on_disk(room)) && fixture.is_on_disk(b'j'));
}

#[test]
fn padding_replaces_values_of_any_length() {
    for len in [1, 65_526, 65_527, 65_542, 98_301, 300_000] {
        let mut fixture = Fixture::new(1);
        fixture.write(1, Some(vec![b'a'; len]));
        fixture.put(2, b'x');
        fixture.delete(b'a');
        fixture.erase_after(Duration::ZERO);
        assert!(!fixture.reopen().is_on_disk(b'a'));
    }
}

#[test]
fn copy_of_an_interrupted_rewrite_is_removed_at_startup() {
    let fixture = Fixture::new(1);
    fs::write(
        fixture.dir.path().join("j").join(UNFINISHED_COPY_NAME),
        [b'a'; 20],
    )
    .unwrap();
    assert!(!fixture.reopen().is_on_disk(b'a'));
}

#[test]
fn small_segments_do_not_pile_up() {
    let mut fixture = Fixture::new(1);
    for _ in 0..200 {
        fixture.write(1, None);
        fixture.request(b'a');
        fixture.erase_after(MINUTE);
        while fixture.journal.compact_step_if_needed().unwrap() {}
    }
    assert!(fixture.journal.sealed_segments.len() < 80);
}

/// Compaction copies rows of the room and deletes segments, before and during the round.
#[test]
fn erasure_is_complete_wherever_compaction_is() {
    for (head_start, steps_per_turn) in [(0, 1), (1, 0), (3, 2), (12, 0), (14, 3)] {
        let mut fixture = Fixture::new(0);
        (0..12).for_each(|key| fixture.put(key, b'a' + key % 2));
        (0..80).for_each(|_| fixture.put(100, b'x'));
        fixture = fixture.reopen();
        for _ in 0..head_start {
            assert!(fixture.journal.compact_step_if_needed().unwrap());
        }
        fixture.delete(b'a');
        while let Some(delay) = fixture.journal.erase_step(fixture.now).unwrap() {
            std::thread::sleep(delay);
            for _ in 0..steps_per_turn {
                fixture.journal.compact_step_if_needed().unwrap();
            }
        }
        assert!(!fixture.reopen().is_on_disk(b'a'));
    }
}

#[test]
fn sweeps_rewrite_only_files_with_dead_rows() {
    let mut fixture = Fixture::new(0).restart_at(0);
    fixture.put(200, b'a');
    (0..50).for_each(|key| fixture.put(key, b'x'));
    fixture.put(201, b'b');
    for (hour, removed_key, rewrites) in [(12, Some(201), 1), (24, Some(200), 1), (36, None, 0)] {
        if let Some(key) = removed_key {
            fixture.write(key, None);
        }
        let paths = list_segment_files(fixture.dir.path());
        let files: Vec<_> = paths.iter().map(|it| fs::File::open(it).unwrap()).collect();
        let size = fixture.journal.total_bytes();
        fixture.run_schedule_at(hour);
        fixture.erase_after(MINUTE);
        fixture
            .journal
            .start_sync()
            .unwrap()
            .blocking_recv()
            .unwrap();
        let replaced = files
            .iter()
            .filter(|it| it.metadata().unwrap().nlink() == 0);
        assert_eq!(replaced.count(), rewrites);
        assert!(removed_key.is_some() || fixture.journal.total_bytes() == size);
    }
    let fixture = fixture.reopen();
    assert!(!fixture.is_on_disk(b'a') && !fixture.is_on_disk(b'b'));
}

#[test]
fn restarts_neither_postpone_nor_repeat_sweeps() {
    let mut fixture = Fixture::new(0).restart_at(100);
    fixture.put(0, b'x');
    let mut swept_at = Vec::new();
    // The clock is set back after hour 900.
    for hour in [104, 108, 112, 116, 120, 124, 900, 130, 134] {
        fixture = fixture.restart_at(hour);
        if fixture.erase_after(MINUTE) > 0 {
            swept_at.push(hour);
        }
    }
    assert_eq!(swept_at, [112, 124, 900, 130]);
}

#[test]
fn journal_without_a_finished_sweep_is_swept_at_startup() {
    let mut fixture = Fixture::new(1);
    fixture.write(0, None);
    fixture = fixture.restart_at(1);
    assert!(fixture.journal.erase_step(fixture.now).unwrap().is_some());
    fixture = fixture.restart_at(1);
    assert!(fixture.is_on_disk(b'x'));
    fixture.erase_after(MINUTE);
    assert!(!fixture.reopen().is_on_disk(b'x'));
}
