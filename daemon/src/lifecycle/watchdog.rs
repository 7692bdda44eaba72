//! Periodically probes every shard and the control plane.
//!
//! The systemd watchdog is fed only while all of them respond, so systemd restarts a node that is
//! even partly stuck. `/health` reports the same state.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use sd_notify::NotifyState;
use tidings_dataplane::shard::command::Command;
use tokio::{sync::oneshot, time::timeout};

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
        let reply = timeout(probe_timeout, probe_control_plane(node)).await;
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

/// Probes the control plane through the job queue that the shards use.
async fn probe_control_plane(node: &Node) -> bool {
    let (tx, rx) = oneshot::channel();
    let job = async move {
        let _ = tx.send(());
    };
    node.control_plane_job_tx.send(Box::pin(job)).await.is_ok() && rx.await.is_ok()
}
