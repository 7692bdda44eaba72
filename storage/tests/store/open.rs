//! Tests of `Store::open`: its report, locking, and errors.

use std::fs;

use tidings_storage::{OpenError, Store, StoreConfig, StoreError};

use crate::child::ChildProcess;
use crate::harness::{StoreDir, session};

/// Opens and closes the store. Returns the report's `fresh`, `clean_stop` and `same_boot` flags.
async fn open_flags(dir: &StoreDir) -> [bool; 3] {
    let (store, report) = dir.try_open().unwrap();
    assert_eq!(report.rebuilt, None);
    store.close().await.unwrap();
    [report.fresh, report.clean_stop, report.same_boot]
}

#[tokio::test]
async fn report_distinguishes_clean_stop_from_crash() {
    let dir = StoreDir::new();
    assert_eq!(open_flags(&dir).await, [true; 3]);
    assert_eq!(open_flags(&dir).await, [false, true, true]);
    let mut holder = ChildProcess::start("hold", &dir.path());
    assert_eq!(holder.next_line().as_deref(), Some("open"));
    holder.kill();
    assert_eq!(open_flags(&dir).await, [false, false, true]);
}

#[tokio::test]
async fn report_detects_reboot() {
    let dir = StoreDir::new();
    open_flags(&dir).await;
    let state = dir.path().join("state");
    let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap();
    let text = fs::read_to_string(&state).unwrap();
    assert!(text.contains(boot_id.trim()));
    fs::write(&state, text.replace(boot_id.trim(), "another")).unwrap();
    assert_eq!(open_flags(&dir).await, [false, true, false]);
}

/// Without a state file, as after restoring a backup, all flags are false. They stay false until
/// the slot table is written, because the log's owner may be killed before it acts on them, and the
/// store may be opened for account commands in between.
#[tokio::test]
async fn missing_state_file_reports_unclean_until_slot_table_is_written() {
    let dir = StoreDir::new();
    open_flags(&dir).await;
    fs::remove_file(dir.path().join("state")).unwrap();
    for _ in 0..2 {
        assert_eq!(open_flags(&dir).await, [false; 3]);
    }
    let store = dir.open();
    store.put_slot_table(b"table".to_vec()).await.unwrap();
    store.close().await.unwrap();
    assert_eq!(open_flags(&dir).await, [false, true, true]);
}

#[tokio::test]
async fn store_reopens_immediately_after_close() {
    let dir = StoreDir::new();
    for round in 0..10 {
        let store = dir.open();
        assert_eq!(store.sessions(None, 99).await.unwrap().len(), round);
        store
            .put_session(session(&format!("s{round}"), "u", 1))
            .await
            .unwrap();
        store.close().await.unwrap();
    }
}

#[tokio::test]
async fn calls_on_closed_store_return_closed() {
    let (_dir, store) = StoreDir::with_open_store();
    let clone = store.clone();
    store.close().await.unwrap();
    assert_eq!(clone.session("s").await, Err(StoreError::Closed));
    assert_eq!(clone.close().await, Err(StoreError::Closed));
}

#[test]
fn dropping_last_handle_unlocks_without_clean_stop() {
    let dir = StoreDir::new();
    drop(dir.open());
    let opened = std::iter::repeat_with(|| {
        std::thread::sleep(std::time::Duration::from_millis(20));
        dir.try_open().ok()
    });
    let (_store, report) = opened.take(250).flatten().next().unwrap();
    assert!(!report.clean_stop);
}

#[tokio::test]
async fn a_store_open_in_another_process_is_locked() {
    let dir = StoreDir::new();
    dir.open().close().await.unwrap();
    let mut holder = ChildProcess::start("hold", &dir.path());
    assert_eq!(holder.next_line().as_deref(), Some("open"));
    let error = dir.try_open().err().unwrap();
    let OpenError::Locked {
        file,
        holder: Some(pid),
    } = &error
    else {
        panic!("{error}")
    };
    assert_eq!((file, *pid), (&dir.path().join("lock"), holder.pid()));
    assert!(
        error.to_string().contains("another tidings may be running"),
        "{error}"
    );
    holder.kill();
    dir.open();
}

#[test]
fn a_store_open_in_this_process_is_locked() {
    let dir = StoreDir::new();
    let _store = dir.open();
    assert!(matches!(dir.try_open(), Err(OpenError::Locked { .. })));
}

/// Simulates a process that opens sled directly and ignores the store's lock file.
#[test]
fn a_store_open_in_bare_sled_is_locked() {
    let dir = StoreDir::new();
    let _sled = sled::open(dir.path().join("sled")).unwrap();
    let error = dir.try_open().err().unwrap();
    assert!(
        matches!(&error, OpenError::Locked { file, .. } if file.ends_with("sled/db")),
        "{error}"
    );
}

#[tokio::test]
async fn newer_format_is_rejected_and_left_untouched() {
    let dir = StoreDir::new();
    dir.open().close().await.unwrap();
    {
        let db = sled::open(dir.path().join("sled")).unwrap();
        let format = [&[1][..], &7_u64.to_be_bytes()].concat();
        db.open_tree("store")
            .unwrap()
            .insert("format", format)
            .unwrap();
        db.flush().unwrap();
    }
    for _ in 0..2 {
        let error = dir.try_open().err().unwrap();
        assert!(
            matches!(&error, OpenError::UnsupportedFormat { found, supported: 4, .. } if found == "7"),
            "{error}"
        );
    }
    assert_eq!(dir.quarantine_copies(), Vec::<std::path::PathBuf>::new());
}

#[test]
fn failure_to_create_dir_is_reported() {
    let dir = StoreDir::new();
    fs::write(dir.path(), "a file is in the way").unwrap();
    let error = Store::open(StoreConfig::new(dir.path())).err().unwrap();
    assert!(
        matches!(
            error,
            OpenError::Io {
                operation: "create",
                ..
            }
        ),
        "{error}"
    );
}
