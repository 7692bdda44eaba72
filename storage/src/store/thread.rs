//! The storage thread, which runs group commits: it applies the queued calls, flushes once, and
//! then replies.
//!
//! Only this thread changes rows. sled is written by a separate thread.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use crate::{
    embedded::{trees::Trees, writer::CommitCallback},
    error::{StoreError, catch_panic},
    files::{self, RunState, StorePaths, free_bytes},
    health::StorageHealth,
    open::{
        OpenedStore,
        lock::{StoreLock, wait_for_sled_unlock},
    },
};

/// Maximum calls that share one flush. This bounds how long the first waits for the last.
const MAX_GROUP_COMMIT_CALLS: usize = 256;

/// Interval at which an idle thread sends a heartbeat and checks the free disk space.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum age of the free space reading used to admit a write.
const FREE_SPACE_MAX_AGE: Duration = Duration::from_millis(250);

/// Removals are still admitted down to the reserve divided by this. Logging out must work on a full
/// disk, and eventually shrinks the store.
const REMOVAL_RESERVE_DIVISOR: u64 = 4;

/// The kind of access that a call makes, which determines its admission and durability.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CallKind {
    Read,
    Put {
        durable: bool,
    },
    Remove {
        durable: bool,
    },
    /// Changes the history, which has its own files.
    History {
        grows: bool,
        durable: bool,
    },
    /// Stops the thread.
    Close,
}

impl CallKind {
    /// Returns whether the caller waits until the change would survive a process crash.
    fn is_durable(self) -> bool {
        let history = matches!(self, CallKind::History { durable: true, .. });
        history || (self.waits_for_sled() && self != CallKind::Close)
    }

    /// Returns whether the caller waits for the sled writer, and so for the disk.
    pub(crate) fn waits_for_sled(self) -> bool {
        matches!(
            self,
            CallKind::Put { durable: true } | CallKind::Remove { durable: true } | CallKind::Close
        )
    }
}

/// A call's closure. It receives the context, or the error that rejected the call, and returns its
/// own error, if any, and the callback that sends the reply.
pub(crate) type Work = Box<
    dyn FnOnce(Result<CallContext<'_>, StoreError>) -> (Option<StoreError>, CommitCallback) + Send,
>;

/// The tables and files available to a call.
pub(crate) struct CallContext<'a> {
    pub(crate) trees: &'a mut Trees,
    pub(crate) files: &'a StorePaths,
    pub(crate) lock: &'a Arc<StoreLock>,
}

/// A queued call.
pub(crate) struct Job {
    pub(crate) effect: CallKind,
    pub(crate) work: Work,
}

/// Runs until the store is closed or every handle is dropped.
pub(crate) fn run(opened: OpenedStore, jobs: &Receiver<Job>) {
    let health = opened.trees.health.clone();
    let mut thread = StorageThread {
        opened,
        health,
        space_checked_at: None,
        logged_disk_full: false,
    };
    loop {
        thread.refresh_free_space(IDLE_INTERVAL);
        let timeout = thread.run_maintenance().unwrap_or(IDLE_INTERVAL);
        thread.health.heartbeat();
        let first = match jobs.recv_timeout(timeout) {
            Ok(job) => job,
            Err(RecvTimeoutError::Timeout) => continue,
            Err(RecvTimeoutError::Disconnected) => break,
        };
        thread.health.heartbeat();
        if let Some(closing) = thread.group_commit(first, jobs) {
            let outcome = thread.close(true);
            closing(outcome);
            return;
        }
    }
    if let Err(error) = thread.close(false) {
        tracing::error!(%error, "the store was dropped without being closed, and its final flush failed");
    }
}

struct StorageThread {
    opened: OpenedStore,
    health: Arc<StorageHealth>,
    /// Time of the last free space check.
    space_checked_at: Option<Instant>,
    /// Whether a nearly full disk has been logged.
    logged_disk_full: bool,
}

impl StorageThread {
    /// Runs one group commit. If it includes a close, returns that call's callback; calls queued
    /// behind it fail when the queue is dropped.
    fn group_commit(&mut self, first: Job, jobs: &Receiver<Job>) -> Option<CommitCallback> {
        let mut replies = Vec::new();
        let mut closing = None;
        let queued = std::iter::once(first).chain(jobs.try_iter().take(MAX_GROUP_COMMIT_CALLS - 1));
        for job in queued {
            let (is_durable, reply) = self.apply(job.effect, job.work);
            if job.effect == CallKind::Close {
                closing = Some(reply);
                break;
            }
            let needs_commit = is_durable && self.opened.trees.persisted.is_touched();
            replies.push((is_durable, needs_commit, reply));
        }
        let durable = replies.iter().any(|(is_durable, ..)| *is_durable);
        let flushed = self.flush(durable);
        let mut waiting = Vec::new();
        for (is_durable, needs_commit, reply) in replies {
            match &flushed {
                Ok(()) if needs_commit => waiting.push(reply),
                Err(error) if is_durable => reply(Err(error.clone())),
                _ => reply(Ok(())),
            }
        }
        // On a failure the callbacks are dropped, which fails their callers.
        let _ = self.run_guarded(|trees| {
            trees.persisted.commit(waiting);
            Ok(())
        });
        closing
    }

