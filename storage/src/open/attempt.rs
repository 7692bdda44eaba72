//! One try at opening sled, on a thread of its own, because sled may hang or panic on damage. A
//! thread that hangs is left behind with the lock; the process is about to end anyway.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::Builder;
use std::time::Instant;

use super::{
    StoreConfig, io_error,
    lock::{LINGER, Lock, PAUSE},
    patiently,
    upgrade::{self, Failed},
};
use crate::{
    embedded::{
        meta::{self, FORMAT, OLDEST_IN_PLACE},
        persisted::flaw,
        trees::Trees,
    },
    error::{OpenError, StoreError, guarded},
    files::Files,
    journal::{Flaw, Leniency},
    health::Pulse,
};

/// What sled may keep in memory: rows are kept there already.
const CACHE: u64 = 1 << 20;

/// How an attempt failed.
#[derive(Debug)]
pub(crate) enum Fault {
    /// The data is not what it was.
    Damaged(Damage),
    /// Something that says nothing about the data.
    Refused(OpenError),
}

/// What was found.
#[derive(Debug)]
pub(crate) struct Damage {
    pub(crate) detail: String,
    /// sled never came back from a read, and still has the store open.
    pub(crate) hung: bool,
}

impl From<Damage> for Fault {
    fn from(damage: Damage) -> Self {
        Fault::Damaged(damage)
    }
}

impl From<OpenError> for Fault {
    fn from(error: OpenError) -> Self {
        Fault::Refused(error)
    }
}

impl Damage {
    pub(crate) fn new(detail: impl ToString) -> Self {
        Self {
            detail: detail.to_string(),
            hung: false,
        }
    }
}

impl From<StoreError> for Damage {
    fn from(error: StoreError) -> Self {
        Damage::new(error.reason())
    }
}

impl From<StoreError> for Fault {
    fn from(error: StoreError) -> Self {
        Damage::from(error).into()
    }
}

/// A store that came up, all of which was read.
pub(crate) struct CameUp {
    pub(crate) trees: Trees,
    /// It held nothing.
    pub(crate) fresh: bool,
}

enum Step {
    Opened,
    Done(Box<Result<CameUp, Fault>>),
}

/// What is known before.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Expected {
    /// The store had rows before, so one without any is damaged.
    pub(crate) has_rows: bool,
    /// What of its files is lived with.
    pub(crate) leniency: Leniency,
}

pub(crate) fn attempt(
    config: &StoreConfig,
    files: &Files,
    lock: &Arc<Lock>,
    known: Expected,
) -> Result<CameUp, Fault> {
    let (steps, taken) = sync_channel(2);
    let moves = Arc::new(AtomicU64::new(0));
    let (own_config, own_files, lock) = (config.clone(), files.clone(), lock.clone());
    let own_moves = moves.clone();
    let thread = Builder::new().name("tidings-store-open".to_owned());
    let climbing = thread.spawn(move || {
        let moves = || {
            own_moves.fetch_add(1, Relaxed);
        };
        let outcome = guarded(|| climb(&own_config, &own_files, known, &steps, &moves));
        // Before the answer, so that whoever is told of a failure can try again at once.
        drop(lock);
        // Nobody listens after a deadline; then the store is dropped here.
        let _ = steps.send(Step::Done(Box::new(outcome)));
    });
    climbing.map_err(io_error("start a thread for", &files.root))?;
    wait(config, &taken, &moves)
}

/// Waits until sled is open, and then as long as it gets on.
fn wait(config: &StoreConfig, taken: &Receiver<Step>, moves: &AtomicU64) -> Result<CameUp, Fault> {
    match taken.recv_timeout(config.open_deadline) {
        Ok(Step::Opened) => {}
        Ok(Step::Done(outcome)) => return *outcome,
        Err(_) => {
            let (path, after) = (config.path.clone(), config.open_deadline);
            return Err(OpenError::TimedOut { path, after }.into());
        }
    }
    match patiently(taken, config.check_deadline, moves) {
        Ok(Step::Done(outcome)) => *outcome,
        _ => {
            let detail = format!("a read did not return within {:?}", config.check_deadline);
            Err(Damage { detail, hung: true }.into())
        }
    }
}

