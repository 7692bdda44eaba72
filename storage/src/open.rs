//! Opens a store: locks its directory, verifies its contents, and repairs it if necessary.
//!
//! The steps, in order:
//!
//! 1. Take the lock, so that no later step races with another process.
//! 2. Check sled's log and open sled, on a separate thread with a deadline.
//! 3. Check the format version.
//! 4. Read all rows. Corruption in sled's log shows only on reading, as an error, a panic or a
//!    hang.
//! 5. Write the markers for the next start.
//!
//! A corrupt directory is copied aside before the only repair is attempted: removing sled's
//! snapshot and settings, so that it replays its log. After a crash at any point, the next start
//! continues from the `damaged` marker and the completed copy.

mod attempt;
pub(crate) mod lock;
pub(crate) mod quarantine;
mod sled_check;
pub(crate) mod sled_memory;
mod upgrade;

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
        mpsc::{Receiver, RecvTimeoutError},
    },
    time::{Duration, Instant},
};

use tidings_util::files::{create_private_dir, remove_if_exists, sync_parent_dir};

use crate::{
    embedded::trees::StoreTables,
    error::{OpenError, StoreError},
    files::{LastRunState, StorePaths, read_kernel_boot_id, sync_dir_contents, write_atomically},
    health::StorageHealth,
    journal::RecoveryMode,
};
pub(crate) use attempt::sled_config;
use attempt::{Corruption, ExpectedStoreState, LoadedStore, OpenAttemptError, try_open_store};
use lock::{LockError, StoreLock};
pub(crate) use quarantine::list_saved_copies;
pub(crate) use upgrade::sync_sled;

/// Content of the marker of possible data loss after damage. Earlier releases always write this.
const DAMAGE_MARKER: &[u8] = b"rows may be missing\n";

/// Content of the marker of possible data loss after a power loss without damage.
const POWER_LOSS_MARKER: &[u8] = b"the last writes may be missing\n";

/// Location of a store, and limits for opening it.
#[derive(Debug, Clone)]
pub struct StoreConfig {
    /// The store's directory, which is created if missing.
    pub path: PathBuf,
    /// Timeout for opening sled.
    pub open_timeout: Duration,
    /// Timeout of a single read while loading. Loading as a whole has no timeout.
    pub load_stall_timeout: Duration,
    /// Free bytes below which writes are rejected, as sled does not survive a full disk.
    pub min_free_disk_bytes: u64,
}

impl StoreConfig {
    /// Returns the defaults for a store in `path`: 30 s to open, 10 s per read, and 64 MiB kept
    /// free.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self {
            path: path.into(),
            open_timeout: Duration::from_secs(30),
            load_stall_timeout: Duration::from_secs(10),
            min_free_disk_bytes: 64 << 20,
        }
    }
}

#[cfg(test)]
impl StoreConfig {
    /// Returns a test configuration that keeps no disk space in reserve.
    pub(crate) fn without_disk_reserve(path: impl Into<PathBuf>) -> Self {
        Self {
            min_free_disk_bytes: 0,
            ..Self::new(path)
        }
    }
}

/// State in which a store was found when it was opened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenReport {
    /// Whether the store was newly created.
    pub is_newly_created: bool,
    /// Path of the saved copy, if the store was corrupt and has been rebuilt from sled's log.
    ///
    /// A corrupt snapshot loses nothing. After corruption of the log itself, rows may be missing or
    /// stale, so nothing durable should rely on them alone.
    pub corrupt_copy_path: Option<PathBuf>,
    /// Whether rows other than the last writes may be missing, because this start or an earlier one
    /// found damage for which no slot table has accounted yet.
    pub was_damaged: bool,
    /// Whether the last run closed the store cleanly. True for a new store.
    pub was_closed_cleanly: bool,
    /// Whether the machine has not rebooted since the last run, so that even unsynced writes
    /// survived. True for a new store; false if the kernel has no boot id.
    pub is_same_os_boot: bool,
    /// Time that opening took.
    pub open_duration: Duration,
}

/// An open store, ready to be handed to the storage thread.
pub(crate) struct OpenedStore {
    pub(crate) tables: StoreTables,
    pub(crate) paths: StorePaths,
    /// The store's directory lock. Shared with the opening thread, which keeps the lock if it
    /// hangs.
    pub(crate) lock: Arc<StoreLock>,
}

