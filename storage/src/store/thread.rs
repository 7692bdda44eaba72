//! The storage thread: takes what is queued, applies it, flushes once if any of it must last, then
//! answers. Rows are changed here alone; sled has a thread of its own.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use crate::{
    embedded::{trees::Trees, writer::WhenWritten},
    error::{StoreError, guarded},
    files::{self, Files, State, free_bytes},
    open::{
        Opened,
        lock::{Lock, freed},
    },
    health::Pulse,
};

/// Most calls that share one flush. Bounds how long the first of them waits for the last.
const GROUP: usize = 256;

/// How often an idle thread looks at the disk.
const TICK: Duration = Duration::from_secs(1);

/// How old the last look at the disk may be when a write is judged by it.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Below the reserve puts are refused; removals go on down to this part of it, as logging out must
/// work on a full disk and shrinks the store in time.
const REMOVAL_RESERVE: u64 = 4;

/// What a call does to the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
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

impl Effect {
    /// Whoever calls waits until the change survives the death of the process.
    fn is_durable(self) -> bool {
        let history = matches!(self, Effect::History { durable: true, .. });
        history || (self.waits() && self != Effect::Close)
    }

    /// Whoever calls waits until sled has written, and so for the disk.
    pub(crate) fn waits(self) -> bool {
        matches!(
            self,
            Effect::Put { durable: true } | Effect::Remove { durable: true } | Effect::Close
        )
    }
}

/// Does a call, or is told why not. Gives back how it failed, if it did, and how to answer.
pub(crate) type Work =
    Box<dyn FnOnce(Result<OpenFiles<'_>, StoreError>) -> (Option<StoreError>, WhenWritten) + Send>;

/// What a call may work on.
pub(crate) struct OpenFiles<'a> {
    pub(crate) trees: &'a mut Trees,
    pub(crate) files: &'a Files,
    pub(crate) lock: &'a Arc<Lock>,
}

/// One call on its way.
pub(crate) struct Job {
    pub(crate) effect: Effect,
    pub(crate) work: Work,
}

/// Runs until closed or until every handle is gone.
pub(crate) fn run(opened: Opened, jobs: &Receiver<Job>) {
    let pulse = opened.trees.pulse.clone();
    let mut thread = Thread {
        opened,
        pulse,
        looked: None,
        told: false,
    };
    loop {
        thread.look_at_disk(TICK);
        let patience = thread.tidy().unwrap_or(TICK);
        thread.pulse.beat();
        let first = match jobs.recv_timeout(patience) {
            Ok(job) => job,
            Err(RecvTimeoutError::Timeout) => continue,
            Err(RecvTimeoutError::Disconnected) => break,
        };
        thread.pulse.beat();
        if let Some(closing) = thread.group(first, jobs) {
            let outcome = thread.close(true);
            closing(outcome);
            return;
        }
    }
    if let Err(error) = thread.close(false) {
        tracing::error!(%error, "storage was dropped without being closed, and its flush failed");
    }
}

struct Thread {
    opened: Opened,
    pulse: Arc<Pulse>,
    /// When free space was last read.
    looked: Option<Instant>,
    /// Whether the log was told that the disk is nearly full.
    told: bool,
}

impl Thread {
    /// One group commit. Returns how to answer the call that closes the store, if one came; calls
    /// queued behind it are answered by the drop of the queue.
    fn group(&mut self, first: Job, jobs: &Receiver<Job>) -> Option<WhenWritten> {
        let mut answers = Vec::new();
        let mut closing = None;
        let queued = std::iter::once(first).chain(jobs.try_iter().take(GROUP - 1));
        for job in queued {
            let (must_last, answer) = self.apply(job.effect, job.work);
            if job.effect == Effect::Close {
                closing = Some(answer);
                break;
            }
            let waits = must_last && self.opened.trees.persisted.is_touched();
            answers.push((must_last, waits, answer));
        }
        let durable = answers.iter().any(|(must_last, ..)| *must_last);
        let flushed = self.flush(durable);
        let mut waiting = Vec::new();
        for (must_last, waits, answer) in answers {
            match &flushed {
                Ok(()) if waits => waiting.push(answer),
                Err(error) if must_last => answer(Err(error.clone())),
                _ => answer(Ok(())),
            }
        }
        // Whoever waits is told of a failure by the drop of its answer.
        let _ = self.guarded(|trees| {
            trees.persisted.keep(waiting);
            Ok(())
        });
        closing
    }

