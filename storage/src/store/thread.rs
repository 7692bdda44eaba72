//! The storage thread, which runs group commits: it applies the queued calls, flushes once, and
//! then replies.
//!
//! Only this thread changes rows. sled is written by a separate thread.

use std::{
    sync::{
        Arc,
        mpsc::{Receiver, RecvTimeoutError},
    },
    time::{Duration, Instant},
};

use tidings_util::files::sync_parent_dir;

use crate::{
    embedded::{trees::StoreTables, writer::CommitCallback},
    error::{StoreError, catch_panic},
    files::{LastRunState, StorePaths, free_disk_bytes},
    health::StorageHealth,
    open::{
        OpenedStore,
        lock::{StoreLock, wait_for_sled_unlock},
    },
};

/// Maximum calls that share one flush. This bounds how long the first waits for the last.
const MAX_GROUP_COMMIT_CALLS: usize = 256;

/// Interval at which an idle thread sends a heartbeat and checks the free disk space.
const IDLE_WAKEUP_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum age of the free space reading used to admit a write.
const FREE_SPACE_READING_MAX_AGE: Duration = Duration::from_millis(250);

/// Divisor of the free disk space reserve for calls that only remove rows. Logging out must work on
/// a nearly full disk, and eventually shrinks the store.
const MIN_FREE_DIVISOR_FOR_DELETES: u64 = 4;

/// The kind of access that a call makes, which determines its admission and durability.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StorageCallKind {
    Read,
    Put {
        is_durable: bool,
    },
    Remove {
        is_durable: bool,
    },
    /// Changes the room history, which has its own files.
    WriteHistory {
        adds_data: bool,
        is_durable: bool,
    },
    /// Stops the thread.
    Close,
}

impl StorageCallKind {
    /// Returns whether the caller waits until the change would survive a process crash.
    fn is_durable(self) -> bool {
        let history = matches!(
            self,
            StorageCallKind::WriteHistory {
                is_durable: true,
                ..
            }
        );
        history || (self.waits_for_sled_writer() && self != StorageCallKind::Close)
    }

    /// Returns whether the caller waits for the sled writer, and so for the disk.
    pub(crate) fn waits_for_sled_writer(self) -> bool {
        matches!(
            self,
            StorageCallKind::Put { is_durable: true }
                | StorageCallKind::Remove { is_durable: true }
                | StorageCallKind::Close
        )
    }
}

/// A call's closure. It receives the context, or the error that rejected the call, and returns its
/// own error, if any, and the callback that sends the reply.
pub(crate) type CallClosure = Box<
    dyn FnOnce(Result<CallContext<'_>, StoreError>) -> (Option<StoreError>, CommitCallback) + Send,
>;

/// The tables and files available to a call.
pub(crate) struct CallContext<'a> {
    pub(crate) tables: &'a mut StoreTables,
    pub(crate) paths: &'a StorePaths,
    pub(crate) lock: &'a Arc<StoreLock>,
}

/// A call that waits in the storage thread's queue.
pub(crate) struct QueuedCall {
    pub(crate) kind: StorageCallKind,
    pub(crate) closure: CallClosure,
}

