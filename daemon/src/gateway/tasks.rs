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
    limits::{EXCHANGE_EVERY, Limits},
    node::Node,
    recovery::reconnect_allowance::Lost,
    rejection_log,
    shard::command::Job,
};

/// Jobs of shards that are under way at once.
const JOBS_AT_ONCE: usize = 1024;

/// How often changed counters are written.
const COUNTERS_EVERY: Duration = Duration::from_millis(500);

/// How often the peers are told how many clients there are.
const LOAD_EVERY: Duration = Duration::from_secs(1);

/// How often the next run is told to expect this one's clients, while there are any.
const HAND_ON_EVERY: Duration = Duration::from_secs(5);

/// How often the peers are told of counts that have not changed, if it is time for that.
const TELL_AGAIN_EVERY: Duration = Duration::from_secs(1);

/// How often expired rows are looked for.
const SWEEP_EVERY: Duration = Duration::from_secs(5);

/// For how long at most: other housekeeping waits.
const SWEEP_FOR: Duration = Duration::from_secs(1);

/// Rows that one call removes at most: whoever calls meanwhile waits for about a millisecond.
const SWEPT_AT_ONCE: usize = 500;

/// The control plane's side of the shards' jobs.
pub(super) async fn run_jobs(mut queue: mpsc::Receiver<Job>, stop: CancellationToken) {
    let jobs = TaskTracker::new();
    let permits = Arc::new(tokio::sync::Semaphore::new(JOBS_AT_ONCE));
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
pub(super) async fn keep_up(
    node: Arc<Node>,
    limits: Limits,
    store: Store,
    stop: CancellationToken,
) {
    let mut counters = aligned_timer::every(COUNTERS_EVERY);
    let mut sweep = aligned_timer::every(SWEEP_EVERY);
    let mut load = aligned_timer::every(LOAD_EVERY);
    let mut handed_on: Option<Instant> = None;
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
                rejection_log::tell_rest();
                let connections = node.connections();
                if let Some(cluster) = node.relay.cluster() {
                    cluster.set_load(connections);
                }
                if connections > 0 && handed_on.is_none_or(|at| at.elapsed() >= HAND_ON_EVERY) {
                    handed_on = Some(Instant::now());
                    if let Err(error) = Lost::hand_on(&store, node.recovery.window()).await {
                        tracing::warn!(%error, "the next start will not expect this one's clients");
                    }
                }
            }
            _ = sweep.tick() => {
                node.recovery.lost().sweep();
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
    while store.sweep(now_ms(), SWEPT_AT_ONCE).await?.more {
        if stop.is_cancelled() || started.elapsed() >= SWEEP_FOR {
            break;
        }
    }
    Ok(())
}

/// Tells owners of records what they could not be told at once, which may take them seconds.
pub(super) async fn settle(node: Arc<Node>) {
    loop {
        tokio::time::sleep(SWEEP_EVERY).await;
        node.recovery.settle().await;
    }
}

/// Tells the other nodes what this one counts, and sleeps while it counts nothing.
pub(super) async fn exchange(limits: Limits, cluster: Cluster, stop: CancellationToken) {
    limits.share();
    let mut again = aligned_timer::every(TELL_AGAIN_EVERY);
    loop {
        for (key, parts) in limits.take_untold(now_ms()) {
            cluster.count(key.into(), parts);
        }
        let next = tokio::time::Instant::now() + EXCHANGE_EVERY;
        let due = async {
            limits.untold().await;
            tokio::time::sleep_until(next).await;
        };
        // What was untold when this is dropped is told at once.
        tokio::select! {
            () = stop.cancelled() => return,
            () = due => {}
            _ = again.tick() => {}
        }
    }
}
