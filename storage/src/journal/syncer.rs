//! The syncer: a thread that takes what was written to the disk itself, every quarter of a second,
//! behind the storage thread's back. So a power cut can take that much, and a slow disk holds up
//! nobody who writes.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use crate::{files::sync_parent_dir, health::StorageHealth};

/// What a power cut can take.
const SYNC_INTERVAL: Duration = Duration::from_millis(250);

/// A file that is written to, and synced elsewhere.
pub(crate) struct SyncedFile {
    file: File,
    /// The syncer was told since it last began to sync the file.
    is_sync_queued: AtomicBool,
}

enum SyncTask {
    Sync(Arc<SyncedFile>),
    /// The names in this file's folder.
    SyncParentDir(PathBuf),
    Remove(PathBuf),
}

/// Who is told what to sync; clones tell the same thread. What is told in some order is done in that
/// order.
#[derive(Clone)]
pub(crate) struct Syncer(Sender<SyncTask>);

/// Ends the thread when it is waited for, once every [`Syncer`] is gone.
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

impl Syncer {
    /// Starts the thread. What it cannot sync fails the store: nobody could say what of it is there.
    pub(crate) fn start(health: Arc<StorageHealth>) -> io::Result<(Self, SyncThread)> {
        let (tasks, queue) = channel();
        let thread = Builder::new().name("tidings-store-sync".to_owned());
        let thread = thread.spawn(move || {
            run(&queue).inspect_err(|error| health.fail(&format!("cannot sync: {error}")))
        })?;
        Ok((Self(tasks), SyncThread(thread)))
    }

    /// Has what was written to a file synced.
    pub(crate) fn sync(&self, file: &Arc<SyncedFile>) {
        if !file.is_sync_queued.swap(true, SeqCst) {
            self.submit(SyncTask::Sync(file.clone()));
        }
    }

    /// Has it synced that a file is there.
    pub(crate) fn sync_parent(&self, path: &Path) {
        self.submit(SyncTask::SyncParentDir(path.to_owned()));
    }

    /// Has a file removed once all is synced that was told before.
    pub(crate) fn remove(&self, path: PathBuf) {
        self.submit(SyncTask::Remove(path));
    }

    /// Its thread ends early only when it failed, and then the store has, too.
    fn submit(&self, task: SyncTask) {
        let _ = self.0.send(task);
    }
}

impl SyncThread {
    /// Waits until all is done that was told.
    pub(crate) fn join(self) -> io::Result<()> {
        let ended = self.0.join();
        ended.unwrap_or_else(|_| Err(io::Error::other("the syncing thread panicked")))
    }
}

fn run(queue: &Receiver<SyncTask>) -> io::Result<()> {
    let mut due = Instant::now();
    while let Ok(first) = queue.recv() {
        let mut tasks = vec![first];
        // At the end nobody is waited for.
        while let Ok(task) = queue.recv_timeout(due.saturating_duration_since(Instant::now())) {
            tasks.push(task);
        }
        due = Instant::now() + SYNC_INTERVAL;
        tasks.into_iter().try_for_each(execute)?;
    }
    Ok(())
}

fn execute(task: SyncTask) -> io::Result<()> {
    match task {
        SyncTask::Sync(file) => {
            // Before the sync: what is written from now on is told again.
            file.is_sync_queued.store(false, SeqCst);
            file.file.sync_data()
        }
        SyncTask::SyncParentDir(path) => sync_parent_dir(&path),
        SyncTask::Remove(path) => {
            fs::remove_file(&path)?;
            // Before the next one goes: what removes a row must not be gone before the row is.
            sync_parent_dir(&path)
        }
    }
}
