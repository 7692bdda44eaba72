//! Periodically probes every shard and the control plane.
//!
//! The systemd watchdog is fed only while all of them respond, so systemd restarts a node that is
//! even partly stuck. `/health` reports the same state.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use sd_notify::NotifyState;
use tidings_dataplane::shard::{command::Command, jobs::Job};
use tokio::{
    sync::{Notify, mpsc, oneshot},
    time::timeout,
};

use super::notify_systemd;
use crate::node::Node;

/// Probe timeout without a systemd watchdog. Even an overloaded shard responds within a fraction of
/// a second.
const DEFAULT_PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum time between probes, so that `/health` notices a stuck thread promptly.
const MAX_PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// Runs the watchdog until the future is dropped.
pub(super) async fn run(node: Arc<Node>) {
    // The probe timeout is half of systemd's, so one slow round is harmless.
    let systemd_timeout = sd_notify::watchdog_enabled();
    let probe_timeout = systemd_timeout.map_or(DEFAULT_PROBE_TIMEOUT, |every| every / 2);
    let interval = (probe_timeout / 2).min(MAX_PROBE_INTERVAL);
    let mut previously_stuck = Vec::new();
    loop {
        let stuck = find_unresponsive_threads(&node, probe_timeout).await;
        if stuck.is_empty() && systemd_timeout.is_some() {
            notify_systemd(&[NotifyState::Watchdog]);
        }
        if stuck != previously_stuck {
            match stuck.is_empty() {
                true => tracing::info!("all threads are responding again"),
                false => {
                    tracing::error!(silent = ?stuck, patience = ?probe_timeout, "some threads are not responding")
                }
            }
        }
        node.set_unresponsive(!stuck.is_empty());
        previously_stuck = stuck;
        tokio::time::sleep(interval).await;
    }
}

/// Returns the names of the threads that do not respond within `probe_timeout`.
async fn find_unresponsive_threads(node: &Arc<Node>, probe_timeout: Duration) -> Vec<String> {
    let shards = (0..node.shards.len()).map(async |index| {
        let reply = timeout(probe_timeout, probe_shard(node, index)).await;
        (!reply.unwrap_or(false)).then(|| format!("shard-{index}"))
    });
    let control = async {
        let probe = probe_control_plane(&node.control_plane_job_tx, &node.job_finished);
        let reply = timeout(probe_timeout, probe).await;
        (!reply.unwrap_or(false)).then(|| "control".to_owned())
    };
    let (shards, control) = tokio::join!(join_all(shards), control);
    shards.into_iter().chain([control]).flatten().collect()
}

/// Probes a shard through its mailbox, behind any queued commands.
async fn probe_shard(node: &Node, index: usize) -> bool {
    let (tx, rx) = oneshot::channel();
    let probe = Command::RunClosure(Box::new(move |_| {
        let _ = tx.send(());
    }));
    let sent = node.shards[index].mailbox.send(probe).await;
    sent.is_ok() && rx.await.is_ok()
}

/// Waits until the control plane finishes any job, so that a long queue does not count as a hang.
async fn probe_control_plane(queue: &mpsc::Sender<Job>, job_finished: &Notify) -> bool {
    let finished = job_finished.notified();
    // An idle control plane needs a job to finish. A full queue has enough of them.
    if let Err(mpsc::error::TrySendError::Closed(_)) = queue.try_send(Box::pin(async {})) {
        return false;
    }
    finished.await;
    true
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn control_plane_is_alive_only_while_it_finishes_jobs() {
        let ((queue, jobs), job_finished) = (mpsc::channel(1), Notify::new());
        // The second probe finds the queue full.
        for _ in 0..2 {
            let mut probe = pin!(probe_control_plane(&queue, &job_finished));
            assert_eq!(probe.as_mut().now_or_never(), None);
            assert_eq!(jobs.len(), 1);
            job_finished.notify_waiters();
            assert_eq!(probe.now_or_never(), Some(true));
        }
        drop(jobs);
        assert_eq!(
            probe_control_plane(&queue, &job_finished).now_or_never(),
            Some(false)
        );
    }
}
