//! Churn test: thousands of rows are inserted and swept repeatedly under concurrent load. No call
//! may stall, and disk space must be reclaimed.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use tidings_storage::{EXPIRED_SESSION_RETENTION_MS, HistoryLogBatch, Session, Store, User};

use tidings_test_support::check_latency;

use crate::harness::{TempStoreDir, durable_log_batch};

/// Latency limit for background calls. Far more than a busy machine needs, far less than a stalled
/// thread.
const MAX_CALL_LATENCY: Duration = Duration::from_secs(4);

const CONCURRENT_LOGINS: usize = 1_000;

/// Gap between the session expiry times of consecutive rounds.
const EXPIRY_GAP_BETWEEN_ROUNDS_MS: u64 = 10_000_000;

/// Maximum number of rows removed per sweep call.
const MAX_ROWS_PER_SWEEP: usize = 512;

fn session_for_round(number: usize, round: u64) -> Session {
    Session {
        claims: None,
        // Ids of realistic length, in pseudo-random order.
        id: format!(
            "{:032x}",
            (number as u128 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835)
        ),
        user: format!("user{number}"),
        created_ms: round,
        expires_ms: round * EXPIRY_GAP_BETWEEN_ROUNDS_MS + number as u64,
    }
}

async fn insert_sessions(store: &Store, sessions: usize, round: u64) {
    let tasks = (0..CONCURRENT_LOGINS).map(|task| {
        let store = store.clone();
        tokio::spawn(async move {
            for number in (task..sessions).step_by(CONCURRENT_LOGINS) {
                assert_eq!(
                    store
                        .merge_peer_session(session_for_round(number, round))
                        .await,
                    Ok(true)
                );
            }
        })
    });
    for task in tasks.collect::<Vec<_>>() {
        task.await.unwrap();
    }
}

async fn sweep_sessions(store: &Store, sessions: usize, round: u64) {
    let mut left = sessions;
    loop {
        let swept = store
            .sweep_expired_rows(
                (round + 1) * EXPIRY_GAP_BETWEEN_ROUNDS_MS + EXPIRED_SESSION_RETENTION_MS,
                MAX_ROWS_PER_SWEEP,
            )
            .await
            .unwrap();
        left -= swept.removed_sessions;
        if !swept.has_more_expired_rows {
            break;
        }
    }
    assert_eq!(left, 0);
}

/// Writes sessions, log entries and users until `stop` is set, and asserts their latency.
async fn run_background_load(store: Store, stop: Arc<AtomicBool>) {
    for seq in 0.. {
        if stop.load(Relaxed) {
            break;
        }
        let started = Instant::now();
        let own = Session {
            id: "own".to_owned(),
            expires_ms: u64::MAX,
            ..session_for_round(0, seq)
        };
        store.put_session(own).await.unwrap();
        let batch = HistoryLogBatch {
            entries_to_delete: Vec::from_iter(seq.checked_sub(1_000).map(|old| (1, old))),
            ..durable_log_batch(vec![(1, seq, vec![1; 300])])
        };
        store.commit_history_batch(batch).await.unwrap();
        if seq % 64 == 0 {
            let user = User {
                name: format!("user{}", seq % 1_000),
                password_hash: "hash".repeat(25),
                created_ms: seq,
            };
            store.put_user(user, 1).await.unwrap();
        }
        let waited = started.elapsed();
        check_latency(waited, MAX_CALL_LATENCY);
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

fn dir_size(dir: &Path) -> u64 {
    let entries = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap());
    entries
        .map(|entry| match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => dir_size(&entry.path()),
            metadata => metadata.map_or(0, |metadata| metadata.len()),
        })
        .sum()
}

/// Runs `action` on the store under background load, then closes the store so that all changes are
/// on disk.
async fn with_background_load<F: Future<Output = ()>>(
    dir: &TempStoreDir,
    action: impl FnOnce(Store) -> F,
) {
    let store = dir.open_store();
    let stop = Arc::new(AtomicBool::new(false));
    let background = tokio::spawn(run_background_load(store.clone(), stop.clone()));
    action(store.clone()).await;
    stop.store(true, Relaxed);
    background.await.unwrap();
    store.close().await.unwrap();
}

async fn count_sessions(store: &Store) -> usize {
    let (mut count, mut after) = (0, None);
    loop {
        let page = store.list_sessions(after, 1_000).await.unwrap();
        count += page.len();
        match page.last() {
            Some(last) => after = Some(last.id.clone()),
            None => return count,
        }
    }
}

/// Uses enough sessions to stall sled 0.34.7 within a few rounds.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn session_churn_does_not_stall_calls_or_grow_disk() {
    const SESSION_COUNT: usize = 30_000;
    let dir = TempStoreDir::new();
    let mut first = None;
    for round in 1..=4 {
        with_background_load(&dir, |store| async move {
            insert_sessions(&store, SESSION_COUNT, round).await;
        })
        .await;
        let max_size = *first.get_or_insert_with(|| 2 * dir_size(&dir.path()));
        with_background_load(&dir, |store| async move {
            // The sessions were reloaded from disk; the extra one belongs to the background load.
            assert_eq!(count_sessions(&store).await, SESSION_COUNT + 1);
            sweep_sessions(&store, SESSION_COUNT, round).await;
        })
        .await;
        let size = dir_size(&dir.path());
        assert!(size <= max_size, "{size} bytes in round {round}");
    }
    let store = dir.open_store();
    assert_eq!(
        count_sessions(&store).await,
        1,
        "only the background session must remain"
    );
    store.close().await.unwrap();
}
