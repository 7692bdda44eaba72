//! Tests of the call queue and the storage thread.

use std::sync::mpsc;
use std::time::{Duration, Instant};

use tidings_test_support::files::create_fifo;

use tidings_test_support::check_latency;

use super::*;
use crate::{embedded::kinds::TableKind, health::STALL_TIMEOUT};

const DURABLE_PUT_CALL_KIND: StorageCallKind = StorageCallKind::Put { is_durable: true };

pub(crate) fn open_temp_store() -> (tempfile::TempDir, Store) {
    let dir = tempfile::tempdir().unwrap();
    let store = open_store_in(&dir);
    (dir, store)
}

fn open_store_in(dir: &tempfile::TempDir) -> Store {
    let config = StoreConfig::without_disk_reserve(dir.path().join("store"));
    Store::open(config).unwrap().0
}

/// Blocks the storage thread inside a call until the returned sender is dropped.
async fn block_storage_thread(store: &Store) -> mpsc::Sender<()> {
    let (release, held) = mpsc::channel::<()>();
    let (started, running) = oneshot::channel();
    let store = store.clone();
    tokio::spawn(async move {
        store
            .call_storage_thread(StorageCallKind::Read, move |_| {
                started.send(()).unwrap();
                let _ = held.recv();
                Ok(())
            })
            .await
    });
    running.await.unwrap();
    release
}

