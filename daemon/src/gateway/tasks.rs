//! Long-running tasks of the control plane: shard jobs, handler emits, housekeeping and counter
//! sync.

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
    shard::jobs::Job,
};

/// Maximum number of shard jobs that run concurrently.
const MAX_CONCURRENT_JOBS: usize = 1024;

/// Interval at which changed rate limit counters are persisted.
const COUNTER_SAVE_INTERVAL: Duration = Duration::from_millis(500);

/// Interval at which the connection count is published to peers.
const LOAD_REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Interval at which the store is updated, while there are clients, so that the next run expects
/// them to reconnect.
const RECONNECT_ALLOWANCE_SAVE_INTERVAL: Duration = Duration::from_secs(5);

/// Interval at which unchanged counters are checked for being due to be resent to peers.
const COUNTER_RESEND_INTERVAL: Duration = Duration::from_secs(1);

/// Interval between sweeps for expired rows.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum duration of one sweep, during which other housekeeping waits.
const MAX_SWEEP_DURATION: Duration = Duration::from_secs(1);

/// Maximum number of rows removed per storage call, which delays other calls by about a
/// millisecond.
const SWEEP_BATCH_ROWS: usize = 500;

/// Runs the jobs that shards send to the control plane.
pub(super) async fn run_jobs(mut queue: mpsc::Receiver<Job>, stop: CancellationToken) {
    let jobs = TaskTracker::new();
    let permits = Arc::new(tokio::sync::Semaphore::new(MAX_CONCURRENT_JOBS));
    loop {
        let Ok(permit) = permits.clone().acquire_owned().await else {
            break;
        };
        // Both branches are cancel-safe.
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

/// Publishes the emits of handlers, in order.
pub(super) async fn run_emits(
    node: Arc<Node>,
    mut queue: mpsc::Receiver<EmitRequest>,
    stop: CancellationToken,
) {
    loop {
        // Both branches are cancel-safe.
        let request = tokio::select! {
            biased;
            request = queue.recv() => request,
            () = stop.cancelled() => None,
        };
        let Some(request) = request else { return };
        if let Err(error) = node.hub.emit(&node, request).await {
            tracing::warn!(%error, "a handler's emit was rejected");
        }
    }
}

/// Periodically persists counters, reports load, and removes expired rows.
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
        // All branches are cancel-safe: a missed tick fires on the next iteration.
        tokio::select! {
            () = stop.cancelled() => return,
            _ = counters.tick() => {
                if let Err(error) = limits.save(&store, now_ms()).await {
                    tracing::warn!(%error, "failed to persist rate limit counters");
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
                        tracing::warn!(%error, "failed to persist the reconnect allowance; after a restart, this \
                             node's clients may be rate limited");
                    }
                }
            }
            _ = sweep.tick() => {
                node.recovery.reconnect_allowance().sweep();
                if let Err(error) = remove_expired(&store, &stop).await {
                    tracing::warn!(%error, "failed to remove expired rows");
                }
            }
        }
    }
}

/// Removes expired rows in small batches, so that other storage calls can run in between.
async fn remove_expired(store: &Store, stop: &CancellationToken) -> Result<(), StoreError> {
    let started = Instant::now();
    while store.sweep(now_ms(), SWEEP_BATCH_ROWS).await?.has_more {
        if stop.is_cancelled() || started.elapsed() >= MAX_SWEEP_DURATION {
            break;
        }
    }
    Ok(())
}

/// Periodically retries updates of recovery records that did not reach their owners. Runs as its
/// own task, since a retry can take seconds.
pub(super) async fn retry_record_updates(node: Arc<Node>) {
    loop {
        tokio::time::sleep(SWEEP_INTERVAL).await;
        node.recovery.retry_releases().await;
    }
}

/// Sends this node's rate limit counts to its peers. Sleeps while no count changes.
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
        // If `due` is cancelled, unsent counts still go out at the top of the loop.
        tokio::select! {
            () = stop.cancelled() => return,
            () = due => {}
            _ = resend.tick() => {}
        }
    }
}