fn climb(
    config: &StoreConfig,
    files: &Files,
    known: Expected,
    steps: &SyncSender<Step>,
    moves: &dyn Fn(),
) -> Result<CameUp, Fault> {
    let pulse = Arc::new(Pulse::new(config.min_free_bytes));
    let mut db = open_sled(files)?;
    // The receiver is there until a deadline has passed, and then nobody needs to know.
    let _ = steps.send(Step::Opened);
    let format = meta::format(&db)?;
    if let Some(newer) = format.filter(|format| *format > u64::from(FORMAT)) {
        return Err(version(files, newer.to_string()));
    }
    let fresh = format.is_none();
    if fresh && known.has_rows {
        return Err(Damage::new("the rows that it had are gone").into());
    }
    match format.filter(|format| *format < OLDEST_IN_PLACE) {
        Some(earlier) => {
            let (min_free, leniency) = (config.min_free_bytes, known.leniency);
            upgrade::upgrade(db, earlier, files, min_free, leniency, moves)
                .map_err(|failed| not_upgraded(files, failed))?;
            db = open_sled(files)?;
        }
        None if fresh => {}
        None => upgrade::clear(files).map_err(io_error("clear up", &files.root))?,
    }
    let history = (!fresh).then_some(known.leniency);
    let trees = Trees::open(db, files, history, pulse, moves);
    let mut trees = trees.map_err(|flaw| flawed(files, flaw))?;
    if format != Some(u64::from(FORMAT)) {
        let begun = trees.put_format(moves);
        begun.map_err(|error| io_error("begin", &files.root)(io::Error::other(error)))?;
    }
    Ok(CameUp { trees, fresh })
}

fn not_upgraded(files: &Files, failed: Failed) -> Fault {
    match failed {
        Failed::Old(flaw) => flawed(files, flaw),
        Failed::New(error) => {
            io_error("bring to today's format", &files.root)(io::Error::other(error)).into()
        }
    }
}

/// Waits for sled's own lock, as threads of an earlier handle of this process may linger on it.
fn open_sled(files: &Files) -> Result<sled::Db, Fault> {
    let sled = settings(files);
    let started = Instant::now();
    loop {
        match sled.open() {
            Err(error) if is_locked(&error) && started.elapsed() < LINGER => {
                std::thread::sleep(PAUSE);
            }
            outcome => return outcome.map_err(|error| fault(files, error)),
        }
    }
}

/// sled as it is always opened: it writes nothing in the background (see [`crate::embedded::writer`]).
pub(crate) fn settings(files: &Files) -> sled::Config {
    let sled = sled::Config::new().path(files.sled());
    sled.flush_every_ms(None).cache_capacity(CACHE)
}

/// The data is not as it was written, or something around it is wrong.
fn flawed(files: &Files, flaw: Flaw) -> Fault {
    match flaw {
        Flaw::Damaged(detail) => Damage::new(detail).into(),
        Flaw::Io(error) => io_error("open", &files.root)(error).into(),
    }
}

fn fault(files: &Files, error: sled::Error) -> Fault {
    if is_locked(&error) {
        let (file, holder) = (files.sled_log(), None);
        return OpenError::Locked { file, holder }.into();
    }
    match error {
        sled::Error::Unsupported(what) if what.contains("pagecache version") => {
            version(files, format!("of another sled ({what})"))
        }
        other => flawed(files, flaw(other)),
    }
}

fn version(files: &Files, found: String) -> Fault {
    let path = files.root.clone();
    let supported = FORMAT;
    OpenError::Version {
        path,
        found,
        supported,
    }
    .into()
}

/// sled has no variant for it. Our own lock is held by now, so it is another sled, or a leftover.
fn is_locked(error: &sled::Error) -> bool {
    let text = "could not acquire lock";
    matches!(error, sled::Error::Io(error) if error.to_string().starts_with(text))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_check_that_never_ends_is_damage() {
        let config = StoreConfig {
            check_deadline: Duration::from_millis(50),
            ..StoreConfig::new("somewhere")
        };
        let (steps, taken) = sync_channel(2);
        steps.send(Step::Opened).unwrap();
        let outcome = wait(&config, &taken, &AtomicU64::new(0));
        let Err(Fault::Damaged(Damage { detail, hung: true })) = outcome else {
            panic!("not taken for damage")
        };
        assert_eq!(detail, "a read did not return within 50ms");
    }
}
