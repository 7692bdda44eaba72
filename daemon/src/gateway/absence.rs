//! Rule *absence*: stores the time until which the node runs, and tells from it that the node was down
//! for long. By its own disk, so is a node whose disk was rolled back.

use std::{fs, time::Duration};

use tidings_cluster::aligned_timer::aligned_interval;
use tidings_common::clock::now_ms;
use tidings_config::Config;
use tidings_dataplane::event::IDEMPOTENCY_WINDOW;
use tidings_history::History;
use tidings_storage::{OpenReport, Store, StoreError};
use tidings_util::files::remove_if_exists;
use tokio_util::sync::CancellationToken;

use super::metadata::{load_number, store_number};

/// Metadata key of the time after which the node did not run, in Unix milliseconds.
const RUNS_UNTIL_KEY: &str = "runs_until";

/// How far ahead a running node sets that time, so that a crash does not lengthen its outage.
const LEASE_MS: u64 = 30_000;

/// Interval at which the time is compared with the clock, which may have jumped.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns whether the node was absent, and logs that. A store without the time was not.
pub(super) async fn detect(
    config: &Config,
    store: &Store,
    report: &OpenReport,
) -> Result<bool, StoreError> {
    convert_seal(config, store, report).await?;
    let Some(until_ms) = load_number(store, RUNS_UNTIL_KEY).await? else {
        return Ok(false);
    };
    let outage = Duration::from_millis(now_ms().abs_diff(until_ms));
    // Backends retry for this long, and clients recover for that long.
    let was_absent = outage > IDEMPOTENCY_WINDOW.max(config.recovery.window);
    if was_absent {
        tracing::info!(
            seconds = outage.as_secs(),
            "this node was down for long, or its disk was rolled back; it keeps its events, but \
             clients reload unless another node has kept the history running"
        );
    }
    Ok(was_absent)
}

/// Takes the time from the file `seal`, if version 0.5 has used the store last. That file starts with
/// the time of the last start or clean stop in Unix nanoseconds, unless it is empty.
async fn convert_seal(
    config: &Config,
    store: &Store,
    report: &OpenReport,
) -> Result<(), StoreError> {
    let path = config.node.store_dir().join("seal");
    let Ok(text) = fs::read_to_string(&path) else {
        return Ok(());
    };
    let sealed_at_ns = text.lines().next().and_then(|it| it.parse::<u64>().ok());
    let stopped_at_ns = sealed_at_ns.filter(|_| report.was_closed_cleanly);
    let until_ms = stopped_at_ns.map_or_else(now_ms, |it| it / 1_000_000);
    store_number(store, RUNS_UNTIL_KEY, until_ms).await?;
    if let Err(error) = remove_if_exists(&path) {
        tracing::warn!(%error, path = %path.display(), "failed to remove an obsolete file");
    }
    Ok(())
}

/// Keeps the stored time ahead of the clock, and sets it to the present when `stop` is cancelled.
pub(super) async fn record_run_time(history: History, store: Store, stop: CancellationToken) {
    // Until then, the next start must find the absence again.
    tokio::select! {
        biased;
        () = history.wait_until_absence_settled() => {}
        () = stop.cancelled() => return,
    }
    stop.run_until_cancelled(renew_lease(&store)).await;
    // A store that hangs must not delay the exit.
    tokio::select! {
        _ = store_time(&store, now_ms()) => {}
        () = store.wait_until_unavailable() => {}
    }
}

async fn renew_lease(store: &Store) {
    let (mut checks, mut lease) = (aligned_interval(CHECK_INTERVAL), 0..0);
    loop {
        let now_ms = now_ms();
        if !lease.contains(&now_ms) && store_time(store, now_ms + LEASE_MS).await {
            lease = now_ms..now_ms + LEASE_MS;
        }
        checks.tick().await;
    }
}

/// Returns whether the write has succeeded. The store reports its own failures.
async fn store_time(store: &Store, until_ms: u64) -> bool {
    store_number(store, RUNS_UNTIL_KEY, until_ms).await.is_ok()
}
