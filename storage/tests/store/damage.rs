//! Tests of kinds of corruption seen in practice: the error reported, the copy made, and the data
//! lost.

use std::fs;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tidings_storage::{OpenError, OpenReport, Store, StoreConfig};
use tidings_test_support::files::create_fifo;

use crate::child::ChildProcess;
use crate::harness::{TempStoreDir, durable_log_batch, file_name};

const LOG_ENTRY_COUNT: u64 = 3_000;

const SLED_ROW_COUNT: u8 = 30;
const SLED_ROW_BYTES: usize = 3_000;

/// Creates a closed store with `LOG_ENTRY_COUNT` entries in the journal, and `SLED_ROW_COUNT` rows
/// in sled.
async fn create_populated_store_dir() -> TempStoreDir {
    let (dir, store) = TempStoreDir::with_open_store();
    for from in (0..LOG_ENTRY_COUNT).step_by(100) {
        let put = (from..from + 100).map(|seq| (1, seq, vec![seq as u8; 500]));
        store
            .commit_history_batch(durable_log_batch(put.collect()))
            .await
            .unwrap();
    }
    for row in 0..SLED_ROW_COUNT {
        let value = vec![row; SLED_ROW_BYTES];
        store.put_metadata(&row.to_string(), value).await.unwrap();
    }
    store.close().await.unwrap();
    // Sled writes a snapshot on open if the log has advanced since the last one.
    dir.open_store().close().await.unwrap();
    dir
}

async fn count_log_entries(store: &Store) -> u64 {
    store.load_history().await.unwrap().entries.len() as u64
}

async fn assert_has_all_rows(store: &Store) {
    assert_eq!(count_log_entries(store).await, LOG_ENTRY_COUNT);
    for row in 0..SLED_ROW_COUNT {
        let value = store.get_metadata(&row.to_string()).await.unwrap();
        assert!(value == Some(vec![row; SLED_ROW_BYTES]), "row {row}");
    }
}

/// Opens the store, asserts that it has all rows, and closes it. Returns the path of the quarantine
/// copy if the store was rebuilt.
async fn reopen_and_verify(dir: &TempStoreDir) -> Option<PathBuf> {
    let (store, report) = dir.try_open_store().unwrap();
    assert_has_all_rows(&store).await;
    store.close().await.unwrap();
    report.corrupt_copy_path
}

fn latest_snapshot_path(dir: &TempStoreDir) -> PathBuf {
    let files = fs::read_dir(dir.path().join("sled")).unwrap();
    let files = files.map(|file| file.unwrap().path());
    let is_snapshot = |path: &PathBuf| file_name(path).starts_with("snap.");
    files.filter(is_snapshot).max().unwrap()
}

fn truncate_file(path: &Path, len: u64) {
    let file = fs::OpenOptions::new().write(true).open(path);
    file.unwrap().set_len(len).unwrap();
}

fn expect_corruption_error(outcome: Result<(Store, OpenReport), OpenError>) -> (String, PathBuf) {
    let error = outcome.err().unwrap();
    let text = error.to_string();
    let OpenError::Corrupt {
        copy_path: quarantined,
        ..
    } = error
    else {
        panic!("{text}")
    };
    (text, quarantined)
}

#[tokio::test]
async fn truncated_snapshot_is_quarantined_and_rebuilt_from_log() {
    let dir = create_populated_store_dir().await;
    let snapshot = latest_snapshot_path(&dir);
    let len = fs::metadata(&snapshot).unwrap().len() / 2;
    truncate_file(&snapshot, len);
    // An unfinished copy is started over.
    let unfinished = dir.path().with_file_name("store.keeping");
    fs::create_dir(&unfinished).unwrap();
    fs::write(unfinished.join("state"), "half").unwrap();

    let quarantined = reopen_and_verify(&dir).await.unwrap();
    assert_eq!(dir.quarantine_copies(), std::slice::from_ref(&quarantined));
    assert!(!unfinished.exists() && quarantined.join("sled/db").exists());
    let copy = fs::metadata(quarantined.join("sled").join(file_name(&snapshot)));
    assert_eq!(copy.unwrap().len(), len, "the copy must be unmodified");
    // Both directories contain session ids and password hashes.
    for path in [dir.path(), quarantined] {
        let mode = fs::metadata(path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o700);
    }
    assert_eq!(reopen_and_verify(&dir).await, None);
    assert_eq!(dir.quarantine_copies().len(), 1);
}

