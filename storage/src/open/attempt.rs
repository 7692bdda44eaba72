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
    lock::{LOCK_RETRY_DELAY, SLED_LOCK_TIMEOUT, StoreLock, wait_for_sled_unlock},
    recv_with_stall_timeout,
    sled_check::SledCheck,
    sled_memory::reserve_spacers,
    upgrade::{self, UpgradeError},
};
use crate::{
    embedded::{
        meta::{self, FORMAT_VERSION, OLDEST_COMPATIBLE_FORMAT},
        persisted::classify_sled_error,
        trees::StoreTables,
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
pub(crate) enum OpenAttemptError {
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
    pub(crate) is_sled_hung: bool,
}

impl From<Corruption> for OpenAttemptError {
    fn from(corruption: Corruption) -> Self {
        OpenAttemptError::Corrupt(corruption)
    }
}

impl From<OpenError> for OpenAttemptError {
    fn from(error: OpenError) -> Self {
        OpenAttemptError::Other(error)
    }
}

impl Corruption {
    pub(crate) fn new(detail: impl ToString) -> Self {
        Self {
            detail: detail.to_string(),
            is_sled_hung: false,
        }
    }
}

impl From<StoreError> for Corruption {
    fn from(error: StoreError) -> Self {
        Corruption::new(error.into_reason())
    }
}

impl From<StoreError> for OpenAttemptError {
    fn from(error: StoreError) -> Self {
        Corruption::from(error).into()
    }
}

/// A store that was opened and read completely.
pub(crate) struct LoadedStore {
    pub(crate) tables: StoreTables,
    /// Whether the store was empty.
    pub(crate) is_newly_created: bool,
}

enum OpenProgress {
    CheckAdvanced,
    SledOpened,
    LoadFinished(Box<Result<LoadedStore, OpenAttemptError>>),
}

/// Expectations about a store, derived from its state file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ExpectedStoreState {
    /// Whether the store had rows before, so that an empty one is corrupt.
    pub(crate) must_have_rows: bool,
    /// The kind of journal damage to tolerate.
    pub(crate) recovery_mode: RecoveryMode,
}

pub(crate) fn try_open_store(
    config: &StoreConfig,
    files: &StorePaths,
    lock: &Arc<StoreLock>,
    expected: ExpectedStoreState,
) -> Result<LoadedStore, OpenAttemptError> {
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
        let _ = progress_tx.send(OpenProgress::LoadFinished(Box::new(outcome)));
    });
    spawned.map_err(io_error("start a thread for", &files.root))?;
    wait_for_load(config, &progress_rx, &progress)
}

/// Waits until sled is open, and then for as long as loading makes progress.
fn wait_for_load(
    config: &StoreConfig,
    progress_rx: &Receiver<OpenProgress>,
    progress: &AtomicU64,
) -> Result<LoadedStore, OpenAttemptError> {
    loop {
        match progress_rx.recv_timeout(config.open_timeout) {
            Ok(OpenProgress::CheckAdvanced) => {}
            Ok(OpenProgress::SledOpened) => break,
            Ok(OpenProgress::LoadFinished(outcome)) => return *outcome,
            Err(_) => {
                let (path, after) = (config.path.clone(), config.open_timeout);
                return Err(OpenError::TimedOut { path, after }.into());
            }
        }
    }
    match recv_with_stall_timeout(progress_rx, config.load_stall_timeout, progress) {
        Ok(OpenProgress::LoadFinished(outcome)) => *outcome,
        _ => {
            let detail = format!(
                "a read did not return within {:?}",
                config.load_stall_timeout
            );
            Err(Corruption {
                detail,
                is_sled_hung: true,
            }
            .into())
        }
    }
}

fn open_and_load(
    config: &StoreConfig,
    files: &StorePaths,
    expected: ExpectedStoreState,
    progress_tx: &SyncSender<OpenProgress>,
    progress: &dyn Fn(),
) -> Result<LoadedStore, OpenAttemptError> {
    let health = Arc::new(StorageHealth::new(config.min_free_disk_bytes));
    let spacers = reserve_spacers();
    check_sled_files(files, expected.recovery_mode, &|| {
        // A full channel already shows progress.
        let _ = progress_tx.try_send(OpenProgress::CheckAdvanced);
    })?;
    let mut db = open_sled(files)?;
    drop(spacers);
    // The receiver is gone only after a timeout.
    let _ = progress_tx.send(OpenProgress::SledOpened);
    let format = meta::read_format_version(&db)?;
    if let Some(newer) = format.filter(|format| *format > u64::from(FORMAT_VERSION)) {
        return Err(unsupported_format_error(files, newer.to_string()));
    }
    let is_newly_created = format.is_none();
    if is_newly_created && expected.must_have_rows {
        return Err(Corruption::new("the store is empty but had rows before").into());
    }
    match format.filter(|format| *format < OLDEST_COMPATIBLE_FORMAT) {
        Some(earlier) => {
            let (min_free, recovery_mode) = (config.min_free_disk_bytes, expected.recovery_mode);
            upgrade::upgrade_store_format(db, earlier, files, min_free, recovery_mode, progress)
                .map_err(|error| classify_upgrade_error(files, error))?;
            db = open_sled(files)?;
        }
        None if is_newly_created => {}
        None => upgrade::remove_old_journals(files)
            .map_err(io_error("remove old journals in", &files.root))?,
    }
    let history = (!is_newly_created).then_some(expected.recovery_mode);
    let trees = StoreTables::open(db, files, history, health, progress);
    let mut tables = trees.map_err(|error| classify_load_error(files, error))?;
    if format != Some(u64::from(FORMAT_VERSION)) {
        let begun = tables.write_format_version(progress);
        begun.map_err(|error| io_error("begin", &files.root)(io::Error::other(error)))?;
    }
    Ok(LoadedStore {
        tables,
        is_newly_created,
    })
}

