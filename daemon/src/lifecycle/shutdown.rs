//! Triggers of a shutdown: a signal, or a storage failure that only a restart can fix.
//!
//! After a storage failure the node drains as usual, but exits with an error so that systemd
//! restarts it.

use std::time::Duration;

use super::StopSignals;
use crate::node::Node;

/// Minimum uptime before the node exits on its own. Limits restarts to a few per minute if storage
/// fails at every start.
const MIN_UPTIME_BEFORE_EXIT: Duration = Duration::from_secs(12);

/// Reason for a shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ShutdownCause {
    /// SIGTERM or SIGINT was received.
    Signal,
    /// Storage has failed and needs a restart.
    StorageFailure,
}

/// Waits until the node must shut down, and returns the reason.
pub(super) async fn wait_for_shutdown(stop: &mut StopSignals, node: &Node) -> ShutdownCause {
    // Both branches are cancel-safe.
    tokio::select! {
        () = stop.recv() => ShutdownCause::Signal,
        () = wait_for_storage_failure(node) => {
            tracing::error!("storage needs a restart; draining clients and exiting");
            ShutdownCause::StorageFailure
        }
    }
}

/// Waits for the second stop signal, which aborts the drain. After a storage failure, the first
/// signal has yet to arrive and has no effect.
pub(super) async fn wait_for_forced_exit(stop: &mut StopSignals, cause: ShutdownCause) {
    if cause == ShutdownCause::StorageFailure {
        stop.recv().await;
    }
    stop.recv().await;
}

async fn wait_for_storage_failure(node: &Node) {
    let store = node.recovery_service.store();
    loop {
        store.wait_until_restart_needed().await;
        let left = MIN_UPTIME_BEFORE_EXIT.saturating_sub(node.uptime());
        if left.is_zero() {
            return;
        }
        // Storage may have recovered by then.
        tokio::time::sleep(left).await;
    }
}
