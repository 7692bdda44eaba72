//! The only thread that writes to sled.
//!
//! sled 0.34.7 can deadlock when it frees space. A log segment that becomes free at the end of the
//! file is truncated by a job on sled's worker pool. A thread that then extends the file waits for
//! that job while holding a lock, which every worker needs after a write. If all workers wait for
//! the lock, none runs the truncation.
//!
//! Jobs run in order, and one segment always stays free, so a whole segment must fill between
//! queueing the truncation and waiting for it. A flush returns once a worker has taken the last
//! write; by then one has also taken the truncation, which needs no lock. sled therefore never
//! deadlocks if it is flushed before a segment fills. Hence the rules: a single writer, few writes
//! between flushes, a pause for sled's accounting after each flush, and no background flushing by
//! sled.
//!
//! The writes between two flushes usually total about 80 KiB, and a segment holds 512 KiB. If each
//! write made sled rewrite every page that it can, they would fill five segments. Each full segment
//! occupies one of the seven workers, so even then one is left for the truncation.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use sled::{Db, Tree};

use super::{meta, row_chunks::ChunkWrite, sled_syncer::SledSyncer};
use crate::{
    error::{StoreError, catch_panic},
    files::StorePaths,
    health::StorageHealth,
};

/// Minimum time between two flushes, in which sled accounts for the previous one.
const MIN_FLUSH_INTERVAL: Duration = Duration::from_millis(1);

/// Maximum writes between two flushes; their bytes are limited too. sled also rewrites some data
/// next to each row.
const MAX_WRITES_PER_FLUSH: usize = 16;
const MAX_BYTES_PER_FLUSH: usize = 32 << 10;

/// Number of times each written row is read back, so that sled evicts it instead of caching a
/// second copy; see [`super::persisted`].
const READS_TO_TRIGGER_EVICTION: usize = 16;

/// Maximum tasks that share one flush.
const MAX_TASKS_PER_FLUSH: usize = 64;

/// Interval of heartbeats while the thread is idle.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// Called once a write is persisted, or has failed.
pub(crate) type CommitCallback = Box<dyn FnOnce(Result<(), StoreError>) + Send>;

/// A task for the writer thread. Tasks run in order.
pub(crate) enum WriterTask {
    WriteChunks(Vec<ChunkWrite>),
    /// Runs the callbacks once all earlier tasks are persisted.
    RunCommitCallbacks(Vec<CommitCallback>),
    /// Writes the format version, which marks the store as initialized.
    WriteFormatVersion,
}

/// Handle to the writer thread.
pub(crate) struct SledWriter {
    task_tx: Sender<WriterTask>,
    /// Number of submitted tasks that are not persisted yet.
    pending_task_count: Arc<AtomicUsize>,
    thread: JoinHandle<()>,
    health: Arc<StorageHealth>,
}

impl SledWriter {
    /// Spawns the writer thread.
    pub(crate) fn start(
        db: Db,
        chunks_tree: Tree,
        paths: &StorePaths,
        health: Arc<StorageHealth>,
    ) -> io::Result<Self> {
        let (task_tx, queue) = channel();
        let pending_task_count = Arc::new(AtomicUsize::new(0));
        let (thread_health, thread_pending) = (health.clone(), pending_task_count.clone());
        let syncer = SledSyncer::start(&db, paths, health.clone())?;
        let thread = Builder::new().name("tidings-store-keep".to_owned());
        let thread = thread.spawn(move || {
            let mut sled = SledHandle {
                chunks_tree,
                unflushed_write_count: 0,
                unflushed_bytes: 0,
                flushed_at: Instant::now(),
                syncer,
                db,
            };
            let work = || run_writer_thread(&mut sled, &queue, &thread_health, &thread_pending);
            if let Err(error) = catch_panic(work) {
                thread_health.mark_failed(&error.into_reason());
                // After a failure, dropping sled may block forever. The process is about to exit
                // anyway.
                std::mem::forget(sled);
            } else {
                sled.syncer.close();
            }
        })?;
        Ok(Self {
            task_tx,
            pending_task_count,
            thread,
            health,
        })
    }

    /// Queues a task. If the thread is gone the store has failed, and callers learn of it through
    /// the store's health.
    pub(crate) fn submit(&self, task: WriterTask) {
        self.pending_task_count.fetch_add(1, SeqCst);
        let _ = self.task_tx.send(task);
    }

    /// Returns whether any task is not persisted yet.
    pub(crate) fn is_busy(&self) -> bool {
        self.pending_task_count.load(SeqCst) > 0
    }

    /// Stops the thread and waits until sled is closed.
    pub(crate) fn close(self) -> Result<(), StoreError> {
        drop(self.task_tx);
        while !self.thread.is_finished() {
            self.health.record_thread_heartbeat();
            std::thread::sleep(Duration::from_micros(100));
        }
        // The thread catches its own panics.
        let _ = self.thread.join();
        self.health.ensure_not_failed()
    }
}

