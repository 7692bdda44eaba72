//! The one thread that writes to sled.
//!
//! sled 0.34.7 can stand still for good when it gives room back. A segment of its log that gets free at the
//! end of the file is cut off by a job for its workers. Whoever makes the file longer after that waits
//! for this job with a lock held, and each worker that has written something wants that lock: if all of
//! them wait for it, nobody cuts.
//!
//! Jobs are taken in order, and one segment always stays free, so there is a whole segment to fill between
//! the cut and the wait for it. A flush returns when a worker has taken what was written last; by then one
//! has taken the cut as well, and that needs no lock. So sled never stands still if it is flushed before a
//! segment is full. Hence: one writer, few writes between two flushes, a pause in which what was flushed
//! is booked, and none of sled's own writing in the background.
//!
//! The writes between two flushes come to some 80 KiB as a rule; a segment has 512. If each of them made sled
//! write all pages anew that it can, they would fill five segments. Each full one occupies one of the seven
//! workers, so that even then one is left to cut.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use sled::{Db, Tree};

use super::{meta, row_chunks::ChunkWrite};
use crate::{
    error::{StoreError, catch_panic},
    health::StorageHealth,
    journal::syncer::{SyncedFile, Syncer},
};

/// Between two flushes.
const MIN_FLUSH_INTERVAL: Duration = Duration::from_millis(1);

/// Writes and their bytes that may be made without a flush. sled also writes some of what is beside a row.
const MAX_WRITES_PER_FLUSH: usize = 16;
const MAX_BYTES_PER_FLUSH: usize = 32 << 10;

/// How often each row that was written is read: see [`super::persisted`]. What was written is not kept in
/// memory a second time.
const CACHE_EVICTION_READS: usize = 16;

/// Tasks that may share a flush.
const MAX_TASKS_PER_GROUP: usize = 64;

/// How often an idle thread says that it is there.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// Says that what was asked for is kept, or why not.
pub(crate) type CommitCallback = Box<dyn FnOnce(Result<(), StoreError>) + Send>;

/// What the thread is given. Done in order.
pub(crate) enum WriterTask {
    Write(Vec<ChunkWrite>),
    /// All before it is kept: whoever waits is told.
    Notify(Vec<CommitCallback>),
    /// All is there: the store has its format from now on.
    WriteFormat,
}

/// Who gives the thread its tasks.
pub(crate) struct SledWriter {
    tasks: Sender<WriterTask>,
    /// Tasks that are not kept yet.
    pending: Arc<AtomicUsize>,
    thread: JoinHandle<()>,
    health: Arc<StorageHealth>,
}

impl SledWriter {
    /// `rows` is the tree of runs, `log` the file that sled writes to.
    pub(crate) fn start(
        db: Db,
        rows: Tree,
        log: File,
        health: Arc<StorageHealth>,
        syncer: Syncer,
    ) -> io::Result<Self> {
        let (tasks, queue) = channel();
        let pending = Arc::new(AtomicUsize::new(0));
        let (thread_health, thread_pending) = (health.clone(), pending.clone());
        let log = SyncedFile::new(log);
        let thread = Builder::new().name("tidings-store-keep".to_owned());
        let thread = thread.spawn(move || {
            let mut sled = SledHandle {
                rows,
                writes: 0,
                bytes: 0,
                flushed_at: Instant::now(),
                db,
            };
            let work = || {
                run(&mut sled, &queue, &thread_health, &thread_pending, &|| {
                    syncer.sync(&log)
                })
            };
            if let Err(error) = catch_panic(work) {
                thread_health.fail(&error.reason());
                // sled may block for ever in its drop after a failure; the process is about to end.
                std::mem::forget(sled);
            }
        })?;
        Ok(Self {
            tasks,
            pending,
            thread,
            health,
        })
    }

    /// If the thread is gone the store has failed, and whoever waits is told by that.
    pub(crate) fn submit(&self, task: WriterTask) {
        self.pending.fetch_add(1, SeqCst);
        let _ = self.tasks.send(task);
    }

    /// Whether there is anything that is not kept yet.
    pub(crate) fn is_busy(&self) -> bool {
        self.pending.load(SeqCst) > 0
    }

    /// Waits until sled is closed.
    pub(crate) fn close(self) -> Result<(), StoreError> {
        drop(self.tasks);
        while !self.thread.is_finished() {
            self.health.heartbeat();
            std::thread::sleep(Duration::from_micros(100));
        }
        // Its panics are caught.
        let _ = self.thread.join();
        self.health.check()
    }
}

