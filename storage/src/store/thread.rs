//! The storage thread: takes what is queued, applies it, flushes once if any of it must last, then
//! answers. Rows are changed here alone; sled has a thread of its own.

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

/// Most calls that share one flush. Bounds how long the first of them waits for the last.
const MAX_GROUP_COMMIT_CALLS: usize = 256;

/// How often an idle thread looks at the disk.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// How old the last look at the disk may be when a write is judged by it.
const FREE_SPACE_MAX_AGE: Duration = Duration::from_millis(250);

/// Below the reserve puts are refused; removals go on down to this part of it, as logging out must
/// work on a full disk and shrinks the store in time.
const REMOVAL_RESERVE_DIVISOR: u64 = 4;

/// What a call does to the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CallKind {
    Read,
    Put {
        durable: bool,
    },
    Remove {
        durable: bool,
    },
    /// Changes the history, which has files of its own.
    History {
        grows: bool,
        durable: bool,
    },
    /// Ends the thread.
    Close,
}

impl CallKind {
    /// Whoever calls waits until the change survives the death of the process.
    fn is_durable(self) -> bool {
        let history = matches!(self, CallKind::History { durable: true, .. });
        history || (self.waits_for_sled() && self != CallKind::Close)
    }

    /// Whoever calls waits until sled has written, and so for the disk.
    pub(crate) fn waits_for_sled(self) -> bool {
        matches!(
            self,
            CallKind::Put { durable: true } | CallKind::Remove { durable: true } | CallKind::Close
        )
    }
}

/// Does a call, or is told why not. Gives back how it failed, if it did, and how to answer.
pub(crate) type Work = Box<
    dyn FnOnce(Result<CallContext<'_>, StoreError>) -> (Option<StoreError>, CommitCallback) + Send,
>;

/// What a call may work on.
pub(crate) struct CallContext<'a> {
    pub(crate) trees: &'a mut Trees,
    pub(crate) files: &'a StorePaths,
    pub(crate) lock: &'a Arc<StoreLock>,
}

/// One call on its way.
pub(crate) struct Job {
    pub(crate) effect: CallKind,
    pub(crate) work: Work,
}

/// Runs until closed or until every handle is gone.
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
        tracing::error!(%error, "storage was dropped without being closed, and its flush failed");
    }
}

struct StorageThread {
    opened: OpenedStore,
    health: Arc<StorageHealth>,
    /// When free space was last read.
    space_checked_at: Option<Instant>,
    /// Whether the log was told that the disk is nearly full.
    logged_disk_full: bool,
}

impl StorageThread {
    /// One group commit. Returns how to answer the call that closes the store, if one came; calls
    /// queued behind it are answered by the drop of the queue.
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
        // Whoever waits is told of a failure by the drop of its answer.
        let _ = self.run_guarded(|trees| {
            trees.persisted.commit(waiting);
            Ok(())
        });
        closing
    }

    /// Does one call. Says whether it made a change that must last.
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
            Err(error) => tracing::warn!(%error, "cannot read how much disk is free"),
        }
    }

    /// Tells the log that the disk is nearly full, and that it is not any more; not each time that what
    /// is free passes the bound.
    fn log_disk_space(&mut self, free: u64) {
        let (_, needed) = self.health.disk_space();
        if free < needed && !self.logged_disk_full {
            self.logged_disk_full = true;
            tracing::error!(
                free,
                needed,
                "the disk is nearly full: only removals are taken"
            );
        } else if self.logged_disk_full && free >= needed.saturating_add(needed / 4) {
            self.logged_disk_full = false;
            tracing::info!(free, "there is room on the disk again: writes are taken");
        }
    }

    /// Writes out what calls have changed: all at once costs no more than one. `durable`: somebody waits
    /// for it.
    fn flush(&mut self, durable: bool) -> Result<(), StoreError> {
        if durable {
            self.health.count_flush();
        }
        self.run_guarded(Trees::flush)
    }

    /// Does some of what nobody waits for, between others' calls; says when there is more to do.
    fn run_maintenance(&mut self) -> Option<Duration> {
        let has_disk_space = self.has_disk_space();
        self.run_guarded(|trees| trees.run_maintenance(has_disk_space))
            .unwrap_or_default()
    }

    /// Whether there is room for what nobody waits for, as of the last look.
    fn has_disk_space(&self) -> bool {
        let (free, min_free) = self.health.disk_space();
        free >= min_free / REMOVAL_RESERVE_DIVISOR
    }

    /// A panic must not take the thread along; it fails the store instead.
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

    /// Takes all to the disk, frees sled's lock and, if `clean` and nothing failed, says so for the next
    /// start.
    fn close(self, clean: bool) -> Result<(), StoreError> {
        if let Err(failed) = self.health.check() {
            // sled may block for ever in its drop after a failure; the process is about to end.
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

/// Waits until sled's background threads let go of the log, then marks the stop as clean.
fn sync_on_close(files: &StorePaths, clean: bool) -> std::io::Result<()> {
    wait_for_sled_unlock(&files.sled_log())?;
    std::fs::File::open(files.sled_log())?.sync_all()?;
    match clean {
        true => RunState::write(files, true),
        false => files::sync_parent_dir(&files.state()),
    }
}
