//! A journal beside a plain map; and whatever a kill, a power cut or a bad disk leaves of its files.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use proptest::collection::vec;
use proptest::prelude::{Strategy, any, prop_oneof, proptest};
use proptest::sample::Index;

use super::{
    FILE, Flaw, Journal, Leniency, Rows, Write,
    index::{ENTRIES, HistoryIndex, STATE},
    syncer::{Syncer, Syncing},
};
use crate::health::Pulse;

type Map = BTreeMap<(u8, Vec<u8>), Vec<u8>>;

/// One record: keys and what they are from then on.
type Change = Vec<(u8, u8, Option<Vec<u8>>)>;

fn change() -> impl Strategy<Value = Change> {
    let value = proptest::option::weighted(0.7, vec(any::<u8>(), 0..200));
    vec((prop_oneof![ENTRIES..=STATE], 0..20_u8, value), 1..4)
}

fn key(key: u8) -> Vec<u8> {
    // As long as that of an entry.
    [vec![0; 8], vec![key]].concat()
}

fn commit<R: Rows>(journal: &mut Journal<R>, change: &Change) {
    let keys: Vec<_> = change.iter().map(|(_, number, _)| key(*number)).collect();
    let writes = change.iter().zip(&keys);
    let writes = writes.map(|((table, _, value), key)| Write {
        table: *table,
        key,
        value: value.as_deref(),
    });
    journal.commit(&writes.collect::<Vec<_>>()).unwrap();
}

fn apply(map: &mut Map, change: &Change) {
    for (table, number, value) in change {
        let row = (*table, key(*number));
        match value {
            Some(value) => map.insert(row, value.clone()),
            None => map.remove(&row),
        };
    }
}

/// All rows, as they stand in the files.
fn rows<R: Rows>(journal: &mut Journal<R>) -> Map {
    let mut found = Map::new();
    let each = |table, key: &[u8], value: &[u8]| {
        found.insert((table, key.to_vec()), value.to_vec());
        Ok::<_, std::io::Error>(())
    };
    journal.each(each).unwrap();
    found
}

/// A journal, and the thread that is behind it.
struct Opened<R>(Journal<R>, Syncing);

impl<R: Rows> Opened<R> {
    fn make<E>(make: impl FnOnce(Syncer) -> Result<Journal<R>, E>) -> Result<Self, E> {
        let (syncer, syncing) = Syncer::start(Arc::new(Pulse::new(0))).unwrap();
        Ok(Self(make(syncer)?, syncing))
    }

    /// Waits until all is on the disk, and what was to be removed is gone.
    fn close(mut self) {
        self.0.flush().unwrap();
        drop(self.0);
        self.1.end().unwrap();
    }
}

impl<R> std::ops::Deref for Opened<R> {
    type Target = Journal<R>;

    fn deref(&self) -> &Journal<R> {
        &self.0
    }
}

impl<R> std::ops::DerefMut for Opened<R> {
    fn deref_mut(&mut self) -> &mut Journal<R> {
        &mut self.0
    }
}

fn new() -> (tempfile::TempDir, Opened<HistoryIndex>) {
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path().join("j");
    let journal = Opened::make(|syncer| Journal::create(&folder, HistoryIndex::default(), syncer));
    (dir, journal.unwrap())
}

fn open(dir: &Path, leniency: Leniency) -> Result<Opened<HistoryIndex>, Flaw> {
    let folder = dir.join("j");
    Opened::make(|syncer| Journal::open(&folder, HistoryIndex::default(), leniency, syncer, &|| {}))
}

/// The files, oldest first.
fn files(dir: &Path) -> Vec<std::path::PathBuf> {
    let files = fs::read_dir(dir.join("j")).unwrap();
    let mut files: Vec<_> = files.map(|file| file.unwrap().path()).collect();
    files.sort();
    files
}