/// Runs the storage thread until the store is closed or every handle is dropped.
pub(crate) fn run_storage_thread(store: OpenedStore, jobs: &Receiver<QueuedCall>) {
    let health = store.tables.health.clone();
    let mut thread = StorageThread {
        store,
        health,
        free_space_checked_at: None,
        has_logged_disk_full: false,
    };
    loop {
        thread.refresh_free_space(IDLE_WAKEUP_INTERVAL);
        let timeout = thread.run_maintenance().unwrap_or(IDLE_WAKEUP_INTERVAL);
        thread.health.record_thread_heartbeat();
        let first = match jobs.recv_timeout(timeout) {
            Ok(job) => job,
            Err(RecvTimeoutError::Timeout) => continue,
            Err(RecvTimeoutError::Disconnected) => break,
        };
        thread.health.record_thread_heartbeat();
        if let Some(closing) = thread.run_group_commit(first, jobs) {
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
    store: OpenedStore,
    health: Arc<StorageHealth>,
    /// Time of the last free space check.
    free_space_checked_at: Option<Instant>,
    /// Whether a nearly full disk has been logged.
    has_logged_disk_full: bool,
}

impl StorageThread {
    /// Runs one group commit. If it includes a close, returns that call's callback; calls queued
    /// behind it fail when the queue is dropped.
    fn run_group_commit(
        &mut self,
        first: QueuedCall,
        jobs: &Receiver<QueuedCall>,
    ) -> Option<CommitCallback> {
        let mut replies = Vec::new();
        let mut closing = None;
        let queued = std::iter::once(first).chain(jobs.try_iter().take(MAX_GROUP_COMMIT_CALLS - 1));
        for job in queued {
            let (is_durable, reply) = self.apply_call(job.kind, job.closure);
            if job.kind == StorageCallKind::Close {
                closing = Some(reply);
                break;
            }
            let needs_commit = is_durable
                && self
                    .store
                    .tables
                    .persisted_tables
                    .has_current_call_written();
            replies.push((is_durable, needs_commit, reply));
        }
        let durable = replies.iter().any(|(is_durable, ..)| *is_durable);
        let flushed = self.flush_history(durable);
        let mut waiting = Vec::new();
        for (is_durable, needs_commit, reply) in replies {
            match &flushed {
                Ok(()) if needs_commit => waiting.push(reply),
                Err(error) if is_durable => reply(Err(error.clone())),
                _ => reply(Ok(())),
            }
        }
        // On a failure the callbacks are dropped, which fails their callers.
        let _ = self.run_catching_panic(|trees| {
            trees.persisted_tables.commit(waiting);
            Ok(())
        });
        closing
    }

    /// Applies one call. Returns whether it made a durable change, and its reply callback.
    fn apply_call(&mut self, effect: StorageCallKind, work: CallClosure) -> (bool, CommitCallback) {
        self.health.record_thread_heartbeat();
        self.health.increment_call_count();
        if let Err(error) = self.check_call_allowed(effect) {
            return (false, work(Err(error)).1);
        }
        let OpenedStore {
            tables,
            paths,
            lock,
            ..
        } = &mut self.store;
        tables
            .persisted_tables
            .begin_storage_call(effect.is_durable());
        let (error, reply) = work(Ok(CallContext {
            tables,
            paths,
            lock,
        }));
        if let Some(StoreError::Failed { into_reason }) = &error {
            self.health.mark_failed(into_reason);
        }
        (effect.is_durable() && error.is_none(), reply)
    }

    fn check_call_allowed(&mut self, effect: StorageCallKind) -> Result<(), StoreError> {
        if effect != StorageCallKind::Close {
            self.health.ensure_not_failed()?;
        }
        let (_, min_free) = self.health.free_and_required_bytes();
        let needed = match effect {
            StorageCallKind::Read | StorageCallKind::Close => return Ok(()),
            StorageCallKind::Put { .. }
            | StorageCallKind::WriteHistory {
                adds_data: true, ..
            } => min_free,
            StorageCallKind::Remove { .. } | StorageCallKind::WriteHistory { .. } => {
                min_free / MIN_FREE_DIVISOR_FOR_DELETES
            }
        };
        self.refresh_free_space(FREE_SPACE_READING_MAX_AGE);
        let (free, _) = self.health.free_and_required_bytes();
        if free < needed {
            return Err(StoreError::DiskFull { free, needed });
        }
        Ok(())
    }

    fn refresh_free_space(&mut self, max_age: Duration) {
        if self
            .free_space_checked_at
            .is_some_and(|at| at.elapsed() < max_age)
        {
            return;
        }
        self.free_space_checked_at = Some(Instant::now());
        match free_disk_bytes(&self.store.paths.root) {
            Ok(free) => {
                self.health.set_free_disk_bytes(free);
                self.log_disk_space(free);
            }
            Err(error) => tracing::warn!(%error, "failed to read the free disk space"),
        }
    }

    /// Logs when the disk becomes nearly full and when it recovers, with hysteresis.
    fn log_disk_space(&mut self, free: u64) {
        let (_, needed) = self.health.free_and_required_bytes();
        if free < needed && !self.has_logged_disk_full {
            self.has_logged_disk_full = true;
            tracing::error!(
                free,
                needed,
                "the disk is nearly full; only removals are accepted"
            );
        } else if self.has_logged_disk_full && free >= needed.saturating_add(needed / 4) {
            self.has_logged_disk_full = false;
            tracing::info!(free, "disk space is available again; writes are accepted");
        }
    }

    /// Flushes the history writes of the whole group. `durable` is set if any caller waits for the
    /// flush.
    fn flush_history(&mut self, durable: bool) -> Result<(), StoreError> {
        if durable {
            self.health.increment_flush_count();
        }
        self.run_catching_panic(StoreTables::flush_history)
    }

    /// Runs one step of write-behind and compaction between calls. Returns the delay until the next
    /// step, if any.
    fn run_maintenance(&mut self) -> Option<Duration> {
        let has_disk_space = self.has_disk_space();
        self.run_catching_panic(|trees| trees.run_maintenance(has_disk_space))
            .unwrap_or_default()
    }

    /// Returns whether there is enough disk space for write-behind, as of the last check.
    fn has_disk_space(&self) -> bool {
        let (free, min_free) = self.health.free_and_required_bytes();
        free >= min_free / MIN_FREE_DIVISOR_FOR_DELETES
    }

    /// Runs `work` on the tables. A panic fails the store instead of killing the thread.
    fn run_catching_panic<T>(
        &mut self,
        work: impl FnOnce(&mut StoreTables) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        self.health.ensure_not_failed()?;
        self.health.record_thread_heartbeat();
        let trees = &mut self.store.tables;
        let outcome = catch_panic(|| work(trees));
        if let Err(StoreError::Failed { into_reason }) = &outcome {
            self.health.mark_failed(into_reason);
        }
        outcome
    }

    /// Persists everything and releases sled's lock. If `clean` is set and nothing failed, records
    /// a clean shutdown.
    fn close(self, clean: bool) -> Result<(), StoreError> {
        if let Err(failed) = self.health.ensure_not_failed() {
            // After a failure, dropping sled may block forever. The process is about to exit
            // anyway.
            std::mem::forget(self.store);
            return Err(failed);
        }
        self.health.record_thread_heartbeat();
        let has_disk_space = self.has_disk_space();
        let OpenedStore {
            tables,
            paths,
            lock,
        } = self.store;
        tables.close(has_disk_space)?;
        let synced = sync_on_close(&paths, clean);
        drop(lock);
        self.health.record_thread_heartbeat();
        synced.map_err(|error| StoreError::failed(format!("cannot close: {error}")))
    }
}

/// Waits until sled has released its log, syncs it, and records a clean shutdown if `clean` is set.
fn sync_on_close(files: &StorePaths, clean: bool) -> std::io::Result<()> {
    wait_for_sled_unlock(&files.sled_log_file())?;
    std::fs::File::open(files.sled_log_file())?.sync_all()?;
    match clean {
        true => LastRunState::write(files, true),
        false => sync_parent_dir(&files.last_run_state_file()),
    }
}
