//! Shared health state of the storage thread and the sled writer: heartbeats, failure, and free
//! disk space. `Store::health` reads it at any time without blocking.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use crate::error::StoreError;

/// Interval at which the watchdog samples the heartbeats.
pub(crate) const WATCHDOG_INTERVAL: Duration = Duration::from_millis(500);

/// Time without a heartbeat after which the storage thread counts as stalled.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Time without a heartbeat after which the sled writer counts as stalled. It is longer, because
/// the writer waits for a possibly slow disk, and reads do not depend on it.
const WRITER_STALL_TIMEOUT: Duration = Duration::from_secs(15);

/// Liveness counter of one thread.
#[derive(Default)]
struct Heartbeat {
    /// Number of heartbeats so far. Incremented at least once a second, even while the thread is
    /// idle.
    count: AtomicU64,
    /// The heartbeat count at the watchdog's last sample; `stalled_sample_count` is the number of
    /// samples since it changed.
    ///
    /// Samples are counted instead of time, so that a suspended process or machine does not look
    /// like a stalled thread.
    last_sampled_count: AtomicU64,
    stalled_sample_count: AtomicU64,
}

impl Heartbeat {
    /// Records a heartbeat. Only the monitored thread may call this.
    fn increment(&self) {
        self.count.store(self.count.load(Relaxed) + 1, Relaxed);
    }

    fn check_progress(&self) {
        let steps = self.count.load(Relaxed);
        if self.last_sampled_count.swap(steps, Relaxed) != steps {
            self.stalled_sample_count.store(0, Relaxed);
        } else {
            self.stalled_sample_count.fetch_add(1, Relaxed);
        }
    }

    /// Returns how long the thread has had no heartbeat while the process was running, as of the
    /// last sample.
    fn stalled_for(&self) -> Duration {
        let samples = u32::try_from(self.stalled_sample_count.load(Relaxed));
        WATCHDOG_INTERVAL.saturating_mul(samples.unwrap_or(u32::MAX))
    }
}

/// Reason why the store is not working.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StorageFault<'a> {
    /// The store has failed permanently, for this reason.
    Failed(&'a str),
    /// The storage thread has been stalled for this long, so no call completes.
    ThreadStalled(Duration),
    /// The sled writer has been stalled for this long, so durable calls do not complete.
    WriterStalled(Duration),
}

/// Health state shared by the storage thread, the sled writer, the watchdog and all handles.
pub(crate) struct StorageHealth {
    storage_thread_heartbeat: Heartbeat,
    sled_writer_heartbeat: Heartbeat,
    /// Free disk space at the last check.
    free_disk_bytes: AtomicU64,
    /// Free disk space below which writes are rejected.
    min_free_bytes: u64,
    /// Number of calls applied since startup.
    storage_call_count: AtomicU64,
    flush_count: AtomicU64,
    /// Number of times that stored data was found damaged or missing.
    damage_count: AtomicU64,
    /// Estimated memory of the in-memory tables.
    table_bytes: AtomicUsize,
    /// Reason for the store's failure. Set at most once.
    failure_reason: OnceLock<String>,
}

impl StorageHealth {
    pub(crate) fn new(min_free_bytes: u64) -> Self {
        Self {
            storage_thread_heartbeat: Heartbeat::default(),
            sled_writer_heartbeat: Heartbeat::default(),
            free_disk_bytes: AtomicU64::new(u64::MAX),
            min_free_bytes,
            storage_call_count: AtomicU64::new(0),
            flush_count: AtomicU64::new(0),
            damage_count: AtomicU64::new(0),
            table_bytes: AtomicUsize::new(0),
            failure_reason: OnceLock::new(),
        }
    }

    /// Records a heartbeat of the storage thread; only that thread may call this. It is needed
    /// while idle too, as the thread can also hang in a disk space check or miss a wakeup.
    pub(crate) fn record_thread_heartbeat(&self) {
        self.storage_thread_heartbeat.increment();
    }

    /// Records a heartbeat of the sled writer; only that thread may call this.
    pub(crate) fn record_writer_heartbeat(&self) {
        self.sled_writer_heartbeat.increment();
    }

    pub(crate) fn table_bytes(&self) -> usize {
        self.table_bytes.load(Relaxed)
    }

    pub(crate) fn set_table_bytes(&self, bytes: usize) {
        self.table_bytes.store(bytes, Relaxed);
    }