proptest! {
    #[test]
    fn rows_are_what_a_map_holds(
        changes in vec((change(), any::<bool>()), 1..80),
        stop: Index,
    ) {
        let (dir, mut listed) = new();
        let mut map = Map::new();
        let stop = stop.index(changes.len());
        for (number, (change, tidies)) in changes.into_iter().enumerate() {
            if number == stop {
                listed.close();
                listed = open(dir.path(), Leniency::Killed).unwrap();
            }
            commit(&mut listed, &change);
            apply(&mut map, &change);
            while tidies && listed.tidy().unwrap() {}
            assert_eq!(rows(&mut listed), map);
            for (row, value) in &map {
                let stored = listed.rows().get(row.0, &row.1).unwrap();
                let found = listed.read(stored.place, stored.length as usize);
                assert_eq!(&found.unwrap(), value);
            }
        }
    }

    /// Whatever of the last write comes to the disk: each record is there whole, or not at all.
    #[test]
    fn a_kill_leaves_what_was_written_until_some_moment(
        changes in vec(change(), 1..30),
        at: Index,
    ) {
        let (dir, _journal, states) = written(&changes);
        let last = files(dir.path()).pop().unwrap();
        let length = fs::metadata(&last).unwrap().len();
        cut(&last, at.index(length as usize + 1) as u64);
        let found = rows(&mut open(dir.path(), Leniency::Killed).unwrap());
        assert!(states.contains(&found));
        assert_eq!(rows(&mut open(dir.path(), Leniency::Killed).unwrap()), found);
    }

    /// What a power cut leaves of the last two files is some earlier state, too.
    #[test]
    fn a_power_cut_takes_the_end_and_nothing_else(
        changes in vec(change(), 30..80),
        at: Index,
    ) {
        let (dir, _journal, states) = written(&changes);
        let files = files(dir.path());
        let file = &files[files.len().saturating_sub(2)];
        let mut bytes = fs::read(file).unwrap();
        let at = at.index(bytes.len());
        bytes[at..].fill(0);
        fs::write(file, bytes).unwrap();
        let found = rows(&mut open(dir.path(), Leniency::PowerCut).unwrap());
        assert!(states.contains(&found));
    }
}

fn cut(path: &Path, length: u64) {
    let file = fs::OpenOptions::new().write(true).open(path).unwrap();
    file.set_len(length).unwrap();
}

/// A journal that these changes were written to, and its rows after each of them.
fn written(changes: &[Change]) -> (tempfile::TempDir, Opened<HistoryIndex>, Vec<Map>) {
    let (dir, mut journal) = new();
    let mut states = vec![Map::new()];
    for change in changes {
        commit(&mut journal, change);
        let mut next = states.last().unwrap().clone();
        apply(&mut next, change);
        states.push(next);
    }
    journal.flush().unwrap();
    (dir, journal, states)
}

/// A journal with rows that last from its begin on, among many that do not.
fn long() -> (tempfile::TempDir, Opened<HistoryIndex>, Map) {
    let changes = (0..400_u32).map(|round| {
        let key = if round < 5 { 50 + round } else { round % 5 };
        vec![(ENTRIES, key as u8, Some(round.to_be_bytes().repeat(20)))]
    });
    let (dir, journal, mut states) = written(&changes.collect::<Vec<_>>());
    (dir, journal, states.pop().unwrap())
}

#[test]
fn files_go_when_little_of_them_counts() {
    let (dir, mut journal, mut map) = long();
    assert!(files(dir.path()).len() > 10);
    while journal.tidy().unwrap() {}
    assert!(journal.length() < 4 * FILE, "{}", journal.length());
    // What removes a row goes no earlier than the row.
    let removes = vec![(ENTRIES, 50, None)];
    commit(&mut journal, &removes);
    apply(&mut map, &removes);
    for round in 0..400_u32 {
        let change = vec![(STATE, 1, Some(round.to_be_bytes().repeat(20)))];
        commit(&mut journal, &change);
        apply(&mut map, &change);
        journal.flush().unwrap();
        journal.tidy().unwrap();
    }
    journal.close();
    assert!(files(dir.path()).len() <= 5, "{:?}", files(dir.path()));
    assert_eq!(rows(&mut open(dir.path(), Leniency::Killed).unwrap()), map);
}

#[test]
fn damage_is_told_and_what_is_left_is_written_anew() {
    let (dir, journal, map) = long();
    journal.close();
    let all = files(dir.path());
    // Amid the first row that lasts.
    let mut bytes = fs::read(&all[0]).unwrap();
    bytes[40] ^= 1;
    fs::write(&all[0], bytes).unwrap();
    for leniency in [Leniency::Killed, Leniency::PowerCut] {
        let Err(Flaw::Damaged(said)) = open(dir.path(), leniency) else {
            panic!("not noticed")
        };
        assert!(
            said.ends_with("0000000001 holds no record at byte 8"),
            "{said}"
        );
    }
    let mut journal = open(dir.path(), Leniency::Damage).unwrap();
    let mut left = map;
    left.remove(&(ENTRIES, key(50))).unwrap();
    assert_eq!(rows(&mut journal), left);
    journal.close();
    assert_eq!(rows(&mut open(dir.path(), Leniency::Killed).unwrap()), left);
}

#[test]
fn a_file_that_is_missing_is_damage() {
    let (dir, journal, _) = long();
    journal.close();
    let all = files(dir.path());
    let check = || {
        let opened = open(dir.path(), Leniency::PowerCut);
        assert!(matches!(opened, Err(Flaw::Damaged(_))));
        open(dir.path(), Leniency::Damage).unwrap();
    };
    fs::remove_file(&all[3]).unwrap();
    check();
    fs::remove_dir_all(dir.path().join("j")).unwrap();
    check();
}