fn run_writer_thread(
    sled: &mut SledHandle,
    queue: &Receiver<WriterTask>,
    health: &StorageHealth,
    pending: &AtomicUsize,
) -> Result<(), StoreError> {
    loop {
        health.record_writer_heartbeat();
        let first = match queue.recv_timeout(HEARTBEAT_INTERVAL) {
            Ok(task) => task,
            Err(RecvTimeoutError::Timeout) => continue,
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        };
        let (mut callbacks, mut done) = (Vec::new(), 0);
        let work = || {
            for task in std::iter::once(first).chain(queue.try_iter().take(MAX_TASKS_PER_FLUSH - 1))
            {
                done += 1;
                match task {
                    WriterTask::WriteChunks(changes) => {
                        for (start, run) in changes {
                            health.record_writer_heartbeat();
                            sled.write(&start, run.as_deref())?;
                        }
                    }
                    WriterTask::WriteFormatVersion => sled.write_format_version()?,
                    WriterTask::RunCommitCallbacks(more) => callbacks.extend(more),
                }
            }
            sled.flush()
        };
        let result = work();
        pending.fetch_sub(done, SeqCst);
        callbacks
            .into_iter()
            .for_each(|callback| callback(result.clone()));
        result?;
    }
}

struct SledHandle {
    chunks_tree: Tree,
    /// Number of writes since the last flush.
    unflushed_write_count: usize,
    unflushed_bytes: usize,
    flushed_at: Instant,
    syncer: SledSyncer,
    /// The sled database. Declared last, so that it is dropped after the tree: its drop flushes and
    /// releases sled's lock.
    db: Db,
}

impl SledHandle {
    fn write(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), StoreError> {
        let bytes = key.len() + value.map_or(0, <[u8]>::len);
        if self.unflushed_write_count == MAX_WRITES_PER_FLUSH
            || self.unflushed_bytes + bytes > MAX_BYTES_PER_FLUSH
        {
            self.flush()?;
        }
        self.unflushed_write_count += 1;
        self.unflushed_bytes += bytes;
        match value {
            Some(value) => self.chunks_tree.insert(key, value)?,
            None => self.chunks_tree.remove(key)?,
        };
        for _ in 0..READS_TO_TRIGGER_EVICTION {
            self.chunks_tree.get(key)?;
        }
        Ok(self.syncer.sync_if_in_new_segment(&self.db)?)
    }

    fn write_format_version(&mut self) -> Result<(), StoreError> {
        self.flush()?;
        self.unflushed_write_count += 1;
        meta::write_format_version(&self.db)
    }

    /// Makes all writes so far survive a process crash. Never uses `flush_async`, which deadlocks
    /// in this version of sled.
    fn flush(&mut self) -> Result<(), StoreError> {
        if std::mem::take(&mut self.unflushed_write_count) > 0 {
            self.unflushed_bytes = 0;
            std::thread::sleep(MIN_FLUSH_INTERVAL.saturating_sub(self.flushed_at.elapsed()));
            self.db.flush()?;
            self.flushed_at = Instant::now();
            self.syncer.sync_after_flush(&self.db)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::{fs::File, sync::atomic::AtomicBool};

    use super::*;
    use crate::embedded::row_chunks::ChunkKey;

    /// Repeatedly writes and removes values of `bytes` bytes through the writer alone, so that only
    /// its flush rules prevent the deadlock. Spinning threads starve sled's workers of CPU.
    fn write_and_remove_chunks(chunks: u32, bytes: usize, rounds: u32) {
        let dir = tempfile::tempdir().unwrap();
        let paths = StorePaths::new(dir.path()).unwrap();
        let db = crate::open::sled_config(&paths).open().unwrap();
        let health = Arc::new(StorageHealth::new(0));
        let tree = db.open_tree("rows").unwrap();
        let writer = SledWriter::start(db, tree, &paths, health).unwrap();
        let stop = Arc::new(AtomicBool::new(false));
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        for _ in 0..cores {
            let stop = stop.clone();
            std::thread::spawn(move || while !stop.load(SeqCst) {});
        }
        let begun = Instant::now();
        for round in 1..=rounds {
            for value in [Some(vec![7; bytes]), None] {
                for first in (0..chunks).step_by(1000) {
                    let numbers = first..chunks.min(first + 1000);
                    let changes = numbers.map(|number| {
                        let key = number.wrapping_mul(0x9e37_79b9).to_be_bytes();
                        (ChunkKey::from(&key[..]), value.clone())
                    });
                    writer.submit(WriterTask::WriteChunks(changes.collect()));
                    let (tx, rx) = channel();
                    let callback: CommitCallback =
                        Box::new(move |outcome| tx.send(outcome).unwrap());
                    writer.submit(WriterTask::RunCommitCallbacks(vec![callback]));
                    let minute = Duration::from_secs(60);
                    let outcome = rx.recv_timeout(minute).or_else(|_| {
                        // The disk itself may be stalled. Once an fsync has completed, sled must
                        // make progress.
                        let probe = File::create(dir.path().join("probe")).unwrap();
                        probe.sync_all().unwrap();
                        rx.recv_timeout(minute)
                    });
                    outcome.expect("sled does not deadlock").unwrap();
                }
            }
            println!("round {round} of {rounds}: {:.0?}", begun.elapsed());
        }
        stop.store(true, SeqCst);
        writer.close().unwrap();
    }

    #[test]
    fn sled_does_not_deadlock() {
        write_and_remove_chunks(10_000, 60, 1);
    }

    /// Runs the deadlock test for long, with as many chunks as a million sessions take.
    #[test]
    #[ignore = "up to half an hour; tests/run --long runs it twice"]
    fn sled_does_not_deadlock_under_prolonged_churn() {
        write_and_remove_chunks(40_000, 1_600, 50);
    }
}
