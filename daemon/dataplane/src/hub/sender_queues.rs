//! State that the queues of all senders share with the node's drain, health and metrics.

use std::sync::atomic::AtomicU64;

use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// The state of all senders' queues.
#[derive(Debug, Default)]
pub struct SenderQueues {
    /// Has a token for each queued command, so that a drain can wait for them.
    pub commands: TaskTracker,
    /// Cancelled when a drain can wait no longer, so that parked emits are not appended.
    pub abandoned: CancellationToken,
    /// Appends that started ahead of their sender's earlier live emits.
    pub early_append_count: AtomicU64,
    /// Senders whose commands have been late for several seconds.
    pub lagging_count: AtomicU64,
}
