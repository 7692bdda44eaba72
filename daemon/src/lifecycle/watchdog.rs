//! Asks every shard and the control plane, again and again, whether they still answer. systemd is
//! told while they all do, and so restarts a node of which only a part is stuck; `/health` tells
//! everyone else.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use sd_notify::NotifyState;
use tokio::{sync::oneshot, time::timeout};

use super::notify_systemd;
use crate::{node::Node, shard::command::Command};

/// How long an answer may take where systemd does not say how long it waits. A shard that works
/// through an avalanche answers within a fraction of a second.
const DEFAULT_PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// The longest pause between two rounds: health is to notice in time.
const MAX_PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// Asks until it is dropped.
pub(super) async fn run(node: Arc<Node>) {
    // systemd waits for twice as long as an answer may take: one late round is no harm.
    let systemd_timeout = sd_notify::watchdog_enabled();
    let probe_timeout = systemd_timeout.map_or(DEFAULT_PROBE_TIMEOUT, |every| every / 2);
    let interval = (probe_timeout / 2).min(MAX_PROBE_INTERVAL);
    let mut previously_stuck = Vec::new();
    loop {
        let stuck = find_unresponsive(&node, probe_timeout).await;
        if stuck.is_empty() && systemd_timeout.is_some() {
            notify_systemd(&[NotifyState::Watchdog]);
        }
        if stuck != previously_stuck {
            match stuck.is_empty() {
                true => tracing::info!("all parts answer again"),
                false => tracing::error!(?stuck, ?probe_timeout, "parts of the node do not answer"),
            }
        }
        node.set_stuck(!stuck.is_empty());
        previously_stuck = stuck;
        tokio::time::sleep(interval).await;
    }
}

/// Which parts do not answer in time.
async fn find_unresponsive(node: &Arc<Node>, probe_timeout: Duration) -> Vec<String> {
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

/// Asked as all others ask: what waits in the mailbox comes first.
async fn probe_shard(node: &Node, index: usize) -> bool {
    let (tx, rx) = oneshot::channel();
    let probe = Command::Run(Box::new(move |_| {
        let _ = tx.send(());
    }));
    let sent = node.shards[index].mailbox.send(probe).await;
    sent.is_ok() && rx.await.is_ok()
}

/// By the way that the shards' jobs take.
async fn probe_control_plane(node: &Node) -> bool {
    let (tx, rx) = oneshot::channel();
    let job = async move {
        let _ = tx.send(());
    };
    node.jobs.send(Box::pin(job)).await.is_ok() && rx.await.is_ok()
}
