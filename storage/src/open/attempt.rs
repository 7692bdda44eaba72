//! One attempt to open sled, on a separate thread because sled may hang or panic on corruption.
//!
//! A hung thread is abandoned with the lock; the process is about to exit anyway.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::Builder;
use std::time::Instant;

use super::{
    StoreConfig, io_error,
    lock::{LOCK_RETRY_DELAY, SLED_LOCK_TIMEOUT, StoreLock},
    recv_while_progressing,
    upgrade::{self, UpgradeError},
};
use crate::{
    embedded::{
        meta::{self, FORMAT_VERSION, OLDEST_IN_PLACE_FORMAT},
        persisted::classify_sled_error,
        trees::Trees,
    },
    error::{OpenError, StoreError, catch_panic},
    files::StorePaths,
    health::StorageHealth,
    journal::{LoadError, RecoveryMode},
};

/// Size of sled's cache. It is small because all rows are in memory already.
const SLED_CACHE_BYTES: u64 = 1 << 20;

/// Error of one attempt to open a store.
#[derive(Debug)]
pub(crate) enum AttemptError {
    /// The data is corrupt.
    Corrupt(Corruption),
    /// An error that does not indicate corruption.
    Other(OpenError),
}

/// Details of detected corruption.
#[derive(Debug)]
pub(crate) struct Corruption {
    pub(crate) detail: String,
    /// Whether a read never returned, so that sled still has the store open.
    pub(crate) hung: bool,
}

impl From<Corruption> for AttemptError {
    fn from(corruption: Corruption) -> Self {
        AttemptError::Corrupt(corruption)
    }
}

impl From<OpenError> for AttemptError {
    fn from(error: OpenError) -> Self {
        AttemptError::Other(error)
    }
}

impl Corruption {
    pub(crate) fn new(detail: impl ToString) -> Self {
        Self {
            detail: detail.to_string(),
            hung: false,
        }
    }
}

impl From<StoreError> for Corruption {
    fn from(error: StoreError) -> Self {
        Corruption::new(error.reason())
    }
}

impl From<StoreError> for AttemptError {
    fn from(error: StoreError) -> Self {
        Corruption::from(error).into()
    }
}

/// A store that was opened and read completely.
pub(crate) struct LoadedStore {
    pub(crate) trees: Trees,
    /// Whether the store was empty.
    pub(crate) fresh: bool,
}

enum OpenProgress {
    Opened,
    Done(Box<Result<LoadedStore, AttemptError>>),
}

/// Expectations about a store, derived from its state file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Expectations {
    /// Whether the store had rows before, so that an empty one is corrupt.
    pub(crate) has_rows: bool,
    /// The kind of journal damage to tolerate.
    pub(crate) recovery_mode: RecoveryMode,
}

pub(crate) fn attempt(
    config: &StoreConfig,
    files: &StorePaths,
    lock: &Arc<StoreLock>,
    expected: Expectations,
) -> Result<LoadedStore, AttemptError> {
    let (progress_tx, progress_rx) = sync_channel(2);
    let progress = Arc::new(AtomicU64::new(0));
    let (thread_config, thread_files, lock) = (config.clone(), files.clone(), lock.clone());
    let thread_progress = progress.clone();
    let thread = Builder::new().name("tidings-store-open".to_owned());
    let spawned = thread.spawn(move || {
        let progress = || {
            thread_progress.fetch_add(1, Relaxed);
        };
        let outcome = catch_panic(|| {
            open_and_load(
                &thread_config,
                &thread_files,
                expected,
                &progress_tx,
                &progress,
            )
        });
        // Release the lock before reporting, so that a failed attempt can be retried immediately.
        drop(lock);
        // After a timeout the receiver is gone, and the store is dropped here.
        let _ = progress_tx.send(OpenProgress::Done(Box::new(outcome)));
    });
    spawned.map_err(io_error("start a thread for", &files.root))?;
    wait(config, &progress_rx, &progress)
}

/// Waits until sled is open, and then for as long as loading makes progress.
fn wait(
    config: &StoreConfig,
    progress_rx: &Receiver<OpenProgress>,
    progress: &AtomicU64,
) -> Result<LoadedStore, AttemptError> {
    match progress_rx.recv_timeout(config.open_deadline) {
        Ok(OpenProgress::Opened) => {}
        Ok(OpenProgress::Done(outcome)) => return *outcome,
        Err(_) => {
            let (path, after) = (config.path.clone(), config.open_deadline);
            return Err(OpenError::TimedOut { path, after }.into());
        }
    }
    match recv_while_progressing(progress_rx, config.check_deadline, progress) {
        Ok(OpenProgress::Done(outcome)) => *outcome,
        _ => {
            let detail = format!("a read did not return within {:?}", config.check_deadline);
            Err(Corruption { detail, hung: true }.into())
        }
    }
}