pub(crate) fn open(config: StoreConfig) -> Result<(OpenedStore, OpenReport), OpenError> {
    let started = Instant::now();
    let paths = StorePaths::new(&config.path).map_err(io_error("find", &config.path))?;
    create_private_dir(&paths.root).map_err(io_error("create", &paths.root))?;
    let lock = Arc::new(acquire_store_lock(&paths)?);
    quarantine::remove_partial_copy(&paths)
        .map_err(io_error("remove the partial copy of", &paths.root))?;
    upgrade::install_upgraded_files(&paths)
        .map_err(io_error("upgrade the format of", &paths.root))?;
    let last = LastRunState::read(&paths);
    let existing_copy = quarantine::find_existing_copy(&paths);
    let boot_id = read_kernel_boot_id();
    let clean = last.as_ref().is_some_and(|last| last.was_closed_cleanly);
    let same = last.as_ref();
    let same = same.is_some_and(|last| !boot_id.is_empty() && last.boot_id == boot_id);

    let opener = StoreOpener {
        config: &config,
        paths: &paths,
        lock: &lock,
        expected_state: ExpectedStoreState {
            must_have_rows: last.is_some(),
            recovery_mode: match (clean, same) {
                (true, _) => RecoveryMode::CleanClose,
                (false, true) => RecoveryMode::ProcessCrash,
                (false, false) => RecoveryMode::PowerLoss,
            },
        },
    };
    let (mut loaded, corrupt_copy_path) = match opener.try_open(opener.expected_state) {
        Ok(loaded) => (loaded, existing_copy),
        Err(OpenAttemptError::Corrupt(damage)) => {
            let (loaded, copy_path) = opener.rebuild_corrupt_store(damage, existing_copy)?;
            (loaded, Some(copy_path))
        }
        Err(OpenAttemptError::Other(error)) => return Err(error),
    };

    let is_newly_created = loaded.is_newly_created;
    let health = &loaded.tables.health;
    if corrupt_copy_path.is_some() {
        health.increment_damage_count();
    } else if last.is_none() && !is_newly_created {
        health.report_damage("the state file is missing or invalid");
    }
    let may_have_lost_rows = paths.possible_data_loss_marker().exists();
    let has_lost_only_last_writes =
        fs::read(paths.possible_data_loss_marker()).is_ok_and(|it| it == POWER_LOSS_MARKER);
    let report = OpenReport {
        was_damaged: corrupt_copy_path.is_some()
            || (last.is_none() && !is_newly_created)
            || (may_have_lost_rows && !has_lost_only_last_writes),
        is_newly_created,
        was_closed_cleanly: is_newly_created || (clean && !may_have_lost_rows),
        is_same_os_boot: is_newly_created || (same && !may_have_lost_rows),
        corrupt_copy_path,
        open_duration: started.elapsed(),
    };
    if is_newly_created {
        // Once the state file exists, a missing history counts as corruption.
        sync_dir_contents(&paths.history_dir()).map_err(io_error("begin", &paths.root))?;
    }
    if report.corrupt_copy_path.is_some() || !(report.was_closed_cleanly || report.is_same_os_boot)
    {
        // Persist the possible loss until the slot table is written, as this run may crash before
        // that.
        let marker = if report.was_damaged {
            DAMAGE_MARKER
        } else {
            POWER_LOSS_MARKER
        };
        write_atomically(&paths.possible_data_loss_marker(), marker)
            .map_err(io_error("mark", &paths.root))?;
    }
    let recording = loaded.tables.history_journal.start_recording_extent();
    recording.map_err(io_error("record the journal's extent in", &paths.root))?;
    mark_store_open(&paths).map_err(io_error("mark as open", &paths.root))?;
    Ok((
        OpenedStore {
            tables: loaded.tables,
            paths,
            lock,
        },
        report,
    ))
}

/// Creates a new store for bulk loading. It is not valid until `write_format_version` is called.
pub(crate) fn create_store(files: &StorePaths) -> Result<StoreTables, StoreError> {
    let db = sled_config(files).open()?;
    let health = Arc::new(StorageHealth::new(0));
    Ok(StoreTables::open(db, files, None, health, &|| {})?)
}

/// Marks the store as open. The rows are synced before the state file claims that they exist.
fn mark_store_open(files: &StorePaths) -> io::Result<()> {
    fs::File::open(files.sled_log_file())?.sync_all()?;
    sync_parent_dir(&files.sled_log_file())?;
    LastRunState::write(files, false)?;
    remove_if_exists(&files.corruption_marker_file())
}

fn acquire_store_lock(files: &StorePaths) -> Result<StoreLock, OpenError> {
    StoreLock::acquire(&files.lock_file()).map_err(|error| match error {
        LockError::AlreadyHeld(holder) => OpenError::Locked {
            file: files.lock_file(),
            holder,
        },
        LockError::Io(source) => OpenError::Io {
            operation: "lock",
            path: files.lock_file(),
            source,
        },
    })
}

/// Context shared by the attempts to open a store.
struct StoreOpener<'a> {
    config: &'a StoreConfig,
    paths: &'a StorePaths,
    lock: &'a Arc<StoreLock>,
    expected_state: ExpectedStoreState,
}

