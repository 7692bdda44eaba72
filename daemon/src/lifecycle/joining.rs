//! Waits for the node to join its cluster, which takes forever if no other node is started.

use std::{io, pin::pin, time::Duration};

use sd_notify::NotifyState;
use tokio::{net::TcpListener, time::timeout};

use super::{notify_systemd, watchdog};
use crate::gateway::Gateway;

/// Time for which clients are left in the listeners' backlog while the node joins its cluster. A
/// normal join finishes sooner.
const MAX_ACCEPT_DELAY_WHILE_JOINING: Duration = Duration::from_secs(2);
/// Interval at which a node that has not joined its cluster checks what prevents it.
const JOIN_STATUS_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Waits until the node has joined, and returns whether the watchdog was started meanwhile.
///
/// If that takes long, the `public` listeners are taken and answer health checks. A node that
/// cannot reach its seeds tells systemd that it has started, and why it waits. Otherwise systemd
/// would kill it after `TimeoutStartSec`, and an operator's `systemctl start` on the first node
/// would wait for the second one, which is started only afterwards.
pub(super) async fn wait_for_cluster_join(
    gateway: &Gateway,
    public: &mut Vec<TcpListener>,
) -> io::Result<bool> {
    let mut joined = pin!(gateway.wait_until_cluster_joined());
    if timeout(MAX_ACCEPT_DELAY_WHILE_JOINING, &mut joined)
        .await
        .is_ok()
    {
        return Ok(false);
    }
    for listener in public.drain(..) {
        gateway.start_accepting(listener)?;
    }
    let mut reported = None;
    while timeout(JOIN_STATUS_POLL_INTERVAL, &mut joined)
        .await
        .is_err()
    {
        let cluster = gateway.node().relay().cluster();
        let cause = cluster.and_then(|cluster| cluster.cluster_join_problems().first().cloned());
        let Some(cause) = cause.filter(|it| Some(it) != reported.as_ref()) else {
            continue;
        };
        let status = format!("waiting for the cluster: {cause}");
        notify_systemd(&[NotifyState::Ready, NotifyState::Status(&status)]);
        if reported.replace(cause).is_none() {
            gateway.spawn_until_shutdown("watchdog", watchdog::run(gateway.node().clone()));
        }
    }
    if reported.is_some() {
        notify_systemd(&[NotifyState::Status("")]);
    }
    Ok(reported.is_some())
}
