//! Background thread that fsyncs written files every 250 ms.
//!
//! A power loss can therefore lose that much data, but a slow disk never blocks writers.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
        mpsc::{Receiver, Sender, channel},
    },
    thread::{Builder, JoinHandle},
    time::{Duration, Instant},
};

use tidings_util::files::sync_parent_dir;
use tokio::sync::oneshot;

use super::rewrite::SegmentRewrite;
use super::sweep::SweepMarker;
use crate::health::StorageHealth;

/// Interval between syncs, which bounds the data lost in a power loss.
const SYNC_INTERVAL: Duration = Duration::from_millis(250);

/// A file that one thread writes and the syncer thread syncs.
pub(crate) struct SyncedFile {
    file: File,
    /// Whether a sync has been requested since the last one started.
    is_sync_queued: AtomicBool,
}

enum SyncTask {
    SyncFile(Arc<SyncedFile>),
    /// Syncs the directory that contains this path.
    SyncParentDir(PathBuf),
    RemoveFile(PathBuf),
    RewriteSegment(SegmentRewrite),
    WriteSweepMarker(SweepMarker),
    /// Reports that all earlier tasks are done.
    Barrier(oneshot::Sender<()>),
}

/// Handle to the syncer thread; clones share it. Tasks run in the order submitted.
#[derive(Clone)]
pub(crate) struct FileSyncer(Sender<SyncTask>);

/// Join handle of the syncer thread, which exits once every [`FileSyncer`] is dropped.
pub(crate) struct SyncThread(JoinHandle<io::Result<()>>);

impl SyncedFile {
    pub(crate) fn new(file: File) -> Arc<Self> {
        let is_sync_queued = AtomicBool::new(false);
        Arc::new(Self {
            file,
            is_sync_queued,
        })
    }

    pub(crate) fn write(&self, bytes: &[u8], at: u64) -> io::Result<()> {
        self.file.write_all_at(bytes, at)
    }

    pub(crate) fn read(&self, bytes: &mut [u8], at: u64) -> io::Result<()> {
        self.file.read_exact_at(bytes, at)
    }
}

impl FileSyncer {
    /// Spawns the thread. A failed sync fails the store, because the state on disk is then unknown.
    pub(crate) fn start(health: Arc<StorageHealth>) -> io::Result<(Self, SyncThread)> {
        let (tasks, queue) = channel();
        let thread = Builder::new().name("tidings-store-sync".to_owned());
        let thread = thread.spawn(move || {
            run_sync_thread(&queue)
                .inspect_err(|error| health.mark_failed(&format!("cannot sync: {error}")))
        })?;
        Ok((Self(tasks), SyncThread(thread)))
    }

    /// Requests a sync of a file's data.
    pub(crate) fn queue_file_sync(&self, file: &Arc<SyncedFile>) {
        if !file.is_sync_queued.swap(true, SeqCst) {
            self.submit(SyncTask::SyncFile(file.clone()));
        }
    }

    /// Requests a sync of the directory that contains `path`.
    pub(crate) fn queue_parent_dir_sync(&self, path: &Path) {
        self.submit(SyncTask::SyncParentDir(path.to_owned()));
    }

    /// Requests the removal of a file after all earlier syncs.
    pub(crate) fn queue_file_removal(&self, path: PathBuf) {
        self.submit(SyncTask::RemoveFile(path));
    }

    /// Requests the rewrite of a segment after all earlier syncs.
    pub(super) fn queue_rewrite(&self, rewrite: SegmentRewrite) {
        self.submit(SyncTask::RewriteSegment(rewrite));
    }

    /// Has a sweep recorded after all earlier rewrites and removals.
    pub(super) fn queue_sweep_marker(&self, marker: SweepMarker) {
        self.submit(SyncTask::WriteSweepMarker(marker));
    }

    /// Has all earlier tasks run without delay. The receiver gets a value once they have succeeded.
    pub(super) fn queue_barrier(&self) -> oneshot::Receiver<()> {
        let (done_tx, done_rx) = oneshot::channel();
        self.submit(SyncTask::Barrier(done_tx));
        done_rx
    }

    /// Queues a task. The thread exits early only on a failure, which has already failed the store.
    fn submit(&self, task: SyncTask) {
        let _ = self.0.send(task);
    }
}

impl SyncThread {
    /// Waits until all tasks are done and the thread has exited.
    pub(crate) fn join(self) -> io::Result<()> {
        let ended = self.0.join();
        ended.unwrap_or_else(|_| Err(io::Error::other("the syncing thread panicked")))
    }
}

fn run_sync_thread(queue: &Receiver<SyncTask>) -> io::Result<()> {
    let mut due = Instant::now();
    while let Ok(first) = queue.recv() {
        let mut tasks = vec![first];
        // Once all senders are dropped, this returns without waiting for the interval.
        while !matches!(tasks.last(), Some(SyncTask::Barrier(_)))
            && let Ok(task) = queue.recv_timeout(due.saturating_duration_since(Instant::now()))
        {
            tasks.push(task);
        }
        due = Instant::now() + SYNC_INTERVAL;
        tasks.into_iter().try_for_each(execute_task)?;
    }
    Ok(())
}

fn execute_task(task: SyncTask) -> io::Result<()> {
    match task {
        SyncTask::SyncFile(file) => {
            // Cleared before the sync, so that later writes request another one.
            file.is_sync_queued.store(false, SeqCst);
            file.file.sync_data()
        }
        SyncTask::SyncParentDir(path) => sync_parent_dir(&path),
        SyncTask::RewriteSegment(rewrite) => rewrite.run(),
        SyncTask::WriteSweepMarker(marker) => {
            marker.write();
            Ok(())
        }
        SyncTask::Barrier(done_tx) => {
            let _ = done_tx.send(());
            Ok(())
        }
        SyncTask::RemoveFile(path) => {
            fs::remove_file(&path)?;
            // Sync before the next removal: a tombstone must not disappear before its row.
            sync_parent_dir(&path)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn barrier_succeeds_only_after_all_earlier_tasks() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let (syncer, _thread) = FileSyncer::start(Arc::new(StorageHealth::new(0))).unwrap();
        for succeeds in [true, false] {
            syncer.queue_file_removal(file.path().to_owned());
            assert_eq!(syncer.queue_barrier().blocking_recv().is_ok(), succeeds);
            assert!(!file.path().exists());
        }
    }
}
