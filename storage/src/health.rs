//! Health of the storage thread, and of the one that writes to sled for it, as others may read it
//! without asking: whether they move, whether the store failed, how much disk is left. Read by
//! `Store::health` at any time, without waiting.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use crate::error::StoreError;

/// How often the watcher looks at the pulse.
pub(crate) const WATCH_EVERY: Duration = Duration::from_millis(500);

/// A storage thread that has not moved for this long is stuck.
pub(crate) const STUCK_AFTER: Duration = Duration::from_secs(5);

/// The same of the thread that writes to sled. It waits for the disk, which may be slow, and who reads does not
/// wait for it.
const WRITER_STUCK_AFTER: Duration = Duration::from_secs(15);

/// Whether a thread moves.
#[derive(Default)]
struct Steps {
    /// At least one in a second, even while there is no work.
    taken: AtomicU64,
    /// The steps at the watcher's last look, and how many looks since have found no other. Looks
    /// are counted and not time: after a pause of the whole process, or of its machine, a clock
    /// would say that the thread has been still for as long.
    seen: AtomicU64,
    still: AtomicU64,
}

impl Steps {
    /// Only the thread itself says so.
    fn take(&self) {
        self.taken.store(self.taken.load(Relaxed) + 1, Relaxed);
    }

    fn look(&self) {
        let steps = self.taken.load(Relaxed);
        if self.seen.swap(steps, Relaxed) != steps {
            self.still.store(0, Relaxed);
        } else {
            self.still.fetch_add(1, Relaxed);
        }
    }

    /// How long the thread has been in one step while the process ran, as of the last look.
    fn still_for(&self) -> Duration {
        let looks = u32::try_from(self.still.load(Relaxed));
        WATCH_EVERY.saturating_mul(looks.unwrap_or(u32::MAX))
    }
}

/// Why the store does not do its work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trouble<'a> {
    /// It failed, which is for good; says why.
    Failed(&'a str),
    /// The storage thread has been in one step for so long: nobody is answered.
    Thread(Duration),
    /// The one that writes to sled has: who waits until something is kept is not answered.
    Writer(Duration),
}

/// Shared by the storage thread, the one that writes to sled, the watcher and every handle.
pub(crate) struct Pulse {
    thread: Steps,
    writer: Steps,
    /// Free bytes when last looked.
    free: AtomicU64,
    /// Free bytes below which writes are refused.
    min_free: u64,
    /// Calls applied and flushes made since the start.
    calls: AtomicU64,
    flushes: AtomicU64,
    /// Why the store failed; set once, for good.
    failure: OnceLock<String>,
}

impl Pulse {
    pub(crate) fn new(min_free: u64) -> Self {
        Self {
            thread: Steps::default(),
            writer: Steps::default(),
            free: AtomicU64::new(u64::MAX),
            min_free,
            calls: AtomicU64::new(0),
            flushes: AtomicU64::new(0),
            failure: OnceLock::new(),
        }
    }

    /// The storage thread moves, or has no work. Only that thread says so, again and again: it may hang
    /// without work, too, while it looks at the disk, or if nobody can wake it.
    pub(crate) fn beat(&self) {
        self.thread.take();
    }

    /// The thread that writes to sled moves, or has no work. Only that thread says so.
    pub(crate) fn beat_writer(&self) {
        self.writer.take();
    }

    /// Rises while the thread that writes to sled gets on.
    pub(crate) fn writer_steps(&self) -> u64 {
        self.writer.taken.load(Relaxed)
    }

    /// The watcher looks, every [`WATCH_EVERY`].
    pub(crate) fn look(&self) {
        self.thread.look();
        self.writer.look();
    }

    /// What is wrong, as of the last look.
    pub(crate) fn trouble(&self) -> Option<Trouble<'_>> {
        if let Some(reason) = self.failure() {
            return Some(Trouble::Failed(reason));
        }
        let (thread, writer) = (self.thread.still_for(), self.writer.still_for());
        if thread >= STUCK_AFTER {
            return Some(Trouble::Thread(thread));
        }
        (writer >= WRITER_STUCK_AFTER).then_some(Trouble::Writer(writer))
    }

    pub(crate) fn set_free(&self, free: u64) {
        self.free.store(free, Relaxed);
    }

    /// Free bytes, and how many must stay free.
    pub(crate) fn space(&self) -> (u64, u64) {
        (self.free.load(Relaxed), self.min_free)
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
    fn a_thread_that_does_not_move_is_stuck_with_or_without_work() {
        let pulse = Pulse::new(0);
        let both = || {
            pulse.beat();
            pulse.beat_writer();
            pulse.look();
            assert_eq!(pulse.trouble(), None, "both move");
        };
        let check = |moves: fn(&Pulse), after: Duration, stuck: Trouble<'_>| {
            let looks = after.as_millis() / WATCH_EVERY.as_millis();
            for _ in 0..2 * looks {
                both();
            }
            // One of them is not enough.
            for _ in 1..looks {
                moves(&pulse);
                pulse.look();
                assert_eq!(pulse.trouble(), None);
            }
            moves(&pulse);
            pulse.look();
            assert_eq!(pulse.trouble(), Some(stuck));
        };
        check(
            Pulse::beat_writer,
            STUCK_AFTER,
            Trouble::Thread(STUCK_AFTER),
        );
        let by_writer = Trouble::Writer(WRITER_STUCK_AFTER);
        check(Pulse::beat, WRITER_STUCK_AFTER, by_writer);
        both();
    }

    #[test]
    fn the_first_failure_stands() {
        let pulse = Pulse::new(0);
        pulse.fail("first");
        pulse.fail("second");
        assert_eq!(pulse.failure(), Some("first"));
    }
}