#[tokio::test]
async fn only_two_latest_quarantine_copies_are_retained() {
    let dir = create_populated_store_dir().await;
    let mut copies = Vec::new();
    for _ in 0..3 {
        truncate_file(&latest_snapshot_path(&dir), 5);
        copies.extend(reopen_and_verify(&dir).await);
        // Reopen, so that there is a snapshot again.
        dir.open_store().close().await.unwrap();
    }
    assert_eq!(dir.quarantine_copies(), copies[1..]);
}

/// Checks that the copy of a damaged store goes next to the store's directory, not inside it, when
/// the configured path ends in a slash.
#[tokio::test]
async fn quarantine_copy_is_beside_store_even_if_path_ends_in_slash() {
    let dir = create_populated_store_dir().await;
    truncate_file(&latest_snapshot_path(&dir), 5);
    let path = dir.path().join("");
    let config = StoreConfig {
        path,
        ..dir.config()
    };
    let (_store, report) = Store::open(config).unwrap();
    assert_eq!(dir.quarantine_copies(), [report.corrupt_copy_path.unwrap()]);
}

#[tokio::test]
async fn rebuild_is_skipped_without_space_for_quarantine_copy() {
    let dir = create_populated_store_dir().await;
    let snapshot = latest_snapshot_path(&dir);
    truncate_file(&snapshot, 5);
    let config = StoreConfig {
        min_free_disk_bytes: u64::MAX,
        ..dir.config()
    };
    let error = Store::open(config).err().unwrap();
    let OpenError::DiskFull { needed, .. } = error else {
        panic!("{error}")
    };
    assert_eq!(needed, u64::MAX);
    assert!(snapshot.exists());
    assert!(dir.quarantine_copies().is_empty());
}

/// Simulates a kill after a damaged store was copied aside but before its rebuild finished. The
/// next open must report that same copy.
#[tokio::test]
async fn interrupted_rebuild_resumes_on_next_open() {
    let dir = create_populated_store_dir().await;
    let quarantined = dir.path().with_file_name("store.kept-20200101T000000Z");
    fs::create_dir(&quarantined).unwrap();
    fs::write(dir.path().join("damaged"), "store.kept-20200101T000000Z").unwrap();
    fs::remove_file(latest_snapshot_path(&dir)).unwrap();
    assert_eq!(reopen_and_verify(&dir).await, Some(quarantined));
    assert_eq!(reopen_and_verify(&dir).await, None);
}

#[tokio::test]
async fn unreadable_sled_log_fails_every_open_and_is_quarantined_once() {
    let dir = create_populated_store_dir().await;
    let log = dir.path().join("sled/db");
    let len = fs::metadata(&log).unwrap().len();
    fs::write(log, vec![0xa5; len as usize]).unwrap();
    for _ in 0..2 {
        let output = ChildProcess::start("open", &dir.path())
            .next_message()
            .unwrap();
        assert!(output.contains("is damaged"), "{output}");
        assert!(output.contains("to start empty"), "{output}");
        assert_eq!(
            dir.quarantine_copies().len(),
            1,
            "the same damage must be copied only once"
        );
    }
}

/// Overwrites one page of sled's log at a time. Depending on the page, sled ignores the damage,
/// returns an error, panics or hangs. In every case opening the store must terminate, and report
/// the problem if rows were lost.
#[tokio::test]
async fn corrupt_sled_log_page_never_loses_rows_silently() {
    for part in 1..8 {
        let dir = create_populated_store_dir().await;
        let mut options = fs::OpenOptions::new();
        let log = options.write(true).open(dir.path().join("sled/db"));
        let log = log.unwrap();
        let at = log.metadata().unwrap().len() * part / 8;
        log.write_all_at(&[0xa5; 4096], at).unwrap();

        let mut opening = ChildProcess::start("open", &dir.path());
        let output = opening.next_message().unwrap();
        if output.contains("is damaged") || output.contains("corrupt_copy_path: Some") {
            assert_eq!(dir.quarantine_copies().len(), 1);
        } else {
            assert!(output.starts_with("OpenReport"), "{output}");
            let rows = opening.next_message().unwrap();
            assert_eq!(rows, format!("rows {LOG_ENTRY_COUNT}"));
            opening.kill();
            assert_eq!(reopen_and_verify(&dir).await, None);
        }
    }
}