    /// Applies one call. Returns whether it made a durable change, and its reply callback.
    fn apply(&mut self, effect: CallKind, work: Work) -> (bool, CommitCallback) {
        self.health.heartbeat();
        self.health.count_call();
        if let Err(error) = self.admit(effect) {
            return (false, work(Err(error)).1);
        }
        let OpenedStore {
            trees, files, lock, ..
        } = &mut self.opened;
        trees.persisted.begin_call(effect.is_durable());
        let (error, reply) = work(Ok(CallContext { trees, files, lock }));
        if let Some(StoreError::Failed { reason }) = &error {
            self.health.fail(reason);
        }
        (effect.is_durable() && error.is_none(), reply)
    }

    fn admit(&mut self, effect: CallKind) -> Result<(), StoreError> {
        if effect != CallKind::Close {
            self.health.check()?;
        }
        let (_, min_free) = self.health.disk_space();
        let needed = match effect {
            CallKind::Read | CallKind::Close => return Ok(()),
            CallKind::Put { .. } | CallKind::History { grows: true, .. } => min_free,
            CallKind::Remove { .. } | CallKind::History { .. } => {
                min_free / REMOVAL_RESERVE_DIVISOR
            }
        };
        self.refresh_free_space(FREE_SPACE_MAX_AGE);
        let (free, _) = self.health.disk_space();
        if free < needed {
            return Err(StoreError::DiskFull { free, needed });
        }
        Ok(())
    }

    fn refresh_free_space(&mut self, max_age: Duration) {
        if self
            .space_checked_at
            .is_some_and(|at| at.elapsed() < max_age)
        {
            return;
        }
        self.space_checked_at = Some(Instant::now());
        match free_bytes(&self.opened.files.root) {
            Ok(free) => {
                self.health.set_free_bytes(free);
                self.log_disk_space(free);
            }
            Err(error) => tracing::warn!(%error, "failed to read the free disk space"),
        }
    }

    /// Logs when the disk becomes nearly full and when it recovers, with hysteresis.
    fn log_disk_space(&mut self, free: u64) {
        let (_, needed) = self.health.disk_space();
        if free < needed && !self.logged_disk_full {
            self.logged_disk_full = true;
            tracing::error!(
                free,
                needed,
                "the disk is nearly full; only removals are accepted"
            );
        } else if self.logged_disk_full && free >= needed.saturating_add(needed / 4) {
            self.logged_disk_full = false;
            tracing::info!(free, "disk space is available again; writes are accepted");
        }
    }

    /// Flushes the history writes of the whole group. `durable` is set if any caller waits for the
    /// flush.
    fn flush(&mut self, durable: bool) -> Result<(), StoreError> {
        if durable {
            self.health.count_flush();
        }
        self.run_guarded(Trees::flush)
    }

    /// Runs one step of write-behind and compaction between calls. Returns the delay until the next
    /// step, if any.
    fn run_maintenance(&mut self) -> Option<Duration> {
        let has_disk_space = self.has_disk_space();
        self.run_guarded(|trees| trees.run_maintenance(has_disk_space))
            .unwrap_or_default()
    }

    /// Returns whether there is enough disk space for deferred writes, as of the last check.
    fn has_disk_space(&self) -> bool {
        let (free, min_free) = self.health.disk_space();
        free >= min_free / REMOVAL_RESERVE_DIVISOR
    }

    /// Runs `work` on the tables. A panic fails the store instead of killing the thread.
    fn run_guarded<T>(
        &mut self,
        work: impl FnOnce(&mut Trees) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        self.health.check()?;
        self.health.heartbeat();
        let trees = &mut self.opened.trees;
        let outcome = catch_panic(|| work(trees));
        if let Err(StoreError::Failed { reason }) = &outcome {
            self.health.fail(reason);
        }
        outcome
    }

    /// Persists everything and releases sled's lock. If `clean` is set and nothing failed, records
    /// a clean shutdown.
    fn close(self, clean: bool) -> Result<(), StoreError> {
        if let Err(failed) = self.health.check() {
            // After a failure, dropping sled may block forever. The process is about to exit
            // anyway.
            std::mem::forget(self.opened);
            return Err(failed);
        }
        self.health.heartbeat();
        let has_disk_space = self.has_disk_space();
        let OpenedStore { trees, files, lock } = self.opened;
        trees.close(has_disk_space)?;
        let synced = sync_on_close(&files, clean);
        drop(lock);
        self.health.heartbeat();
        synced.map_err(|error| StoreError::failed(format!("cannot close: {error}")))
    }
}

/// Waits until sled has released its log, syncs it, and records a clean shutdown if `clean` is set.
fn sync_on_close(files: &StorePaths, clean: bool) -> std::io::Result<()> {
    wait_for_sled_unlock(&files.sled_log())?;
    std::fs::File::open(files.sled_log())?.sync_all()?;
    match clean {
        true => RunState::write(files, true),
        false => files::sync_parent_dir(&files.state()),
    }
}
