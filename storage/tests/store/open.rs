//! Tests of `Store::open`: its report, locking, and errors.

use std::fs;

use tidings_storage::{OpenError, Store, StoreConfig, StoreError};

use crate::child::ChildProcess;
use crate::harness::{TempStoreDir, new_session};

/// Opens and closes the store, and returns the `fresh`, `was_closed_cleanly` and `is_same_os_boot`
/// flags of its `OpenReport`.
async fn read_open_report_flags(dir: &TempStoreDir) -> [bool; 3] {
    let (store, report) = dir.try_open_store().unwrap();
    assert_eq!(report.corrupt_copy_path, None);
    store.close().await.unwrap();
    [
        report.is_newly_created,
        report.was_closed_cleanly,
        report.is_same_os_boot,
    ]
}

#[tokio::test]
async fn report_distinguishes_clean_stop_from_crash() {
    let dir = TempStoreDir::new();
    assert_eq!(read_open_report_flags(&dir).await, [true; 3]);
    assert_eq!(read_open_report_flags(&dir).await, [false, true, true]);
    let mut holder = ChildProcess::start("hold", &dir.path());
    assert_eq!(holder.next_message().as_deref(), Some("open"));
    holder.kill();
    assert_eq!(read_open_report_flags(&dir).await, [false, false, true]);
}

#[tokio::test]
async fn open_report_detects_machine_reboot() {
    let dir = TempStoreDir::new();
    read_open_report_flags(&dir).await;
    let state = dir.path().join("state");
    let boot_id = tidings_util::os::boot_id().unwrap();
    let text = fs::read_to_string(&state).unwrap();
    assert!(text.contains(&boot_id));
    fs::write(&state, text.replace(&boot_id, "another")).unwrap();
    assert_eq!(read_open_report_flags(&dir).await, [false, true, false]);
}

/// Checks that all `OpenReport` flags are false without a state file, as after restoring a backup.
/// They stay false until the slot table is written, because the node may be killed before it acts
/// on them, and the store may be opened for account commands in between.
#[tokio::test]
async fn missing_state_file_reports_unclean_until_slot_table_is_written() {
    let dir = TempStoreDir::new();
    read_open_report_flags(&dir).await;
    fs::remove_file(dir.path().join("state")).unwrap();
    for _ in 0..2 {
        assert_eq!(read_open_report_flags(&dir).await, [false; 3]);
    }
    let store = dir.open_store();
    store.put_slot_table(b"table".to_vec()).await.unwrap();
    store.close().await.unwrap();
    assert_eq!(read_open_report_flags(&dir).await, [false, true, true]);
}

#[tokio::test]
async fn store_reopens_immediately_after_close() {
    let dir = TempStoreDir::new();
    for round in 0..10 {
        let store = dir.open_store();
        assert_eq!(store.list_sessions(None, 99).await.unwrap().len(), round);
        store
            .put_session(new_session(&format!("s{round}"), "u", 1))
            .await
            .unwrap();
        store.close().await.unwrap();
    }
}

#[tokio::test]
async fn calls_on_closed_store_return_closed() {
    let (_dir, store) = TempStoreDir::with_open_store();
    let clone = store.clone();
    store.close().await.unwrap();
    assert_eq!(clone.get_session("s").await, Err(StoreError::Closed));
    assert_eq!(clone.close().await, Err(StoreError::Closed));
}

#[test]
fn dropping_last_handle_unlocks_store_and_leaves_it_marked_unclean() {
    let dir = TempStoreDir::new();
    drop(dir.open_store());
    let opened = std::iter::repeat_with(|| {
        std::thread::sleep(std::time::Duration::from_millis(20));
        dir.try_open_store().ok()
    });
    let (_store, report) = opened.take(250).flatten().next().unwrap();
    assert!(!report.was_closed_cleanly);
}

#[tokio::test]
async fn a_store_open_in_another_process_is_locked() {
    let dir = TempStoreDir::new();
    dir.open_store().close().await.unwrap();
    let mut holder = ChildProcess::start("hold", &dir.path());
    assert_eq!(holder.next_message().as_deref(), Some("open"));
    let error = dir.try_open_store().err().unwrap();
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
    dir.open_store();
}

#[test]
fn opening_a_store_twice_in_one_process_fails_as_locked() {
    let dir = TempStoreDir::new();
    let _store = dir.open_store();
    assert!(matches!(
        dir.try_open_store(),
        Err(OpenError::Locked { .. })
    ));
}

/// Simulates a process that opens sled directly and ignores the store's lock file.
#[test]
fn opening_fails_as_locked_while_sled_holds_the_store() {
    let dir = TempStoreDir::new();
    let _sled = sled::open(dir.path().join("sled")).unwrap();
    let error = dir.try_open_store().err().unwrap();
    assert!(
        matches!(&error, OpenError::Locked { file, .. } if file.ends_with("sled/db")),
        "{error}"
    );
}

#[tokio::test]
async fn newer_format_is_rejected_and_left_untouched() {
    let dir = TempStoreDir::new();
    dir.open_store().close().await.unwrap();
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
        let error = dir.try_open_store().err().unwrap();
        assert!(
            matches!(&error, OpenError::UnsupportedFormat { found, supported: 6, .. } if found == "7"),
            "{error}"
        );
    }
    assert_eq!(dir.quarantine_copies(), Vec::<std::path::PathBuf>::new());
}

#[test]
fn failure_to_create_dir_is_reported() {
    let dir = TempStoreDir::new();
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
