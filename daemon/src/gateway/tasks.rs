//! The control plane's standing tasks: jobs of shards, emits of handlers, housekeeping, counts.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use tidings_cluster::{Cluster, aligned_timer};
use tidings_storage::{Store, StoreError};
use tokio::sync::mpsc;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    clock::now_ms,
    event::EmitRequest,
    limits::{Limits, SYNC_INTERVAL},
    node::Node,
    recovery::reconnect_allowance::ReconnectAllowance,
    rejection_log,
    shard::command::Job,
};

/// Jobs of shards that are under way at once.
const MAX_CONCURRENT_JOBS: usize = 1024;

/// How often changed counters are written.
const COUNTER_SAVE_INTERVAL: Duration = Duration::from_millis(500);

/// How often the peers are told how many clients there are.
const LOAD_REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// How often the next run is told to expect this one's clients, while there are any.
const RECONNECT_ALLOWANCE_SAVE_INTERVAL: Duration = Duration::from_secs(5);

/// How often the peers are told of counts that have not changed, if it is time for that.
const COUNTER_RESEND_INTERVAL: Duration = Duration::from_secs(1);

/// How often expired rows are looked for.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

/// For how long at most: other housekeeping waits.
const MAX_SWEEP_DURATION: Duration = Duration::from_secs(1);

/// Rows that one call removes at most: whoever calls meanwhile waits for about a millisecond.
const SWEEP_BATCH_ROWS: usize = 500;

/// The control plane's side of the shards' jobs.
pub(super) async fn run_jobs(mut queue: mpsc::Receiver<Job>, stop: CancellationToken) {
    let jobs = TaskTracker::new();
    let permits = Arc::new(tokio::sync::Semaphore::new(MAX_CONCURRENT_JOBS));
    loop {
        let Ok(permit) = permits.clone().acquire_owned().await else {
            break;
        };
        // Both are cancel-safe.
        let job = tokio::select! {
            biased;
            job = queue.recv() => job,
            () = stop.cancelled() => None,
        };
        let Some(job) = job else { break };
        jobs.spawn(async move {
            job.await;
            drop(permit);
        });
    }
    jobs.close();
    jobs.wait().await;
}

/// Handlers' emits, in order.
pub(super) async fn run_emits(
    node: Arc<Node>,
    mut queue: mpsc::Receiver<EmitRequest>,
    stop: CancellationToken,
) {
    loop {
        // Both are cancel-safe.
        let request = tokio::select! {
            biased;
            request = queue.recv() => request,
            () = stop.cancelled() => None,
        };
        let Some(request) = request else { return };
        if let Err(error) = node.hub.emit(&node, request).await {
            tracing::warn!(%error, "a handler's emit was refused");
        }
    }
}

/// Writes counters behind, removes what has expired.
pub(super) async fn run_housekeeping(
    node: Arc<Node>,
    limits: Limits,
    store: Store,
    stop: CancellationToken,
) {
    let mut counters = aligned_timer::aligned_interval(COUNTER_SAVE_INTERVAL);
    let mut sweep = aligned_timer::aligned_interval(SWEEP_INTERVAL);
    let mut load = aligned_timer::aligned_interval(LOAD_REPORT_INTERVAL);
    let mut allowance_saved_at: Option<Instant> = None;
    loop {
        // All are cancel-safe: a tick that is not taken is due at the next turn.
        tokio::select! {
            () = stop.cancelled() => return,
            _ = counters.tick() => {
                if let Err(error) = limits.save(&store, now_ms()).await {
                    tracing::warn!(%error, "counters could not be saved");
                }
            }
            _ = load.tick() => {
                rejection_log::flush();
                let connections = node.connections();
                if let Some(cluster) = node.relay.cluster() {
                    cluster.set_load(connections);
                }
                if connections > 0 && allowance_saved_at.is_none_or(|at| at.elapsed() >= RECONNECT_ALLOWANCE_SAVE_INTERVAL) {
                    allowance_saved_at = Some(Instant::now());
                    if let Err(error) = ReconnectAllowance::persist_deadline(&store, node.recovery.window()).await {
                        tracing::warn!(%error, "the next start will not expect this one's clients");
                    }
                }
            }
            _ = sweep.tick() => {
                node.recovery.reconnect_allowance().sweep();
                if let Err(error) = remove_expired(&store, &stop).await {
                    tracing::warn!(%error, "expired rows could not be removed");
                }
            }
        }
    }
}

/// Removes what has expired, a little at a time: others' calls come in between.
async fn remove_expired(store: &Store, stop: &CancellationToken) -> Result<(), StoreError> {
    let started = Instant::now();
    while store.sweep(now_ms(), SWEEP_BATCH_ROWS).await?.has_more {
        if stop.is_cancelled() || started.elapsed() >= MAX_SWEEP_DURATION {
            break;
        }
    }
    Ok(())
}

/// Tells owners of records what they could not be told at once, which may take them seconds.
pub(super) async fn retry_record_updates(node: Arc<Node>) {
    loop {
        tokio::time::sleep(SWEEP_INTERVAL).await;
        node.recovery.retry_releases().await;
    }
}

/// Tells the other nodes what this one counts, and sleeps while it counts nothing.
pub(super) async fn sync_limit_counters(limits: Limits, cluster: Cluster, stop: CancellationToken) {
    limits.enable_sync();
    let mut resend = aligned_timer::aligned_interval(COUNTER_RESEND_INTERVAL);
    loop {
        for (key, parts) in limits.take_unsynced(now_ms()) {
            cluster.set_count(key.into(), parts);
        }
        let next = tokio::time::Instant::now() + SYNC_INTERVAL;
        let due = async {
            limits.wait_for_unsynced().await;
            tokio::time::sleep_until(next).await;
        };
        // What was untold when this is dropped is told at once.
        tokio::select! {
            () = stop.cancelled() => return,
            () = due => {}
            _ = resend.tick() => {}
        }
    }
}