    /// Does one call. Says whether it made a change that must last.
    fn apply(&mut self, effect: Effect, work: Work) -> (bool, WhenWritten) {
        self.pulse.beat();
        self.pulse.count_call();
        if let Err(refusal) = self.admit(effect) {
            return (false, work(Err(refusal)).1);
        }
        let Opened {
            trees, files, lock, ..
        } = &mut self.opened;
        trees.persisted.begin(effect.is_durable());
        let (error, answer) = work(Ok(OpenFiles { trees, files, lock }));
        if let Some(StoreError::Failed { reason }) = &error {
            self.pulse.fail(reason);
        }
        (effect.is_durable() && error.is_none(), answer)
    }

    fn admit(&mut self, effect: Effect) -> Result<(), StoreError> {
        if effect != Effect::Close {
            self.pulse.check()?;
        }
        let (_, min_free) = self.pulse.space();
        let needed = match effect {
            Effect::Read | Effect::Close => return Ok(()),
            Effect::Put { .. } | Effect::History { grows: true, .. } => min_free,
            Effect::Remove { .. } | Effect::History { .. } => min_free / REMOVAL_RESERVE,
        };
        self.look_at_disk(LOOK_EVERY);
        let (free, _) = self.pulse.space();
        if free < needed {
            return Err(StoreError::Full { free, needed });
        }
        Ok(())
    }

    fn look_at_disk(&mut self, every: Duration) {
        if self.looked.is_some_and(|at| at.elapsed() < every) {
            return;
        }
        self.looked = Some(Instant::now());
        match free_bytes(&self.opened.files.root) {
            Ok(free) => {
                self.pulse.set_free(free);
                self.tell(free);
            }
            Err(error) => tracing::warn!(%error, "cannot read how much disk is free"),
        }
    }

    /// Tells the log that the disk is nearly full, and that it is not any more; not each time that what
    /// is free passes the bound.
    fn tell(&mut self, free: u64) {
        let (_, needed) = self.pulse.space();
        if free < needed && !self.told {
            self.told = true;
            tracing::error!(
                free,
                needed,
                "the disk is nearly full: only removals are taken"
            );
        } else if self.told && free >= needed.saturating_add(needed / 4) {
            self.told = false;
            tracing::info!(free, "there is room on the disk again: writes are taken");
        }
    }

    /// Writes out what calls have changed: all at once costs no more than one. `durable`: somebody waits
    /// for it.
    fn flush(&mut self, durable: bool) -> Result<(), StoreError> {
        if durable {
            self.pulse.count_flush();
        }
        self.guarded(Trees::flush)
    }

    /// Does some of what nobody waits for, between others' calls; says when there is more to do.
    fn tidy(&mut self) -> Option<Duration> {
        let has_room = self.has_room();
        self.guarded(|trees| trees.tidy(has_room))
            .unwrap_or_default()
    }

    /// Whether there is room for what nobody waits for, as of the last look.
    fn has_room(&self) -> bool {
        let (free, min_free) = self.pulse.space();
        free >= min_free / REMOVAL_RESERVE
    }

    /// A panic must not take the thread along; it fails the store instead.
    fn guarded<T>(
        &mut self,
        work: impl FnOnce(&mut Trees) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        self.pulse.check()?;
        self.pulse.beat();
        let trees = &mut self.opened.trees;
        let outcome = guarded(|| work(trees));
        if let Err(StoreError::Failed { reason }) = &outcome {
            self.pulse.fail(reason);
        }
        outcome
    }

    /// Takes all to the disk, frees sled's lock and, if `clean` and nothing failed, says so for the next
    /// start.
    fn close(self, clean: bool) -> Result<(), StoreError> {
        if let Err(failed) = self.pulse.check() {
            // sled may block for ever in its drop after a failure; the process is about to end.
            std::mem::forget(self.opened);
            return Err(failed);
        }
        self.pulse.beat();
        let has_room = self.has_room();
        let Opened { trees, files, lock } = self.opened;
        trees.close(has_room)?;
        let synced = sync(&files, clean);
        drop(lock);
        self.pulse.beat();
        synced.map_err(|error| StoreError::failed(format!("cannot close: {error}")))
    }
}

/// Waits until sled's background threads let go of the log, then marks the stop as clean.
fn sync(files: &Files, clean: bool) -> std::io::Result<()> {
    freed(&files.sled_log())?;
    std::fs::File::open(files.sled_log())?.sync_all()?;
    match clean {
        true => State::write(files, true),
        false => files::sync_folder_of(&files.state()),
    }
}
