//! Health of the storage thread, and of the one that writes to sled for it, as others may read it
//! without asking: whether they move, whether the store failed, how much disk is left. Read by
//! `Store::health` at any time, without waiting.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use crate::error::StoreError;

/// How often the watcher looks at the pulse.
pub(crate) const WATCHDOG_INTERVAL: Duration = Duration::from_millis(500);

/// A storage thread that has not moved for this long is stuck.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The same of the thread that writes to sled. It waits for the disk, which may be slow, and who reads does not
/// wait for it.
const WRITER_STALL_TIMEOUT: Duration = Duration::from_secs(15);

/// Whether a thread moves.
#[derive(Default)]
struct Heartbeat {
    /// At least one in a second, even while there is no work.
    count: AtomicU64,
    /// The steps at the watcher's last look, and how many looks since have found no other. Looks
    /// are counted and not time: after a pause of the whole process, or of its machine, a clock
    /// would say that the thread has been still for as long.
    last_sampled: AtomicU64,
    stalled_samples: AtomicU64,
}

impl Heartbeat {
    /// Only the thread itself says so.
    fn increment(&self) {
        self.count.store(self.count.load(Relaxed) + 1, Relaxed);
    }

    fn sample(&self) {
        let steps = self.count.load(Relaxed);
        if self.last_sampled.swap(steps, Relaxed) != steps {
            self.stalled_samples.store(0, Relaxed);
        } else {
            self.stalled_samples.fetch_add(1, Relaxed);
        }
    }

    /// How long the thread has been in one step while the process ran, as of the last look.
    fn stalled_for(&self) -> Duration {
        let samples = u32::try_from(self.stalled_samples.load(Relaxed));
        WATCHDOG_INTERVAL.saturating_mul(samples.unwrap_or(u32::MAX))
    }
}

/// Why the store does not do its work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StorageFault<'a> {
    /// It failed, which is for good; says why.
    Failed(&'a str),
    /// The storage thread has been in one step for so long: nobody is answered.
    ThreadStalled(Duration),
    /// The one that writes to sled has: who waits until something is kept is not answered.
    WriterStalled(Duration),
}

/// Shared by the storage thread, the one that writes to sled, the watcher and every handle.
pub(crate) struct StorageHealth {
    thread: Heartbeat,
    writer: Heartbeat,
    /// Free bytes when last looked.
    free_bytes: AtomicU64,
    /// Free bytes below which writes are refused.
    min_free_bytes: u64,
    /// Calls applied and flushes made since the start.
    calls: AtomicU64,
    flushes: AtomicU64,
    /// Why the store failed; set once, for good.
    failure: OnceLock<String>,
}

impl StorageHealth {
    pub(crate) fn new(min_free_bytes: u64) -> Self {
        Self {
            thread: Heartbeat::default(),
            writer: Heartbeat::default(),
            free_bytes: AtomicU64::new(u64::MAX),
            min_free_bytes,
            calls: AtomicU64::new(0),
            flushes: AtomicU64::new(0),
            failure: OnceLock::new(),
        }
    }

    /// The storage thread moves, or has no work. Only that thread says so, again and again: it may hang
    /// without work, too, while it looks at the disk, or if nobody can wake it.
    pub(crate) fn heartbeat(&self) {
        self.thread.increment();
    }

    /// The thread that writes to sled moves, or has no work. Only that thread says so.
    pub(crate) fn writer_heartbeat(&self) {
        self.writer.increment();
    }

    /// Rises while the thread that writes to sled gets on.
    pub(crate) fn writer_heartbeats(&self) -> u64 {
        self.writer.count.load(Relaxed)
    }

    /// The watcher looks, every [`WATCH_EVERY`].
    pub(crate) fn sample(&self) {
        self.thread.sample();
        self.writer.sample();
    }

    /// What is wrong, as of the last look.
    pub(crate) fn fault(&self) -> Option<StorageFault<'_>> {
        if let Some(reason) = self.failure() {
            return Some(StorageFault::Failed(reason));
        }
        let (thread, writer) = (self.thread.stalled_for(), self.writer.stalled_for());
        if thread >= STALL_TIMEOUT {
            return Some(StorageFault::ThreadStalled(thread));
        }
        (writer >= WRITER_STALL_TIMEOUT).then_some(StorageFault::WriterStalled(writer))
    }

    pub(crate) fn set_free_bytes(&self, free_bytes: u64) {
        self.free_bytes.store(free_bytes, Relaxed);
    }

    /// Free bytes, and how many must stay free.
    pub(crate) fn disk_space(&self) -> (u64, u64) {
        (self.free_bytes.load(Relaxed), self.min_free_bytes)
    }

    pub(crate) fn count_call(&self) {
        self.calls.fetch_add(1, Relaxed);
    }

    pub(crate) fn count_flush(&self) {
        self.flushes.fetch_add(1, Relaxed);
    }

    /// Calls and flushes so far.
    pub(crate) fn counts(&self) -> (u64, u64) {
        (self.calls.load(Relaxed), self.flushes.load(Relaxed))
    }

    /// The first failure stands.
    pub(crate) fn fail(&self, reason: &str) {
        if self.failure.set(reason.to_owned()).is_ok() {
            tracing::error!(
                reason,
                "storage failed; every call is refused until a restart"
            );
        }
    }

    pub(crate) fn failure(&self) -> Option<&str> {
        self.failure.get().map(String::as_str)
    }

    /// Refuses what a store that failed is asked for.
    pub(crate) fn check(&self) -> Result<(), StoreError> {
        let failure = self.failure().map(StoreError::failed);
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
            health.heartbeat();
            health.writer_heartbeat();
            health.sample();
            assert_eq!(health.fault(), None, "both move");
        };
        let check = |heartbeat: fn(&StorageHealth), after: Duration, stuck: StorageFault<'_>| {
            let samples = after.as_millis() / WATCHDOG_INTERVAL.as_millis();
            for _ in 0..2 * samples {
                both();
            }
            // One of them is not enough.
            for _ in 1..samples {
                heartbeat(&health);
                health.sample();
                assert_eq!(health.fault(), None);
            }
            heartbeat(&health);
            health.sample();
            assert_eq!(health.fault(), Some(stuck));
        };
        check(
            StorageHealth::writer_heartbeat,
            STALL_TIMEOUT,
            StorageFault::ThreadStalled(STALL_TIMEOUT),
        );
        let by_writer = StorageFault::WriterStalled(WRITER_STALL_TIMEOUT);
        check(StorageHealth::heartbeat, WRITER_STALL_TIMEOUT, by_writer);
        both();
    }

    #[test]
    fn first_failure_is_retained() {
        let health = StorageHealth::new(0);
        health.fail("first");
        health.fail("second");
        assert_eq!(health.failure(), Some("first"));
    }
}
