//! The node's memory budget, `limits.memory`: the levels at which load is shed, and a count of what
//! was shed. [`tidings_common::memory`] has the counters that are compared with it.

use std::{
    sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tidings_common::{clock::now_ms, log_throttle::LogThrottle, memory::MemoryUse};
use tokio::sync::Notify;

/// Time after the last shedding for which the node still reports it.
const REPORT_DURATION: Duration = Duration::from_secs(10);

/// Time without progress after which a blocked write is given up if memory is short.
const STALLED_WRITE_GRACE: Duration = Duration::from_secs(2);

/// Percentage of the budget that memory which cannot be shed may take before new clients are
/// rejected.
const NEW_CLIENT_PERCENT: usize = 66;
/// The same for new rooms of admitted clients. With the history's minimum of a
/// sixteenth, a full node stays below the first level of shedding.
const NEW_SUBSCRIPTION_PERCENT: usize = 73;
/// Fraction of the budget that the last values may take on top of that, as they do by default.
const LAST_VALUES_FRACTION: usize = 8;

/// Memory that is reserved for what was admitted, until a sample has counted it.
const RESERVED_BYTES_PER_CLIENT: usize = 8000;
const RESERVED_BYTES_PER_SUBSCRIPTION: usize = 1200;
/// Fraction of the budget that reservations may take before a sample is due.
const RESERVATION_FRACTION: usize = 128;

tidings_common::named! {
    /// A way to shed load.
    pub enum ShedAction {
        /// Cached logins and the last values of rooms without members are dropped.
        ClearCaches = "clear_caches",
        /// The clients that are furthest behind are closed.
        CloseClient = "close_client",
        /// New clients get 503.
        RejectClient = "reject_client",
        /// Connected clients cannot join further rooms, or their first namespace.
        RejectSubscription = "reject_subscription",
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
    /// Memory of what was admitted since the last sample.
    reserved_bytes: AtomicUsize,
    /// Wakes the task that samples memory and sheds clients.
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
            ShedAction::RejectSubscription => {
                return self.unsheddable_excess_bytes(NEW_SUBSCRIPTION_PERCENT);
            }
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

    /// Reserves memory for a new client, or records that it must be rejected and returns `false`.
    pub fn try_admit_client(&self) -> bool {
        let has_room = self.has_room_for_client();
        match has_room {
            true => self.reserve(RESERVED_BYTES_PER_CLIENT),
            false => self.record(ShedAction::RejectClient),
        }
        has_room
    }

    /// Like [`Self::try_admit_client`], for `count` more rooms or namespaces of a client.
    pub fn try_admit_subscriptions(&self, count: usize) -> bool {
        let has_room = count == 0 || !self.shed_if_required(ShedAction::RejectSubscription);
        if has_room {
            self.reserve(count * RESERVED_BYTES_PER_SUBSCRIPTION);
        }
        has_room
    }

    /// Calls `sample`, which must count the clients' memory, and releases their reservations.
    pub fn settle_reservations(&self, sample: impl FnOnce()) {
        let bytes = self.reserved_bytes.load(Relaxed);
        sample();
        self.reserved_bytes.fetch_sub(bytes, Relaxed);
    }

    /// Returns whether last values take memory that new clients need.
    pub fn are_last_values_blocking_clients(&self) -> bool {
        self.extra_last_value_bytes() > 0 && !self.has_room_for_client()
    }

    /// Returns whether clients take three quarters of the memory that they may have, or the node
    /// has begun to shed load.
    pub(crate) fn is_crowded(&self) -> bool {
        self.unsheddable_excess_bytes(NEW_CLIENT_PERCENT * 3 / 4) > 0
            || self.requires(ShedAction::ClearCaches)
    }

    fn has_room_for_client(&self) -> bool {
        self.unsheddable_excess_bytes(NEW_CLIENT_PERCENT) == 0
            && !self.requires(ShedAction::RejectClient)
    }

    fn reserve(&self, bytes: usize) {
        let reserved_bytes = self.reserved_bytes.fetch_add(bytes, Relaxed) + bytes;
        if reserved_bytes > self.limit_bytes / RESERVATION_FRACTION {
            self.pressure.notify_one();
        }
    }

    /// Returns by how much the memory that no shedding would free exceeds `percent` of the budget.
    fn unsheddable_excess_bytes(&self, percent: usize) -> usize {
        let bytes = MemoryUse::Connections.bytes()
            + MemoryUse::Store.bytes()
            + self.extra_last_value_bytes()
            + self.reserved_bytes.load(Relaxed);
        bytes.saturating_sub(self.limit_bytes / 100 * percent)
    }

    fn extra_last_value_bytes(&self) -> usize {
        MemoryUse::LastValues
            .bytes()
            .saturating_sub(self.limit_bytes / LAST_VALUES_FRACTION)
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
        !self.has_room_for_client()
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

    /// Waits until a shard finds that clients must be closed, or a sample is due. Cancel-safe.
    pub async fn wait_for_pressure(&self) {
        self.pressure.notified().await;
    }
}