    /// Returns the sled writer's heartbeat count.
    pub(crate) fn writer_heartbeat_count(&self) -> u64 {
        self.sled_writer_heartbeat.count.load(Relaxed)
    }

    /// Samples both heartbeats. Called by the watchdog every [`WATCHDOG_INTERVAL`].
    pub(crate) fn sample_heartbeats(&self) {
        self.storage_thread_heartbeat.check_progress();
        self.sled_writer_heartbeat.check_progress();
    }

    /// Returns the current fault, if any, as of the last sample.
    pub(crate) fn current_fault(&self) -> Option<StorageFault<'_>> {
        if let Some(reason) = self.failure_reason() {
            return Some(StorageFault::Failed(reason));
        }
        let (thread, writer) = (
            self.storage_thread_heartbeat.stalled_for(),
            self.sled_writer_heartbeat.stalled_for(),
        );
        if thread >= STALL_TIMEOUT {
            return Some(StorageFault::ThreadStalled(thread));
        }
        (writer >= WRITER_STALL_TIMEOUT).then_some(StorageFault::WriterStalled(writer))
    }

    pub(crate) fn set_free_disk_bytes(&self, free_bytes: u64) {
        self.free_disk_bytes.store(free_bytes, Relaxed);
    }

    /// Returns the free bytes and the required minimum.
    pub(crate) fn free_and_required_bytes(&self) -> (u64, u64) {
        (self.free_disk_bytes.load(Relaxed), self.min_free_bytes)
    }

    pub(crate) fn increment_call_count(&self) {
        self.storage_call_count.fetch_add(1, Relaxed);
    }

    pub(crate) fn increment_flush_count(&self) {
        self.flush_count.fetch_add(1, Relaxed);
    }

    /// Returns the numbers of calls and flushes since startup.
    pub(crate) fn call_and_flush_counts(&self) -> (u64, u64) {
        (
            self.storage_call_count.load(Relaxed),
            self.flush_count.load(Relaxed),
        )
    }

    /// Logs and counts damaged or missing data.
    pub(crate) fn report_damage(&self, detail: &str) {
        tracing::error!(detail, "the store is damaged");
        self.increment_damage_count();
    }

    pub(crate) fn increment_damage_count(&self) {
        self.damage_count.fetch_add(1, Relaxed);
    }

    pub(crate) fn damage_count(&self) -> u64 {
        self.damage_count.load(Relaxed)
    }

    /// Marks the store as failed. Only the first reason is retained.
    pub(crate) fn mark_failed(&self, reason: &str) {
        if self.failure_reason.set(reason.to_owned()).is_ok() {
            tracing::error!(
                reason,
                "storage failed; all calls are rejected until a restart"
            );
        }
    }

    pub(crate) fn failure_reason(&self) -> Option<&str> {
        self.failure_reason.get().map(String::as_str)
    }

    /// Returns an error if the store has failed.
    pub(crate) fn ensure_not_failed(&self) -> Result<(), StoreError> {
        let failure = self.failure_reason().map(StoreError::failed);
        failure.map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_heartbeat_is_a_stall() {
        let health = StorageHealth::new(0);
        let both = || {
            health.record_thread_heartbeat();
            health.record_writer_heartbeat();
            health.sample_heartbeats();
            assert_eq!(health.current_fault(), None, "both threads have heartbeats");
        };
        let check = |heartbeat: fn(&StorageHealth), after: Duration, stuck: StorageFault<'_>| {
            let samples = after.as_millis() / WATCHDOG_INTERVAL.as_millis();
            for _ in 0..2 * samples {
                both();
            }
            // Heartbeats of only one thread are not enough.
            for _ in 1..samples {
                heartbeat(&health);
                health.sample_heartbeats();
                assert_eq!(health.current_fault(), None);
            }
            heartbeat(&health);
            health.sample_heartbeats();
            assert_eq!(health.current_fault(), Some(stuck));
        };
        check(
            StorageHealth::record_writer_heartbeat,
            STALL_TIMEOUT,
            StorageFault::ThreadStalled(STALL_TIMEOUT),
        );
        let by_writer = StorageFault::WriterStalled(WRITER_STALL_TIMEOUT);
        check(
            StorageHealth::record_thread_heartbeat,
            WRITER_STALL_TIMEOUT,
            by_writer,
        );
        both();
    }

    #[test]
    fn first_failure_is_retained() {
        let health = StorageHealth::new(0);
        health.mark_failed("first");
        health.mark_failed("second");
        assert_eq!(health.failure_reason(), Some("first"));
    }
}