/// Replaces the snapshot with a FIFO, so that opening it blocks forever.
#[tokio::test]
async fn hanging_open_times_out() {
    let dir = create_populated_store_dir().await;
    let snapshot = latest_snapshot_path(&dir);
    fs::remove_file(&snapshot).unwrap();
    create_fifo(&snapshot);
    let config = StoreConfig {
        open_timeout: Duration::from_millis(300),
        ..dir.config()
    };
    let error = Store::open(config.clone()).err().unwrap();
    assert!(matches!(error, OpenError::TimedOut { .. }), "{error}");
    let error = Store::open(config).err().unwrap();
    assert!(
        matches!(error, OpenError::Locked { .. }),
        "the hung thread must still hold the lock: {error}"
    );
    assert!(dir.quarantine_copies().is_empty());
}

#[tokio::test]
async fn store_with_lost_data_is_not_treated_as_fresh() {
    type DataLossInjector<'a> = &'a dyn Fn(&Path);
    let losses: [(DataLossInjector<'_>, &str); 3] = [
        (
            &|sled| truncate_file(&sled.join("db"), 0),
            "missing or empty",
        ),
        (&|sled| fs::remove_dir_all(sled).unwrap(), "move"),
        // As if the directory had been replaced with another database.
        (
            &|sled| {
                fs::remove_dir_all(sled).unwrap();
                sled::open(sled).unwrap().flush().unwrap();
            },
            "the store is empty but had rows before",
        ),
    ];
    for (lose, expected) in losses {
        let dir = create_populated_store_dir().await;
        let sled = dir.path().join("sled");
        lose(&sled);
        let existed = sled.exists();
        for _ in 0..2 {
            let (text, quarantined) = expect_corruption_error(dir.try_open_store());
            assert!(text.contains(expected), "{text}");
            assert_eq!(dir.quarantine_copies(), [quarantined]);
            assert_eq!(sled.exists(), existed);
        }
        fs::rename(dir.path(), dir.path().with_file_name("moved away")).unwrap();
        let (store, report) = dir.try_open_store().unwrap();
        assert!(report.is_newly_created);
        assert_eq!(count_log_entries(&store).await, 0);
    }
}

#[tokio::test]
async fn corrupt_sled_conf_is_rewritten() {
    let dir = create_populated_store_dir().await;
    for bytes in [&b"garbage that is long enough"[..], b""] {
        fs::write(dir.path().join("sled/conf"), bytes).unwrap();
        assert_eq!(reopen_and_verify(&dir).await.is_some(), !bytes.is_empty());
    }
}

/// Truncates sled's log file. Whether that loses rows depends on how much of its last segment sled
/// had used, so the store must either have all rows or report the damage.
#[tokio::test]
async fn truncated_sled_log_opens_or_fails_with_corruption_error() {
    let dir = create_populated_store_dir().await;
    let log = dir.path().join("sled/db");
    let len = fs::metadata(&log).unwrap().len() - (300 << 10);
    truncate_file(&log, len);
    match dir.try_open_store() {
        Ok((store, report)) => {
            match report.corrupt_copy_path {
                None => assert_has_all_rows(&store).await,
                Some(_) => assert_eq!(count_log_entries(&store).await, LOG_ENTRY_COUNT),
            }
            store
                .put_metadata("still", b"writable".to_vec())
                .await
                .unwrap();
        }
        refused => {
            let (_, quarantined) = expect_corruption_error(refused);
            assert!(fs::metadata(quarantined.join("sled/db")).unwrap().len() >= len);
        }
    }
}
