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

use super::{meta, row_chunks::Change};
use crate::{
    error::{StoreError, guarded},
    journal::syncer::{Synced, Syncer},
    health::Pulse,
};

/// Between two flushes.
const BOOKED: Duration = Duration::from_millis(1);

/// Writes and their bytes that may be made without a flush. sled also writes some of what is beside a row.
const WRITES: usize = 16;
const BYTES: usize = 32 << 10;

/// How often each row that was written is read: see [`super::persisted`]. What was written is not kept in
/// memory a second time.
const READS: usize = 16;

/// Tasks that may share a flush.
const GROUP: usize = 64;

/// How often an idle thread says that it is there.
const TICK: Duration = Duration::from_secs(1);

/// Says that what was asked for is kept, or why not.
pub(crate) type WhenWritten = Box<dyn FnOnce(Result<(), StoreError>) + Send>;

/// What the thread is given. Done in order.
pub(crate) enum Task {
    Write(Vec<Change>),
    /// All before it is kept: whoever waits is told.
    Answer(Vec<WhenWritten>),
    /// All is there: the store has its format from now on.
    Format,
}

/// Who gives the thread its tasks.
pub(crate) struct Writer {
    tasks: Sender<Task>,
    /// Tasks that are not kept yet.
    waiting: Arc<AtomicUsize>,
    thread: JoinHandle<()>,
    pulse: Arc<Pulse>,
}

impl Writer {
    /// `rows` is the tree of runs, `log` the file that sled writes to.
    pub(crate) fn start(
        db: Db,
        rows: Tree,
        log: File,
        pulse: Arc<Pulse>,
        syncer: Syncer,
    ) -> io::Result<Self> {
        let (tasks, queue) = channel();
        let waiting = Arc::new(AtomicUsize::new(0));
        let (own_pulse, own_waiting) = (pulse.clone(), waiting.clone());
        let log = Synced::new(log);
        let thread = Builder::new().name("tidings-store-keep".to_owned());
        let thread = thread.spawn(move || {
            let mut sled = Sled {
                rows,
                writes: 0,
                bytes: 0,
                flushed: Instant::now(),
                db,
            };
            let work = || {
                run(&mut sled, &queue, &own_pulse, &own_waiting, &|| {
                    syncer.sync(&log)
                })
            };
            if let Err(error) = guarded(work) {
                own_pulse.fail(&error.reason());
                // sled may block for ever in its drop after a failure; the process is about to end.
                std::mem::forget(sled);
            }
        })?;
        Ok(Self {
            tasks,
            waiting,
            thread,
            pulse,
        })
    }

    /// If the thread is gone the store has failed, and whoever waits is told by that.
    pub(crate) fn give(&self, task: Task) {
        self.waiting.fetch_add(1, SeqCst);
        let _ = self.tasks.send(task);
    }

    /// Whether there is anything that is not kept yet.
    pub(crate) fn is_busy(&self) -> bool {
        self.waiting.load(SeqCst) > 0
    }

    /// Waits until sled is closed.
    pub(crate) fn end(self) -> Result<(), StoreError> {
        drop(self.tasks);
        while !self.thread.is_finished() {
            self.pulse.beat();
            std::thread::sleep(Duration::from_micros(100));
        }
        // Its panics are caught.
        let _ = self.thread.join();
        self.pulse.check()
    }
}

fn run(
    sled: &mut Sled,
    queue: &Receiver<Task>,
    pulse: &Pulse,
    waiting: &AtomicUsize,
    sync: &dyn Fn(),
) -> Result<(), StoreError> {
    loop {
        pulse.beat_writer();
        let first = match queue.recv_timeout(TICK) {
            Ok(task) => task,
            Err(RecvTimeoutError::Timeout) => continue,
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        };
        let (mut answers, mut done) = (Vec::new(), 0);
        let work = || {
            for task in std::iter::once(first).chain(queue.try_iter().take(GROUP - 1)) {
                done += 1;
                match task {
                    Task::Write(changes) => {
                        for (start, run) in changes {
                            pulse.beat_writer();
                            sled.write(&start, run.as_deref())?;
                        }
                    }
                    Task::Format => sled.put_format()?,
                    Task::Answer(more) => answers.extend(more),
                }
            }
            sled.flush()
        };
        let kept = work();
        sync();
        waiting.fetch_sub(done, SeqCst);
        answers.into_iter().for_each(|answer| answer(kept.clone()));
        kept?;
    }
}

