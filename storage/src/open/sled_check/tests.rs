//! Opens real sled directories in the states that a power loss can leave. sled 0.34.7 syncs no blob
//! (`pagecache/blob_io.rs`), so any may be missing or torn while the log points to it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    time::Duration,
};

use super::SledCheck;
use crate::{
    OpenError, StoreConfig,
    embedded::{
        kinds::TableKind,
        sled_log::{SEGMENT_BYTES, segment_start},
        sled_syncer::read_synced_length,
    },
    files::StorePaths,
    open::{lock::wait_for_sled_unlock, open},
};

/// The fill byte of each row's value, by key.
type Rows = BTreeMap<u8, u8>;

const BLOB_LOSSES: [fn(&Path); 3] = [
    |blob| fs::remove_file(blob).unwrap(),
    |blob| fs::write(blob, []).unwrap(),
    |blob| fs::write(blob, vec![0; 200_000]).unwrap(),
];

/// A closed store.
struct Fixture {
    paths: StorePaths,
    config: StoreConfig,
    _dir: tempfile::TempDir,
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let config = StoreConfig {
            load_stall_timeout: Duration::from_secs(5),
            ..StoreConfig::without_disk_reserve(dir.path().join("store"))
        };
        let paths = StorePaths::new(&config.path).unwrap();
        Self {
            paths,
            config,
            _dir: dir,
        }
    }

    /// Opens the store, which must be undamaged, commits each key and fill byte as a row of
    /// `row_bytes`, and closes the store. Returns all rows.
    fn write(&self, writes: impl IntoIterator<Item = (u8, u8)>, row_bytes: usize) -> Rows {
        let (store, report) = open(self.config.clone()).unwrap();
        assert_eq!(report.corrupt_copy_path, None);
        let mut tables = store.tables;
        for (key, fill) in writes {
            tables.persisted_tables.begin_storage_call(true);
            tables.put_row(TableKind::Metadata, &[key], &vec![fill; row_bytes]);
            tables.persisted_tables.commit(Vec::new());
        }
        let rows = tables.table(TableKind::Metadata).rows_after_key(None);
        let rows = rows.map(|(key, value)| (key[0], value[0])).collect();
        tables.close(true).unwrap();
        wait_for_sled_unlock(&self.paths.sled_log_file()).unwrap();
        rows
    }

    fn read(&self) -> Rows {
        self.write([], 0)
    }

    fn blobs(&self) -> BTreeSet<u64> {
        let entries = fs::read_dir(self.paths.sled_blob_dir()).unwrap();
        let names = entries.map(|entry| entry.unwrap().file_name());
        names
            .map(|name| name.to_str().unwrap().parse().unwrap())
            .collect()
    }

    fn newest_blob(&self) -> PathBuf {
        self.paths.sled_blob_file(*self.blobs().last().unwrap())
    }

    /// Asserts that opening reports damage. Returns the paths of the saved copy.
    fn expect_damage(&self) -> StorePaths {
        let root = match open(self.config.clone()) {
            Ok((store, report)) => {
                store.tables.close(true).unwrap();
                drop(store.lock);
                // A rebuilt store stays repaired.
                self.read();
                report.corrupt_copy_path.expect("the loss is reported")
            }
            Err(OpenError::Corrupt { copy_path, .. }) => copy_path,
            Err(error) => panic!("{error}"),
        };
        StorePaths { root }
    }
}

fn filled(count: u8, fill: u8) -> Rows {
    (0..count).map(|key| (key, fill)).collect()
}

#[test]
fn loss_of_an_unsynced_blob_keeps_a_prefix_of_the_writes() {
    for lose in BLOB_LOSSES {
        for lost_index in [0, 3, 9, 13] {
            let store = Fixture::new();
            store.write(filled(8, 1), 140_000);
            let record = fs::read(store.paths.sled_synced_length_file()).unwrap();
            let synced_blobs = store.blobs();
            store.write(filled(20, 2), 140_000);
            fs::write(store.paths.sled_synced_length_file(), record).unwrap();
            let lost = *store
                .blobs()
                .difference(&synced_blobs)
                .nth(lost_index)
                .unwrap();
            lose(&store.paths.sled_blob_file(lost));

            let rows = store.read();
            let kept = rows.values().filter(|fill| **fill == 2).count();
            assert!((lost_index / 2..=lost_index).contains(&kept), "{rows:?}");
            let mut expected = filled(8, 1);
            expected.extend(filled(kept as u8, 2));
            assert_eq!(rows, expected);
            store.write(filled(20, 3), 140_000);
            assert_eq!(store.read(), filled(20, 3));
        }
    }
}

#[test]
fn loss_of_a_blob_that_should_be_on_disk_is_reported() {
    let preparations: [fn(&Fixture); 3] = [
        |_| {},
        // Reopening moves the blob's pointer into a snapshot.
        |store| drop(store.read()),
        // Earlier releases wrote no record.
        |store| fs::remove_file(store.paths.sled_synced_length_file()).unwrap(),
    ];
    for prepare in preparations {
        for lose in BLOB_LOSSES {
            let store = Fixture::new();
            store.write(filled(12, 1), 15_000);
            prepare(&store);
            lose(&store.newest_blob());
            store.expect_damage();
        }
    }
}

#[test]
fn torn_synced_log_is_copied_before_sled_erases_it() {
    let store = Fixture::new();
    store.write(filled(20, 1), 3_000);
    let length = read_synced_length(&store.paths).unwrap().unwrap();
    assert_eq!(segment_start(length), 0);
    let log = File::options()
        .write(true)
        .open(store.paths.sled_log_file());
    log.unwrap().write_all_at(&[0; 512], length / 2).unwrap();
    let torn = fs::read(store.paths.sled_log_file()).unwrap();
    assert!(fs::read(store.expect_damage().sled_log_file()).unwrap() == torn);
}

#[test]
fn reused_segments_and_deleted_blobs_are_not_damage() {
    let store = Fixture::new();
    for round in 0..8 {
        let writes = (0..6).flat_map(|_| filled(40, 99).into_iter().chain(filled(40, round)));
        let rows = store.write(writes, [15_000, 3_000][usize::from(round % 2)]);
        assert_eq!(rows, filled(40, round));
        let check = SledCheck::run(&store.paths, &|| {}).unwrap();
        let synced = check.synced_length.unwrap();
        assert!(check.end_lsn == synced || check.end_lsn == synced.next_multiple_of(SEGMENT_BYTES));
        if round % 3 == 0 {
            fs::remove_file(store.paths.sled_synced_length_file()).unwrap();
        }
    }
    assert_eq!(store.read(), filled(40, 7));
    let file_length = fs::metadata(store.paths.sled_log_file()).unwrap().len();
    assert!(read_synced_length(&store.paths).unwrap() > Some(file_length));
}

/// Covers `get_snapshot_files` in sled's `config.rs`, which does not skip the temporary file of
/// `write_snapshot`.
#[test]
fn unfinished_snapshot_is_not_damage() {
    let store = Fixture::new();
    let rows = store.write(filled(3, 1), 10);
    let snapshot = store
        .paths
        .sled_dir()
        .join("snap.00000000000FFFFF.generating");
    fs::write(snapshot, []).unwrap();
    assert_eq!(store.read(), rows);
}
