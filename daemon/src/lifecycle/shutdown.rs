//! Shutdown after a signal, or after a storage failure that only a restart can fix.
//!
//! After a storage failure the node drains as usual, but exits with an error so that systemd
//! restarts it.

use std::time::Duration;

use tidings_common::stop_signals::StopSignals;
use tidings_config::Config;

use super::notify_systemd;
use crate::{gateway::Gateway, node::Node};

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
        () = stop.wait_for_stop() => ShutdownCause::Signal,
        () = wait_for_storage_failure(node) => {
            tracing::error!("storage needs a restart; draining clients and exiting");
            ShutdownCause::StorageFailure
        }
    }
}

/// Drains the node, unless signals force the exit. Returns `true` if the shutdown was requested and
/// clean. After a storage failure, the first signal has yet to arrive and has no effect.
pub(super) async fn drain(
    gateway: Gateway,
    config: &Config,
    mut stop: StopSignals,
    cause: ShutdownCause,
) -> bool {
    tracing::info!(deadline = ?config.drain.deadline, "draining");
    let mongo = gateway.node().mongo.clone();
    notify_systemd(&[sd_notify::NotifyState::Stopping]);
    tokio::select! {
        drained = gateway.drain() => {
            match drained.is_clean() {
                true => tracing::info!("drained cleanly"),
                false => tracing::error!(?drained, "drain did not complete cleanly"),
            }
            if let Some(mongo) = mongo {
                mongo.close().await;
            }
            drained.is_clean() && cause == ShutdownCause::Signal
        }
        () = stop.wait_for_forced_exit() => {
            tracing::error!("received a second stop signal; exiting immediately");
            false
        }
    }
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
