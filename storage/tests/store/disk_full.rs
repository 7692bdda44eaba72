//! Tests of the store on a full disk.

use tidings_storage::{Health, Store, StoreConfig, StoreError};

use crate::child::ChildProcess;
use crate::harness::{TempStoreDir, new_session};

fn free_disk_bytes(dir: &TempStoreDir) -> u64 {
    let disk = rustix::fs::statvfs(dir.path()).unwrap();
    disk.f_bavail * disk.f_frsize
}

fn open_with_min_free_bytes(dir: &TempStoreDir, min_free_disk_bytes: u64) -> Store {
    Store::open(StoreConfig {
        min_free_disk_bytes,
        ..dir.config()
    })
    .unwrap()
    .0
}

/// Returns the free space that a call rejected with `StoreError::DiskFull` would have needed.
fn required_free_bytes<T>(outcome: Result<T, StoreError>) -> Option<u64> {
    match outcome {
        Err(StoreError::DiskFull { needed, .. }) => Some(needed),
        _ => None,
    }
}

#[tokio::test]
async fn nearly_full_disk_rejects_writes_but_allows_reads() {
    let (dir, store) = TempStoreDir::with_open_store();
    store.put_session(new_session("s", "u", 9)).await.unwrap();
    assert_eq!(store.health(), Health::Ok);
    store.close().await.unwrap();

    let store = open_with_min_free_bytes(&dir, u64::MAX);
    let put = store.put_session(new_session("t", "u", 9)).await;
    assert_eq!(required_free_bytes(put), Some(u64::MAX));
    assert!(required_free_bytes(store.delete_session("s").await).is_some());
    assert!(required_free_bytes(store.sweep_expired_rows(u64::MAX, 9).await).is_some());
    assert!(required_free_bytes(store.put_slot_table(vec![1]).await).is_some());
    assert_eq!(
        store.list_sessions(None, 9).await,
        Ok(vec![new_session("s", "u", 9)])
    );
    let Health::Degraded(reason) = store.health() else {
        panic!("{:?}", store.health())
    };
    assert!(reason.starts_with("disk nearly full"), "{reason}");
    store.close().await.unwrap();
}

#[tokio::test]
async fn deletes_need_less_free_space_than_puts() {
    let (dir, store) = TempStoreDir::with_open_store();
    store.put_session(new_session("s", "u", 9)).await.unwrap();
    store.close().await.unwrap();

    let store = open_with_min_free_bytes(&dir, free_disk_bytes(&dir) * 2);
    assert!(required_free_bytes(store.put_metadata("k", vec![1]).await).is_some());
    assert_eq!(
        store.delete_session("s").await,
        Ok(Some(new_session("s", "u", 9)))
    );
}

/// Uses a file size limit and no reserve, which fails a write inside sled without filling a disk.
#[tokio::test]
async fn os_write_error_fails_store_without_crashing() {
    let dir = TempStoreDir::new();
    let mut filler = ChildProcess::start_with_file_size_limit("fill", &dir.path(), 2 << 20);
    let mut output = std::iter::from_fn(|| filler.next_message());
    let first = output.next().unwrap();
    let written: usize = first.strip_suffix(" written").unwrap().parse().unwrap();
    assert!(written > 100, "{written}");
    let rest: Vec<String> = output.collect();
    let [write, health, next, close] = &rest[..] else {
        panic!("{rest:?}")
    };
    for output in [write, health] {
        let is_reported = output.starts_with("Failed") && output.contains("File too large");
        assert!(is_reported, "{output}");
    }
    assert!(next.starts_with("Err(Failed"), "{next}");
    assert!(close.starts_with("Err(Failed"), "{close}");

    let (store, report) = dir.try_open_store().unwrap();
    assert!(
        !report.was_closed_cleanly && report.corrupt_copy_path.is_none(),
        "{report:?}"
    );
    let entries = store.load_history().await.unwrap().entries;
    assert!(
        entries.len() >= written,
        "{written} writes were acknowledged, but only {} are stored",
        entries.len()
    );
    store.put_metadata("k", vec![1]).await.unwrap();
}
