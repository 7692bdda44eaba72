//! Why a node ends: it is told to, or its storage does not work and only a restart helps. Then it
//! drains as if it had been told, and its exit code has systemd start it anew.

use std::time::Duration;

use super::StopSignals;
use crate::node::Node;

/// A node does not end by itself before it has lived for so long: storage that fails again at each
/// start costs some starts in a minute, and not a core.
const MIN_UPTIME_BEFORE_EXIT: Duration = Duration::from_secs(12);

/// Why a node ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ShutdownCause {
    /// It was told to.
    Signal,
    /// Only a restart helps its storage.
    StorageFailure,
}

/// Waits until there is one.
pub(super) async fn wait_for_shutdown(stop: &mut StopSignals, node: &Node) -> ShutdownCause {
    // Both are cancel-safe.
    tokio::select! {
        () = stop.recv() => ShutdownCause::Signal,
        () = wait_for_storage_failure(node) => {
            tracing::error!("storage needs a restart: the node moves its clients away and ends");
            ShutdownCause::StorageFailure
        }
    }
}

/// Waits until a node that drains is to leave at once. One that ends by itself may still be told to
/// end, which changes nothing.
pub(super) async fn wait_for_forced_exit(stop: &mut StopSignals, cause: ShutdownCause) {
    if cause == ShutdownCause::StorageFailure {
        stop.recv().await;
    }
    stop.recv().await;
}

async fn wait_for_storage_failure(node: &Node) {
    let store = node.recovery.store();
    loop {
        store.wait_until_restart_needed().await;
        let left = MIN_UPTIME_BEFORE_EXIT.saturating_sub(node.uptime());
        if left.is_zero() {
            return;
        }
        // It may work again by then.
        tokio::time::sleep(left).await;
    }
}