fn run(
    sled: &mut SledHandle,
    queue: &Receiver<WriterTask>,
    health: &StorageHealth,
    pending: &AtomicUsize,
    sync: &dyn Fn(),
) -> Result<(), StoreError> {
    loop {
        health.writer_heartbeat();
        let first = match queue.recv_timeout(HEARTBEAT_INTERVAL) {
            Ok(task) => task,
            Err(RecvTimeoutError::Timeout) => continue,
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        };
        let (mut callbacks, mut done) = (Vec::new(), 0);
        let work = || {
            for task in std::iter::once(first).chain(queue.try_iter().take(MAX_TASKS_PER_GROUP - 1))
            {
                done += 1;
                match task {
                    WriterTask::Write(changes) => {
                        for (start, run) in changes {
                            health.writer_heartbeat();
                            sled.write(&start, run.as_deref())?;
                        }
                    }
                    WriterTask::WriteFormat => sled.put_format()?,
                    WriterTask::Notify(more) => callbacks.extend(more),
                }
            }
            sled.flush()
        };
        let result = work();
        sync();
        pending.fetch_sub(done, SeqCst);
        callbacks
            .into_iter()
            .for_each(|callback| callback(result.clone()));
        result?;
    }
}

struct SledHandle {
    rows: Tree,
    /// Since the last flush.
    writes: usize,
    bytes: usize,
    flushed_at: Instant,
    /// Last, so that it is dropped after the tree: the drop flushes and frees sled's lock.
    db: Db,
}

impl SledHandle {
    fn write(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), StoreError> {
        let bytes = key.len() + value.map_or(0, <[u8]>::len);
        if self.writes == MAX_WRITES_PER_FLUSH || self.bytes + bytes > MAX_BYTES_PER_FLUSH {
            self.flush()?;
        }
        self.writes += 1;
        self.bytes += bytes;
        match value {
            Some(value) => self.rows.insert(key, value)?,
            None => self.rows.remove(key)?,
        };
        for _ in 0..CACHE_EVICTION_READS {
            self.rows.get(key)?;
        }
        Ok(())
    }

    fn put_format(&mut self) -> Result<(), StoreError> {
        self.flush()?;
        self.writes += 1;
        meta::put_format(&self.db)
    }

    /// Makes everything written so far survive the death of the process. Never by `flush_async`, which
    /// deadlocks in this version of sled.
    fn flush(&mut self) -> Result<(), StoreError> {
        if std::mem::take(&mut self.writes) > 0 {
            self.bytes = 0;
            std::thread::sleep(MIN_FLUSH_INTERVAL.saturating_sub(self.flushed_at.elapsed()));
            self.db.flush()?;
            self.flushed_at = Instant::now();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;

    use super::*;
    use crate::embedded::row_chunks::ChunkKey;

    /// Values of so many bytes are written and removed without the rest of the store, so nothing but the rule keeps
    /// sled from standing still; threads that do nothing take its workers their cores.
    fn churn(chunks: u32, bytes: usize, rounds: u32) {
        let dir = tempfile::tempdir().unwrap();
        let config = sled::Config::new().path(dir.path()).flush_every_ms(None);
        let db = config.cache_capacity(1 << 20).open().unwrap();
        let log = File::open(dir.path().join("db")).unwrap();
        let health = Arc::new(StorageHealth::new(0));
        let (syncer, sync_thread) = Syncer::start(health.clone()).unwrap();
        let tree = db.open_tree("rows").unwrap();
        let writer = SledWriter::start(db, tree, log, health, syncer).unwrap();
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
                    writer.submit(WriterTask::Write(changes.collect()));
                    let (tx, rx) = channel();
                    let callback: CommitCallback =
                        Box::new(move |outcome| tx.send(outcome).unwrap());
                    writer.submit(WriterTask::Notify(vec![callback]));
                    let minute = Duration::from_secs(60);
                    let outcome = rx.recv_timeout(minute).or_else(|_| {
                        // The disk itself may hang. Once it has written something through, sled has to get on.
                        let probe = File::create(dir.path().join("probe")).unwrap();
                        probe.sync_all().unwrap();
                        rx.recv_timeout(minute)
                    });
                    outcome.expect("sled does not stand still").unwrap();
                }
            }
            println!("round {round} of {rounds}: {:.0?}", begun.elapsed());
        }
        stop.store(true, SeqCst);
        writer.close().unwrap();
        sync_thread.join().unwrap();
    }

    #[test]
    fn sled_does_not_deadlock() {
        churn(10_000, 60, 1);
    }

    /// As many runs as hold a million sessions.
    #[test]
    #[ignore = "takes an hour"]
    fn sled_does_not_deadlock_under_prolonged_churn() {
        churn(40_000, 1_600, 100);
    }
}