#[tokio::test]
async fn concurrent_durable_calls_share_a_flush() {
    let (_dir, store) = open_temp_store();
    let release = block_storage_thread(&store).await;
    let before = store.stats();
    let puts: Vec<_> = (0..200)
        .map(|number| {
            let store = store.clone();
            tokio::spawn(async move { store.put_metadata(&number.to_string(), vec![1]).await })
        })
        .collect();
    while store.stats().in_flight_calls < 201 {
        tokio::task::yield_now().await;
    }
    drop(release);
    for put in puts {
        put.await.unwrap().unwrap();
    }
    let after = store.stats();
    assert_eq!(after.storage_call_count - before.storage_call_count, 200);
    assert_eq!(after.flush_count - before.flush_count, 1);
    // The in-flight count drops only after the reply is sent.
    while store.stats().in_flight_calls > 0 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn reads_and_non_durable_writes_do_not_flush() {
    let (_dir, store) = open_temp_store();
    let before = store.stats().flush_count;
    store.get_metadata("k").await.unwrap();
    store
        .save_counters(vec![(vec![1], vec![2], 3)])
        .await
        .unwrap();
    assert_eq!(store.stats().flush_count, before);
    store.put_metadata("k", vec![1]).await.unwrap();
    assert_eq!(store.stats().flush_count, before + 1);
}

#[tokio::test]
async fn full_queue_applies_backpressure() {
    let (_dir, store) = open_temp_store();
    let release = block_storage_thread(&store).await;
    let calls: Vec<_> = (0..MAX_IN_FLIGHT_CALLS + 10)
        .map(|_| {
            let store = store.clone();
            tokio::spawn(async move { store.get_metadata("k").await })
        })
        .collect();
    while store.stats().in_flight_calls < MAX_IN_FLIGHT_CALLS {
        tokio::task::yield_now().await;
    }
    assert!(calls.iter().all(|call| !call.is_finished()));
    drop(release);
    for call in calls {
        assert_eq!(call.await.unwrap(), Ok(None));
    }
}

#[tokio::test]
async fn cancelled_write_is_still_applied() {
    let (_dir, store) = open_temp_store();
    let release = block_storage_thread(&store).await;
    let put = tokio::time::timeout(Duration::ZERO, store.put_metadata("k", vec![1]));
    assert!(put.await.is_err(), "the storage thread is blocked");
    drop(release);
    assert_eq!(store.get_metadata("k").await, Ok(Some(vec![1])));
}

#[tokio::test]
async fn stalled_thread_fails_calls_until_it_resumes() {
    let (_dir, store) = open_temp_store();
    let started = Instant::now();
    let release = block_storage_thread(&store).await;
    let queued = tokio::spawn({
        let store = store.clone();
        async move { store.get_metadata("k").await }
    });
    assert_eq!(queued.await.unwrap(), Err(StoreError::Stalled));
    let waited = started.elapsed();
    assert!(
        waited > STALL_TIMEOUT - Duration::from_millis(100),
        "{waited:?}"
    );
    check_latency(waited, STALL_TIMEOUT + Duration::from_secs(3));
    assert_eq!(store.get_metadata("k").await, Err(StoreError::Stalled));
    assert!(matches!(store.health(), Health::Stalled(message) if message.contains("no progress")));

    drop(release);
    while store.get_metadata("k").await == Err(StoreError::Stalled) {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(store.health(), Health::Ok);
    assert_eq!(store.get_metadata("k").await, Ok(None));
}

#[tokio::test]
async fn stall_with_healthy_disk_needs_restart() {
    let (_dir, store) = open_temp_store();
    let begun = Instant::now();
    let release = block_storage_thread(&store).await;
    store.wait_until_restart_needed().await;
    let took = begun.elapsed();
    assert!(
        took.as_secs() >= 9,
        "a restart was requested after {took:?}"
    );
    check_latency(took, Duration::from_secs(20));
    assert!(
        matches!(store.health(), Health::Stalled(message) if message.contains("only a restart"))
    );
    let begun = Instant::now();
    assert_eq!(store.close().await, Err(StoreError::Stalled));
    check_latency(begun.elapsed(), Duration::from_millis(100));

    drop(release);
    while store.health() != Health::Ok {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(store.close().await, Ok(()));
}

#[tokio::test]
async fn stall_with_hung_disk_needs_no_restart() {
    let (dir, store) = open_temp_store();
    // Opening a FIFO for writing blocks until it has a reader, which simulates a hung disk.
    let probe = dir.path().join("store/probe");
    create_fifo(&probe);
    let _release = block_storage_thread(&store).await;
    let lost = tokio::time::timeout(
        2 * STALL_TIMEOUT + Duration::from_secs(5),
        store.wait_until_restart_needed(),
    );
    assert!(lost.await.is_err(), "{:?}", store.health());
    assert!(
        matches!(store.health(), Health::Stalled(message) if message.contains("does not answer"))
    );
}

#[tokio::test]
async fn panic_marks_store_failed_without_crashing_process() {
    let (dir, store) = open_temp_store();
    store.put_metadata("k", vec![1]).await.unwrap();
    let outcome = store
        .call_storage_thread::<()>(DURABLE_PUT_CALL_KIND, |_| panic!("as sled might"))
        .await;
    let Err(StoreError::Failed { into_reason }) = &outcome else {
        panic!("{outcome:?}")
    };
    assert!(into_reason.contains("as sled might"), "{into_reason}");
    assert_eq!(
        store.get_metadata("k").await,
        Err(StoreError::failed(into_reason))
    );
    assert!(matches!(store.health(), Health::Failed(message) if message.contains("as sled might")));
    store.wait_until_restart_needed().await;
    let message = format!("storage failed: {into_reason}; its disk works, so only a restart helps");
    assert_eq!(store.health(), Health::Failed(message));
    assert_eq!(store.close().await, Err(StoreError::failed(into_reason)));
    // A failed store is leaked, so its lock stays held until the process exits.
    let config = StoreConfig::new(dir.path().join("store"));
    assert!(matches!(Store::open(config), Err(OpenError::Locked { .. })));
}

#[tokio::test]
async fn corrupt_row_fails_only_the_call_that_reads_it() {
    let (_dir, store) = open_temp_store();
    store
        .call_storage_thread(DURABLE_PUT_CALL_KIND, |ctx| {
            ctx.tables.put_row(TableKind::Session, b"s", &[9, 9]);
            ctx.tables.put_row(TableKind::Metadata, b"k", &[]);
            Ok(())
        })
        .await
        .unwrap();
    assert!(matches!(
        store.get_session("s").await,
        Err(StoreError::CorruptRow {
            tree: "sessions",
            ..
        })
    ));
    assert!(matches!(
        store.get_metadata("k").await,
        Err(StoreError::CorruptRow { tree: "meta", .. })
    ));
    assert_eq!(store.health(), Health::Ok);
    store.put_metadata("k", vec![2]).await.unwrap();
    assert_eq!(store.get_metadata("k").await, Ok(Some(vec![2])));
}

#[tokio::test]
async fn calls_after_close_fail_with_closed() {
    let (dir, store) = open_temp_store();
    let release = block_storage_thread(&store).await;
    let before = tokio::spawn({
        let store = store.clone();
        async move { store.put_metadata("before", vec![1]).await }
    });
    while store.stats().in_flight_calls < 2 {
        tokio::task::yield_now().await;
    }
    let closing = tokio::spawn({
        let store = store.clone();
        async move { store.close().await }
    });
    while !store.shared.non_durable_call_permits.is_closed() {
        tokio::task::yield_now().await;
    }
    assert_eq!(store.get_metadata("after").await, Err(StoreError::Closed));
    drop(release);
    assert_eq!(before.await.unwrap(), Ok(()));
    assert_eq!(closing.await.unwrap(), Ok(()));
    let again = open_store_in(&dir);
    assert_eq!(again.get_metadata("before").await, Ok(Some(vec![1])));
}

#[tokio::test]
async fn session_memory_is_counted_until_cleared_or_swept() {
    let (_dir, store) = open_temp_store();
    let empty_bytes = store.table_bytes();
    let session = store
        .put_session(Session::for_test("s", "ann"))
        .await
        .unwrap();
    assert!(store.cache_bytes() > 0 && store.table_bytes() > empty_bytes);
    store.clear_caches();
    assert_eq!(store.cache_bytes(), 0);
    assert!(store.get_session("s").await.unwrap().is_some());
    for (now_ms, is_cached) in [(session.expires_ms - 1, true), (session.expires_ms, false)] {
        store.sweep_expired_rows(now_ms, 9).await.unwrap();
        assert_eq!(store.cached_session("s").is_some(), is_cached);
    }
    store.sweep_expired_rows(u64::MAX, 9).await.unwrap();
    assert_eq!((store.cache_bytes(), store.table_bytes()), (0, empty_bytes));
}

#[tokio::test]
async fn revoked_user_is_forgotten_with_the_last_revocation() {
    let (_dir, store) = open_temp_store();
    let logout = |user: &str, revoked_ms| crate::Revocation {
        session_id: None,
        user: user.into(),
        revoked_ms,
        expires_ms: revoked_ms + 100,
    };
    for user in ["ann", "bob"] {
        store.revoke_sessions(logout(user, 1), 1).await.unwrap();
    }
    // Its row has not been written yet.
    store.shared.revoked_users.record(&logout("bob", 50));
    store.sweep_expired_rows(100, 9).await.unwrap();
    assert_eq!(store.user_revoked_at_ms("ann"), Some(1));
    store.sweep_expired_rows(101, 9).await.unwrap();
    assert_eq!(store.user_revoked_at_ms("ann"), None);
    assert_eq!(store.user_revoked_at_ms("bob"), Some(50));
}