impl StoreOpener<'_> {
    fn try_open(&self, expected: ExpectedStoreState) -> Result<LoadedStore, OpenAttemptError> {
        if expected.must_have_rows && !self.has_sled_log() {
            return Err(Corruption::new("sled's log is missing or empty").into());
        }
        try_open_store(self.config, self.paths, self.lock, expected)
    }

    fn has_sled_log(&self) -> bool {
        fs::metadata(self.paths.sled_log_file()).is_ok_and(|log| log.len() > 0)
    }

    /// Saves a copy of the corrupt store, unless an earlier start did, and reopens it without
    /// sled's derived files.
    fn rebuild_corrupt_store(
        &self,
        damage: Corruption,
        existing_copy: Option<PathBuf>,
    ) -> Result<(LoadedStore, PathBuf), OpenError> {
        let root = &self.paths.root;
        tracing::error!(path = %root.display(), detail = damage.detail, "the store is damaged");
        let copy_path = match existing_copy {
            Some(copy_path) => copy_path,
            None => quarantine::save_quarantine_copy(self.config, self.paths, &damage.detail)?,
        };
        let corrupt = |attempted: String| OpenError::Corrupt {
            path: root.clone(),
            detail: damage.detail.clone(),
            attempted,
            copy_path: copy_path.clone(),
        };
        if damage.is_sled_hung {
            let attempted = "it was not rebuilt, because sled is hung and still holds it";
            return Err(corrupt(attempted.to_owned()));
        }
        if !self.has_sled_log() {
            return Err(corrupt(
                "it cannot be rebuilt without sled's log".to_owned(),
            ));
        }
        remove_derived_sled_files(&self.paths.sled_dir())
            .map_err(io_error("remove the snapshot of", root))?;
        let expected = ExpectedStoreState {
            recovery_mode: RecoveryMode::Salvage,
            ..self.expected_state
        };
        match self.try_open(expected) {
            Ok(loaded) => {
                tracing::warn!(
                    kept = %copy_path.display(),
                    "the store was rebuilt; rows may be missing or stale, so logouts and \
                     deletions of users or keys may be undone"
                );
                Ok((loaded, copy_path))
            }
            Err(OpenAttemptError::Corrupt(Corruption { detail, .. })) => Err(corrupt(format!(
                "rebuilding it from sled's log failed ({detail})"
            ))),
            // After a panic, sled may never release its lock.
            Err(OpenAttemptError::Other(OpenError::Locked { .. })) => Err(corrupt(
                "sled still holds it, so the next start continues the rebuild".to_owned(),
            )),
            Err(OpenAttemptError::Other(error)) => Err(error),
        }
    }
}

/// Removes sled's snapshots and settings file, which it regenerates.
fn remove_derived_sled_files(sled: &Path) -> io::Result<()> {
    for entry in fs::read_dir(sled)? {
        let entry = entry?;
        let name = entry.file_name();
        if name == "conf" || name.to_string_lossy().starts_with("snap.") {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Waits for a thread's result for as long as it makes progress, as a store may be large or its
/// disk slow. Times out if `progress` does not change for `timeout`.
fn recv_with_stall_timeout<T>(
    receiver: &Receiver<T>,
    timeout: Duration,
    progress: &AtomicU64,
) -> Result<T, RecvTimeoutError> {
    let mut before = None;
    loop {
        match receiver.recv_timeout(timeout) {
            Err(RecvTimeoutError::Timeout) => {
                let now = progress.load(Relaxed);
                if before.replace(now) == Some(now) {
                    return Err(RecvTimeoutError::Timeout);
                }
            }
            outcome => return outcome,
        }
    }
}

fn io_error(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> OpenError {
    let path = path.to_owned();
    move |source| OpenError::Io {
        operation,
        path,
        source,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the handling of a store on which sled hangs. A hang cannot be provoked, so the test
    /// constructs the error.
    #[test]
    fn store_that_hangs_on_load_is_quarantined_but_not_rebuilt() {
        let dir = tempfile::tempdir().unwrap();
        let config = StoreConfig::without_disk_reserve(dir.path().join("store"));
        drop(open(config.clone()).unwrap());
        let files = StorePaths::new(&config.path).unwrap();
        fs::write(files.sled_dir().join("snap.1"), "a snapshot").unwrap();
        let lock = Arc::new(acquire_store_lock(&files).unwrap());
        let opener = StoreOpener {
            config: &config,
            paths: &files,
            lock: &lock,
            expected_state: ExpectedStoreState {
                must_have_rows: true,
                recovery_mode: RecoveryMode::ProcessCrash,
            },
        };
        let damage = Corruption {
            detail: "it hangs".to_owned(),
            is_sled_hung: true,
        };
        let error = opener.rebuild_corrupt_store(damage, None).err().unwrap();
        let OpenError::Corrupt {
            copy_path,
            attempted,
            ..
        } = error
        else {
            panic!("{error}")
        };
        assert!(attempted.contains("still holds it"), "{attempted}");
        let snapshot = fs::read_to_string(copy_path.join("sled/snap.1"));
        assert_eq!(snapshot.unwrap(), "a snapshot");
        assert!(files.sled_dir().join("snap.1").exists());
        assert_eq!(quarantine::find_existing_copy(&files), Some(copy_path));
    }
}