struct Sled {
    rows: Tree,
    /// Since the last flush.
    writes: usize,
    bytes: usize,
    flushed: Instant,
    /// Last, so that it is dropped after the tree: the drop flushes and frees sled's lock.
    db: Db,
}

impl Sled {
    fn write(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), StoreError> {
        let bytes = key.len() + value.map_or(0, <[u8]>::len);
        if self.writes == WRITES || self.bytes + bytes > BYTES {
            self.flush()?;
        }
        self.writes += 1;
        self.bytes += bytes;
        match value {
            Some(value) => self.rows.insert(key, value)?,
            None => self.rows.remove(key)?,
        };
        for _ in 0..READS {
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
            std::thread::sleep(BOOKED.saturating_sub(self.flushed.elapsed()));
            self.db.flush()?;
            self.flushed = Instant::now();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;

    use super::*;
    use crate::embedded::row_chunks::Start;

    /// Values of so many bytes are written and removed without the rest of the store, so nothing but the rule keeps
    /// sled from standing still; threads that do nothing take its workers their cores.
    fn come_and_go(runs: u32, bytes: usize, rounds: u32) {
        let dir = tempfile::tempdir().unwrap();
        let config = sled::Config::new().path(dir.path()).flush_every_ms(None);
        let db = config.cache_capacity(1 << 20).open().unwrap();
        let log = File::open(dir.path().join("db")).unwrap();
        let pulse = Arc::new(Pulse::new(0));
        let (syncer, syncing) = Syncer::start(pulse.clone()).unwrap();
        let tree = db.open_tree("rows").unwrap();
        let writer = Writer::start(db, tree, log, pulse, syncer).unwrap();
        let stop = Arc::new(AtomicBool::new(false));
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        for _ in 0..cores {
            let stop = stop.clone();
            std::thread::spawn(move || while !stop.load(SeqCst) {});
        }
        let begun = Instant::now();
        for round in 1..=rounds {
            for value in [Some(vec![7; bytes]), None] {
                for first in (0..runs).step_by(1000) {
                    let numbers = first..runs.min(first + 1000);
                    let changes = numbers.map(|number| {
                        let key = number.wrapping_mul(0x9e37_79b9).to_be_bytes();
                        (Start::from(&key[..]), value.clone())
                    });
                    writer.give(Task::Write(changes.collect()));
                    let (kept, told) = channel();
                    let answer: WhenWritten = Box::new(move |outcome| kept.send(outcome).unwrap());
                    writer.give(Task::Answer(vec![answer]));
                    let minute = Duration::from_secs(60);
                    let outcome = told.recv_timeout(minute).or_else(|_| {
                        // The disk itself may hang. Once it has written something through, sled has to get on.
                        let probe = File::create(dir.path().join("probe")).unwrap();
                        probe.sync_all().unwrap();
                        told.recv_timeout(minute)
                    });
                    outcome.expect("sled does not stand still").unwrap();
                }
            }
            println!("round {round} of {rounds}: {:.0?}", begun.elapsed());
        }
        stop.store(true, SeqCst);
        writer.end().unwrap();
        syncing.end().unwrap();
    }

    #[test]
    fn sled_does_not_stand_still() {
        come_and_go(10_000, 60, 1);
    }

    /// As many runs as hold a million sessions.
    #[test]
    #[ignore = "takes an hour"]
    fn sled_does_not_stand_still_while_a_million_rows_come_and_go_a_hundred_times() {
        come_and_go(40_000, 1_600, 100);
    }
}
