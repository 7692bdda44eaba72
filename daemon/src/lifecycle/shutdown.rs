//! Why a node ends: it is told to, or its storage does not work and only a restart helps. Then it
//! drains as if it had been told, and its exit code has systemd start it anew.

use std::time::Duration;

use super::StopSignals;
use crate::node::Node;

/// A node does not end by itself before it has lived for so long: storage that fails again at each
/// start costs some starts in a minute, and not a core.
const LEAST_LIFE: Duration = Duration::from_secs(12);

/// Why a node ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// It was told to.
    Told,
    /// Only a restart helps its storage.
    Storage,
}

/// Waits until there is one.
pub(super) async fn cause(stop: &mut StopSignals, node: &Node) -> Cause {
    // Both are cancel-safe.
    tokio::select! {
        () = stop.first() => Cause::Told,
        () = storage_lost(node) => {
            tracing::error!("storage needs a restart: the node moves its clients away and ends");
            Cause::Storage
        }
    }
}

/// Waits until a node that drains is to leave at once. One that ends by itself may still be told to
/// end, which changes nothing.
pub(super) async fn told_again(stop: &mut StopSignals, cause: Cause) {
    if cause == Cause::Storage {
        stop.first().await;
    }
    stop.first().await;
}

async fn storage_lost(node: &Node) {
    let store = node.recovery.store();
    loop {
        store.lost().await;
        let left = LEAST_LIFE.saturating_sub(node.uptime());
        if left.is_zero() {
            return;
        }
        // It may work again by then.
        tokio::time::sleep(left).await;
    }
}