/// Prepares sled's files for its recovery. Fails if that would lose synced writes, unless the store
/// is being rebuilt.
fn check_sled_files(
    files: &StorePaths,
    mode: RecoveryMode,
    on_progress: &dyn Fn(),
) -> Result<(), OpenAttemptError> {
    let file = files.sled_log_file();
    if !file.exists() {
        return Ok(());
    }
    wait_for_sled_unlock(&file).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => OpenError::Locked { file, holder: None },
        _ => io_error("open", &files.root)(error),
    })?;
    let check = SledCheck::run(files, on_progress).map_err(io_error("open", &files.root))?;
    if let Some(detail) = check.damage()
        && !matches!(mode, RecoveryMode::Salvage)
    {
        return Err(Corruption::new(detail).into());
    }
    Ok(check
        .prepare_recovery()
        .map_err(io_error("open", &files.root))?)
}

fn classify_upgrade_error(files: &StorePaths, error: UpgradeError) -> OpenAttemptError {
    match error {
        UpgradeError::ReadOldStore(error) => classify_load_error(files, error),
        UpgradeError::WriteNewStore(error) => {
            io_error("upgrade the format of", &files.root)(io::Error::other(error)).into()
        }
    }
}

/// Opens sled, retrying while its lock is held: threads of an earlier handle in this process may
/// still be exiting.
fn open_sled(files: &StorePaths) -> Result<sled::Db, OpenAttemptError> {
    let sled = sled_config(files);
    let started = Instant::now();
    loop {
        match sled.open() {
            Err(error) if is_sled_lock_error(&error) && started.elapsed() < SLED_LOCK_TIMEOUT => {
                std::thread::sleep(LOCK_RETRY_DELAY);
            }
            outcome => return outcome.map_err(|error| from_sled_error(files, error)),
        }
    }
}

/// Returns sled's configuration, with background flushing disabled (see
/// [`crate::embedded::writer`]).
pub(crate) fn sled_config(files: &StorePaths) -> sled::Config {
    let sled = sled::Config::new().path(files.sled_dir());
    sled.flush_every_ms(None).cache_capacity(SLED_CACHE_BYTES)
}

/// Converts a `LoadError` into corruption or an I/O error.
fn classify_load_error(files: &StorePaths, error: LoadError) -> OpenAttemptError {
    match error {
        LoadError::Corrupt(detail) => Corruption::new(detail).into(),
        LoadError::Io(error) => io_error("open", &files.root)(error).into(),
    }
}

fn from_sled_error(files: &StorePaths, error: sled::Error) -> OpenAttemptError {
    if is_sled_lock_error(&error) {
        let (file, holder) = (files.sled_log_file(), None);
        return OpenError::Locked { file, holder }.into();
    }
    match error {
        sled::Error::Unsupported(what) if what.contains("pagecache version") => {
            unsupported_format_error(files, format!("of another sled version ({what})"))
        }
        other => classify_load_error(files, classify_sled_error(other)),
    }
}

fn unsupported_format_error(files: &StorePaths, found: String) -> OpenAttemptError {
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
fn is_sled_lock_error(error: &sled::Error) -> bool {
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
            load_stall_timeout: Duration::from_millis(50),
            ..StoreConfig::new("somewhere")
        };
        let (progress_tx, progress_rx) = sync_channel(2);
        progress_tx.send(OpenProgress::SledOpened).unwrap();
        let outcome = wait_for_load(&config, &progress_rx, &AtomicU64::new(0));
        let Err(OpenAttemptError::Corrupt(Corruption {
            detail,
            is_sled_hung: true,
        })) = outcome
        else {
            panic!("not reported as corruption")
        };
        assert_eq!(detail, "a read did not return within 50ms");
    }
}
