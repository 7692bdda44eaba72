//! State that the queues of all senders share with the node's drain, health and metrics.

use std::sync::atomic::AtomicU64;

use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::byte_permits::{BytePermit, BytePermits};

/// Size above which an action counts as large: about 60 users.
const MAX_SMALL_ACTION_BYTES: usize = 2 << 10;

/// Limit of the large actions in flight. Each of their users is a row on every node's disk.
const LARGE_ACTION_BYTES: u32 = 256 << 10;

/// Limits the large joins, leaves and disconnects that are not confirmed yet. Small ones never wait.
#[derive(Debug)]
pub(crate) struct LargeActions(BytePermits);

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
    pub(crate) large_actions: LargeActions,
}

impl LargeActions {
    /// Waits for the turn of an action of `bytes`. Cancel-safe.
    pub(crate) async fn admit(&self, bytes: usize) -> Option<BytePermit> {
        match bytes > MAX_SMALL_ACTION_BYTES {
            true => Some(self.0.acquire(bytes).await),
            false => None,
        }
    }
}

impl Default for LargeActions {
    fn default() -> Self {
        Self(BytePermits::new(LARGE_ACTION_BYTES))
    }
}
