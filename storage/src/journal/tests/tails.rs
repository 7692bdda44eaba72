//! Tests of values that share their tails.

use std::time::{Duration, Instant};

use super::*;

const TAIL_LEN: usize = 300;

/// A journal whose values consist of their key, which is also their room, and a tail.
struct Fixture {
    journal: TestJournal<HistoryIndex>,
    dir: tempfile::TempDir,
    model: RowMap,
    now: Instant,
}

impl Fixture {
    fn new() -> Self {
        let (dir, journal) = new_journal();
        Self {
            journal,
            dir,
            model: RowMap::new(),
            now: Instant::now(),
        }
    }

    fn put(&mut self, number: u8, tail: &[u8]) {
        let (key, head) = (padded_key(number), [number]);
        let write = RowWrite::new(ENTRIES_TABLE_ID, &key, Some(&head));
        self.journal.commit(&[write], &[tail], &[]).unwrap();
        self.model
            .insert((ENTRIES_TABLE_ID, key), [&head, tail].concat());
    }

    fn write_without_tail(&mut self, number: u8, value: Option<Vec<u8>>) {
        let change = vec![(ENTRIES_TABLE_ID, number, value)];
        commit_to_journal(&mut self.journal, &change);
        apply_to_model(&mut self.model, &change);
    }

    fn erase(&mut self, number: u8) {
        self.write_without_tail(number, None);
        let rooms = vec![vec![number].into()];
        self.journal.request_erasure(
            rooms,
            Arc::new(|write| write.value.filter(|_| write.table_id == ENTRIES_TABLE_ID)),
        );
        self.now += Duration::from_secs(60);
        while let Some(delay) = self.journal.erase_step(self.now).unwrap() {
            std::thread::sleep(delay);
        }
    }

    fn assert_matches_model(&mut self) {
        let index = self.journal.row_index();
        for ((table, key), value) in &self.model {
            let (at, tail) = (
                index.get_location(*table, key).unwrap(),
                index.tail_of(*table, key),
            );
            let found = self
                .journal
                .read_whole_value(at.position, at.length as usize, tail);
            assert_eq!(&found.unwrap(), value);
        }
        assert_eq!(read_live_rows(&mut self.journal), self.model);
    }

    fn reopen(mut self) -> Self {
        self.assert_matches_model();
        let live_bytes = self.journal.index.live_bytes;
        self.journal.close();
        self.journal = open_journal(self.dir.path(), RecoveryMode::CleanClose).unwrap();
        assert_eq!(self.journal.index.live_bytes, live_bytes);
        self.assert_matches_model();
        self
    }

    fn count_on_disk(&self, byte: u8) -> usize {
        let files = list_segment_files(self.dir.path()).into_iter();
        let bytes: Vec<_> = files.flat_map(|it| fs::read(it).unwrap()).collect();
        bytes
            .split(|it| *it != byte)
            .map(|run| run.len() / TAIL_LEN)
            .sum()
    }
}

#[test]
fn tail_is_stored_once_per_segment_before_and_after_compaction() {
    let mut fixture = Fixture::new();
    for number in 0..70 {
        fixture.put(number, &[b'a' + number % 2; TAIL_LEN]);
        fixture.journal.flush().unwrap();
    }
    assert_eq!(
        (fixture.count_on_disk(b'a'), fixture.count_on_disk(b'b')),
        (2, 2)
    );
    fixture.journal.start_next_segment().unwrap();
    fixture.journal.compact_all(&|| {}).unwrap();
    assert_eq!(fixture.reopen().count_on_disk(b'a'), 2);
}

#[test]
fn tails_with_the_same_checksum_stay_distinct() {
    assert_eq!(crc32fast::hash(b"plumless"), crc32fast::hash(b"buckeroo"));
    let mut fixture = Fixture::new();
    fixture.put(0, b"plumless");
    fixture.put(1, b"buckeroo");
    fixture.reopen();
}

#[test]
fn tail_is_erased_with_its_last_live_row() {
    let mut fixture = Fixture::new();
    (0..3).for_each(|number| fixture.put(number, &[b'a'; TAIL_LEN]));
    fixture.write_without_tail(2, None);
    for (number, count) in [(0, 1), (1, 0)] {
        fixture.erase(number);
        fixture = fixture.reopen();
        assert_eq!(fixture.count_on_disk(b'a'), count);
    }
}

#[test]
fn salvage_drops_only_the_rows_of_a_corrupt_tail() {
    let mut fixture = Fixture::new();
    (0..4).for_each(|number| fixture.put(number, &[b'a' + number % 2; TAIL_LEN]));
    fixture.journal.close();
    let file = list_segment_files(fixture.dir.path()).remove(0);
    let mut bytes = fs::read(&file).unwrap();
    bytes[TAIL_LEN / 2] ^= 1;
    fs::write(file, bytes).unwrap();
    fixture.journal = open_journal(fixture.dir.path(), RecoveryMode::Salvage).unwrap();
    fixture.model.retain(|_, value| value[1] == b'b');
    fixture.reopen();
}

proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(32))]

    #[test]
    fn rows_stay_whole_and_erasing_all_leaves_no_tail(
        steps in vec((0..30, 0..6_u8, b'a'..=b'f'), 1..300),
    ) {
        let mut fixture = Fixture::new();
        for (action, number, byte) in steps {
            match action {
                0 => fixture = fixture.reopen(),
                1 => fixture.erase(number),
                2 => fixture.write_without_tail(number, None),
                3 => fixture.write_without_tail(number, Some(vec![number])),
                4..20 => drop(fixture.journal.compact_step_if_needed().unwrap()),
                _ => fixture.put(number, &[byte; TAIL_LEN]),
            }
            fixture.assert_matches_model();
        }
        (0..6).for_each(|number| fixture.erase(number));
        let fixture = fixture.reopen();
        assert!((b'a'..=b'f').all(|byte| fixture.count_on_disk(byte) == 0));
    }
}
