//! Long-running tasks of the control plane: shard jobs, handler emits, housekeeping and counter
//! sync.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use tidings_cluster::{Cluster, aligned_timer};
use tidings_common::{clock::now_ms, expiring_map, rejection_log};
use tidings_dataplane::{
    ingress::sender::OrderedSender,
    limits::{RateLimiter, SYNC_INTERVAL},
    shard::{
        context::HandlerEmit,
        jobs::{Job, MAX_CONCURRENT_JOBS},
    },
};
use tidings_storage::{Store, StoreError};
use tokio::sync::{Notify, mpsc};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::node::Node;

/// Interval at which changed rate limit counters are persisted.
const RATE_COUNTER_SAVE_INTERVAL: Duration = Duration::from_millis(500);

/// Interval at which the connection count is published to peers.
const LOAD_REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Interval between checks for unchanged rate limit counters that are due to be resent to peers.
const RATE_COUNTER_RESEND_INTERVAL: Duration = Duration::from_secs(1);

/// Interval between sweeps for expired rows.
const EXPIRY_SWEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum duration of one sweep, during which other housekeeping waits.
const MAX_SWEEP_DURATION: Duration = Duration::from_secs(1);

/// Maximum number of rows removed per storage call, which delays other calls by about a
/// millisecond.
const MAX_ROWS_PER_SWEEP_BATCH: usize = 500;

/// Runs the jobs that shards send to the control plane.
pub(super) async fn run_shard_jobs(
    mut queue: mpsc::Receiver<Job>,
    job_finished: Arc<Notify>,
    stop: CancellationToken,
) {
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
        let job_finished = job_finished.clone();
        jobs.spawn(async move {
            job.await;
            drop(permit);
            job_finished.notify_waiters();
        });
    }
    jobs.close();
    jobs.wait().await;
}

/// Publishes the emits of handlers, in order.
pub(super) async fn publish_emits_from_handlers(
    node: Arc<Node>,
    mut queue: mpsc::Receiver<HandlerEmit>,
    stop: CancellationToken,
) {
    loop {
        // Both branches are cancel-safe.
        let request = tokio::select! {
            biased;
            request = queue.recv() => request,
            () = stop.cancelled() => None,
        };
        let Some(HandlerEmit { emit, reply }) = request else {
            return;
        };
        let publish = async {
            OrderedSender::with_node_retries(node.local_node.clone())
                .emit(emit)
                .await?
                .wait_for_commit()
                .await
        };
        let result = publish.await;
        if let Err(error) = &result {
            tidings_common::warn_throttled!(error = error, "a handler's emit was rejected");
        }
        if let Some((reply, socket)) = reply {
            socket.send(vec![reply(result.is_ok())]).await;
        }
    }
}

/// Periodically persists counters, reports load, and removes expired rows.
pub(super) async fn run_housekeeping(
    node: Arc<Node>,
    limits: RateLimiter,
    store: Store,
    stop: CancellationToken,
) {
    let mut counters = aligned_timer::aligned_interval(RATE_COUNTER_SAVE_INTERVAL);
    let mut sweep = aligned_timer::aligned_interval(EXPIRY_SWEEP_INTERVAL);
    let mut load = aligned_timer::aligned_interval(LOAD_REPORT_INTERVAL);
    loop {
        // All branches are cancel-safe: a missed tick fires on the next iteration.
        tokio::select! {
            () = stop.cancelled() => return,
            _ = counters.tick() => {
                match limits.save_changed_windows(&store, now_ms()).await {
                    Ok(changed) => tracing::trace!(changed, "persisted rate limit counters"),
                    Err(error) => tracing::warn!(%error, "failed to persist rate limit counters"),
                }
            }
            _ = load.tick() => {
                rejection_log::log_suppressed_rejections();
                tidings_common::log_throttle::log_suppressed_warnings(now_ms());
                node.multi_room_emits.sweep();
                tidings_common::tail::expire_watches(std::time::Instant::now());
                if let Some(cluster) = node.relay.cluster() {
                    cluster.set_client_count(node.connection_count());
                }
            }
            _ = sweep.tick() => {
                node.recovery_service.reconnect_limit_exemptions().remove_expired();
                expiring_map::sweep_shared_maps(Instant::now());
                if let Err(error) = remove_expired_rows(&store, &stop).await {
                    tracing::warn!(%error, "failed to remove expired rows");
                }
            }
        }
    }
}

/// Removes expired rows in small batches, so that other storage calls can run in between.
async fn remove_expired_rows(store: &Store, stop: &CancellationToken) -> Result<(), StoreError> {
    let started = Instant::now();
    while store
        .sweep_expired_rows(now_ms(), MAX_ROWS_PER_SWEEP_BATCH)
        .await?
        .has_more_expired_rows
    {
        if stop.is_cancelled() || started.elapsed() >= MAX_SWEEP_DURATION {
            break;
        }
    }
    Ok(())
}

/// Periodically retries updates of connection recovery records that did not reach the nodes that
/// own them. Runs as its own task, since a retry can take seconds.
pub(super) async fn retry_recovery_record_updates(node: Arc<Node>) {
    loop {
        tokio::time::sleep(EXPIRY_SWEEP_INTERVAL).await;
        node.recovery_service.retry_record_releases().await;
    }
}

/// Sends this node's rate limit counts to its peers. Sleeps while no count changes.
pub(super) async fn sync_rate_limit_counters(
    limits: RateLimiter,
    cluster: Cluster,
    stop: CancellationToken,
) {
    limits.enable_peer_sync();
    let mut resend = aligned_timer::aligned_interval(RATE_COUNTER_RESEND_INTERVAL);
    loop {
        for (key, parts) in limits.take_unsynced_counts(now_ms()) {
            cluster.set_local_counter_share(key.into(), parts);
        }
        let next = tokio::time::Instant::now() + SYNC_INTERVAL;
        let due = async {
            limits.wait_for_changes_to_sync().await;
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