fn open_and_load(
    config: &StoreConfig,
    files: &StorePaths,
    expected: Expectations,
    progress_tx: &SyncSender<OpenProgress>,
    progress: &dyn Fn(),
) -> Result<LoadedStore, AttemptError> {
    let health = Arc::new(StorageHealth::new(config.min_free_bytes));
    let mut db = open_sled(files)?;
    // The receiver is gone only after a timeout.
    let _ = progress_tx.send(OpenProgress::Opened);
    let format = meta::read_format(&db)?;
    if let Some(newer) = format.filter(|format| *format > u64::from(FORMAT_VERSION)) {
        return Err(unsupported_format(files, newer.to_string()));
    }
    let fresh = format.is_none();
    if fresh && expected.has_rows {
        return Err(Corruption::new("the store is empty but had rows before").into());
    }
    match format.filter(|format| *format < OLDEST_IN_PLACE_FORMAT) {
        Some(earlier) => {
            let (min_free, recovery_mode) = (config.min_free_bytes, expected.recovery_mode);
            upgrade::upgrade(db, earlier, files, min_free, recovery_mode, progress)
                .map_err(|error| upgrade_error(files, error))?;
            db = open_sled(files)?;
        }
        None if fresh => {}
        None => upgrade::remove_old_journals(files)
            .map_err(io_error("remove old journals in", &files.root))?,
    }
    let history = (!fresh).then_some(expected.recovery_mode);
    let trees = Trees::open(db, files, history, health, progress);
    let mut trees = trees.map_err(|error| load_error(files, error))?;
    if format != Some(u64::from(FORMAT_VERSION)) {
        let begun = trees.put_format(progress);
        begun.map_err(|error| io_error("begin", &files.root)(io::Error::other(error)))?;
    }
    Ok(LoadedStore { trees, fresh })
}

fn upgrade_error(files: &StorePaths, error: UpgradeError) -> AttemptError {
    match error {
        UpgradeError::ReadOld(error) => load_error(files, error),
        UpgradeError::WriteNew(error) => {
            io_error("upgrade the format of", &files.root)(io::Error::other(error)).into()
        }
    }
}

/// Opens sled, retrying while its lock is held: threads of an earlier handle in this process may
/// still be exiting.
fn open_sled(files: &StorePaths) -> Result<sled::Db, AttemptError> {
    let sled = sled_config(files);
    let started = Instant::now();
    loop {
        match sled.open() {
            Err(error) if is_locked(&error) && started.elapsed() < SLED_LOCK_TIMEOUT => {
                std::thread::sleep(LOCK_RETRY_DELAY);
            }
            outcome => return outcome.map_err(|error| sled_error(files, error)),
        }
    }
}

/// Returns sled's configuration, with background flushing disabled (see
/// [`crate::embedded::writer`]).
pub(crate) fn sled_config(files: &StorePaths) -> sled::Config {
    let sled = sled::Config::new().path(files.sled());
    sled.flush_every_ms(None).cache_capacity(SLED_CACHE_BYTES)
}

/// Converts a `LoadError` into corruption or an I/O error.
fn load_error(files: &StorePaths, error: LoadError) -> AttemptError {
    match error {
        LoadError::Corrupt(detail) => Corruption::new(detail).into(),
        LoadError::Io(error) => io_error("open", &files.root)(error).into(),
    }
}

fn sled_error(files: &StorePaths, error: sled::Error) -> AttemptError {
    if is_locked(&error) {
        let (file, holder) = (files.sled_log(), None);
        return OpenError::Locked { file, holder }.into();
    }
    match error {
        sled::Error::Unsupported(what) if what.contains("pagecache version") => {
            unsupported_format(files, format!("of another sled version ({what})"))
        }
        other => load_error(files, classify_sled_error(other)),
    }
}

fn unsupported_format(files: &StorePaths, found: String) -> AttemptError {
    let path = files.root.clone();
    let supported = FORMAT_VERSION;
    OpenError::UnsupportedFormat {
        path,
        found,
        supported,
    }
    .into()
}

/// Returns whether sled failed to take its own lock, for which it has no error variant. Our lock is
/// held by now, so the holder is another sled instance or a leftover thread.
fn is_locked(error: &sled::Error) -> bool {
    let text = "could not acquire lock";
    matches!(error, sled::Error::Io(error) if error.to_string().starts_with(text))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn hung_read_is_reported_as_corruption() {
        let config = StoreConfig {
            check_deadline: Duration::from_millis(50),
            ..StoreConfig::new("somewhere")
        };
        let (progress_tx, progress_rx) = sync_channel(2);
        progress_tx.send(OpenProgress::Opened).unwrap();
        let outcome = wait(&config, &progress_rx, &AtomicU64::new(0));
        let Err(AttemptError::Corrupt(Corruption { detail, hung: true })) = outcome else {
            panic!("not reported as corruption")
        };
        assert_eq!(detail, "a read did not return within 50ms");
    }
}
