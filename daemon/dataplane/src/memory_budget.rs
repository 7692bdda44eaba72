//! The node's memory budget, `limits.memory`: the levels at which load is shed, and a count of what
//! was shed. [`tidings_common::memory`] has the counters that are compared with it.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tidings_common::{clock::now_ms, log_throttle::LogThrottle, memory::MemoryUse};
use tokio::sync::Notify;

/// Time after the last shedding for which the node still reports it.
const REPORT_DURATION: Duration = Duration::from_secs(10);

/// Time without progress after which a blocked write is given up if memory is short.
const STALLED_WRITE_GRACE: Duration = Duration::from_secs(2);

tidings_common::named! {
    /// A way to shed load. They apply in this order as memory fills.
    pub enum ShedAction {
        /// Cached logins and the last values of rooms without members are dropped.
        ClearCaches = "clear_caches",
        /// The clients that are furthest behind are closed.
        CloseClient = "close_client",
        /// New clients get 503.
        RejectClient = "reject_client",
        /// Emits over HTTP get 503, and streams of emits are slowed down.
        RejectEmit = "reject_emit",
    }

    /// Returns the metric label.
    name
}

/// The memory budget of a node.
#[derive(Debug, Default)]
pub struct MemoryBudget {
    limit_bytes: usize,
    /// Wakes the task that sheds clients.
    pressure: Notify,
    last_shed_at: Mutex<Option<Instant>>,
    shed_counts: [(AtomicU64, LogThrottle); ShedAction::ALL.len()],
}

impl MemoryBudget {
    /// Creates a budget of `limit_bytes`.
    pub fn new(limit_bytes: usize) -> Self {
        Self {
            limit_bytes,
            ..Self::default()
        }
    }

    /// Returns the size of the budget.
    pub fn limit_bytes(&self) -> usize {
        self.limit_bytes
    }

    /// Returns by how much the counted memory exceeds the level at which `action` applies.
    pub fn excess_bytes(&self, action: ShedAction) -> usize {
        let percent = match action {
            ShedAction::ClearCaches => 80,
            ShedAction::CloseClient => 85,
            ShedAction::RejectClient => 95,
            ShedAction::RejectEmit => 100,
        };
        MemoryUse::total_bytes().saturating_sub(self.limit_bytes / 100 * percent)
    }

    /// Returns whether memory is so full that `action` applies.
    pub fn requires(&self, action: ShedAction) -> bool {
        self.excess_bytes(action) > 0
    }

    /// Returns whether the caller must take `action`, and if so records that it did.
    pub fn shed_if_required(&self, action: ShedAction) -> bool {
        let is_required = self.requires(action);
        if is_required {
            self.record(action);
        }
        is_required
    }

    /// Counts one action, and logs each kind at most once a minute.
    pub fn record(&self, action: ShedAction) {
        *self.last_shed_at.lock() = Some(Instant::now());
        let (count, log) = &self.shed_counts[action as usize];
        count.fetch_add(1, Relaxed);
        if let Some(summary) = log.record_occurrence(now_ms(), String::new) {
            let largest_use = MemoryUse::ALL.into_iter().max_by_key(|it| it.bytes());
            tracing::warn!(
                action = action.name(),
                count = summary.occurrence_count,
                used_bytes = MemoryUse::total_bytes(),
                limit_bytes = self.limit_bytes,
                largest_use = largest_use.map(MemoryUse::name),
                "memory is near limits.memory; shedding load"
            );
        }
    }

    /// Returns how often `action` has been taken.
    pub fn shed_count(&self, action: ShedAction) -> u64 {
        self.shed_counts[action as usize].0.load(Relaxed)
    }

    /// Returns whether the node has just shed load, or would reject a new client.
    pub fn is_shedding(&self) -> bool {
        self.requires(ShedAction::RejectClient)
            || self
                .last_shed_at
                .lock()
                .is_some_and(|at| at.elapsed() < REPORT_DURATION)
    }

    /// Ends a `wait_for_pressure` if clients must be closed. Queues can fill faster than a timer
    /// would notice.
    pub(crate) fn signal_pressure(&self) {
        if self.requires(ShedAction::CloseClient) {
            self.pressure.notify_one();
        }
    }

    /// Waits for as long as a write to a client may stay blocked: `timeout`, or less if clients must
    /// be closed. For output that has left its shard's queue.
    pub async fn wait_for_write_timeout(&self, timeout: Duration) {
        let shed = async {
            loop {
                tokio::time::sleep(STALLED_WRITE_GRACE).await;
                if self.shed_if_required(ShedAction::CloseClient) {
                    return;
                }
            }
        };
        let _ = tokio::time::timeout(timeout, shed).await;
    }

    /// Waits until a shard finds that clients must be closed. Cancel-safe.
    pub async fn wait_for_pressure(&self) {
        self.pressure.notified().await;
    }
}
