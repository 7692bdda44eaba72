//! Opens a store: locks its directory, verifies its contents, and repairs it if necessary.
//!
//! The steps, in order:
//!
//! 1. Take the lock, so that no later step races with another process.
//! 2. Open sled, on a separate thread with a deadline.
//! 3. Check the format version.
//! 4. Read all rows. Corruption in sled's log shows only on reading, as an error, a panic or a hang.
//! 5. Write the markers for the next start.
//!
//! A corrupt directory is copied aside before the only repair is attempted: removing sled's snapshot
//! and settings, so that it replays its log. After a crash at any point, the next start continues from
//! the `damaged` marker and the completed copy.

mod attempt;
pub(crate) mod lock;
mod quarantine;
mod upgrade;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use crate::{
    embedded::trees::Trees,
    error::{OpenError, StoreError},
    files::{
        RunState, StorePaths, boot_id, create_private_dir, remove_durably, sync_dir_contents,
        sync_parent_dir, write_atomically,
    },
    health::StorageHealth,
    journal::RecoveryMode,
};
pub(crate) use attempt::sled_config;
use attempt::{AttemptError, Corruption, Expectations, LoadedStore, attempt};
use lock::{LockError, StoreLock};
pub(crate) use quarantine::copies;
pub(crate) use upgrade::sync_sled;

/// Location of a store, and limits for opening it.
#[derive(Debug, Clone)]
pub struct StoreConfig {
    /// The store's directory, which is created if missing.
    pub path: PathBuf,
    /// Timeout for opening sled.
    pub open_deadline: Duration,
    /// Timeout of a single read while loading. Loading as a whole has no timeout.
    pub check_deadline: Duration,
    /// Free bytes below which writes are rejected, as sled does not survive a full disk.
    pub min_free_bytes: u64,
}

impl StoreConfig {
    /// Returns the defaults for a store in `path`: 30 s to open, 10 s per read, and 64 MiB kept
    /// free.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self {
            path: path.into(),
            open_deadline: Duration::from_secs(30),
            check_deadline: Duration::from_secs(10),
            min_free_bytes: 64 << 20,
        }
    }
}

#[cfg(test)]
impl StoreConfig {
    /// Returns a configuration without a free space reserve.
    pub(crate) fn for_any_disk(path: impl Into<PathBuf>) -> Self {
        Self {
            min_free_bytes: 0,
            ..Self::new(path)
        }
    }
}

/// State in which a store was found when it was opened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenReport {
    /// Whether the store was newly created.
    pub fresh: bool,
    /// Path of the saved copy, if the store was corrupt and has been rebuilt from sled's log.
    ///
    /// A corrupt snapshot loses nothing. After corruption of the log itself, rows may be missing or
    /// stale, so nothing durable should rely on them alone.
    pub rebuilt: Option<PathBuf>,
    /// Whether the last run closed the store cleanly. True for a new store.
    pub clean_stop: bool,
    /// Whether the machine has not rebooted since the last run, so that even unsynced writes
    /// survived. True for a new store; false if the kernel has no boot id.
    pub same_boot: bool,
    /// Time that opening took.
    pub took: Duration,
}

/// An open store, ready to be handed to the storage thread.
pub(crate) struct OpenedStore {
    pub(crate) trees: Trees,
    pub(crate) files: StorePaths,
    /// Shared with the opening thread, which keeps the lock if it hangs.
    pub(crate) lock: Arc<StoreLock>,
}

pub(crate) fn open(config: StoreConfig) -> Result<(OpenedStore, OpenReport), OpenError> {
    let started = Instant::now();
    let files = StorePaths::new(&config.path).map_err(io_error("find", &config.path))?;
    create_private_dir(&files.root).map_err(io_error("create", &files.root))?;
    let lock = Arc::new(take_lock(&files)?);
    quarantine::remove_unfinished(&files)
        .map_err(io_error("remove the partial copy of", &files.root))?;
    upgrade::finish(&files).map_err(io_error("upgrade the format of", &files.root))?;
    let last = RunState::read(&files);
    let existing_copy = quarantine::existing_copy(&files);
    let boot_id = boot_id();
    let clean = last.as_ref().is_some_and(|last| last.clean);
    let same = last.as_ref();
    let same = same.is_some_and(|last| !boot_id.is_empty() && last.boot_id == boot_id);

    let opener = Opener {
        config: &config,
        files: &files,
        lock: &lock,
        expected: Expectations {
            has_rows: last.is_some(),
            recovery_mode: match clean || same {
                true => RecoveryMode::ProcessCrash,
                false => RecoveryMode::PowerLoss,
            },
        },
    };
    let (loaded, rebuilt) = match opener.attempt(opener.expected) {
        Ok(loaded) => (loaded, existing_copy),
        Err(AttemptError::Corrupt(damage)) => {
            let (loaded, copy_path) = opener.rebuild(damage, existing_copy)?;
            (loaded, Some(copy_path))
        }
        Err(AttemptError::Other(error)) => return Err(error),
    };

    let fresh = loaded.fresh;
    let may_have_lost_rows = files.possible_loss_marker().exists();
    let report = OpenReport {
        fresh,
        clean_stop: fresh || (clean && !may_have_lost_rows),
        same_boot: fresh || (same && !may_have_lost_rows),
        rebuilt,
        took: started.elapsed(),
    };
    if fresh {
        // Once the state file exists, a missing history counts as corruption.
        sync_dir_contents(&files.history()).map_err(io_error("begin", &files.root))?;
    }
    if report.rebuilt.is_some() || !(report.clean_stop || report.same_boot) {
        // Persist the possible loss until the slot table is written, as this run may crash before
        // that.
        write_atomically(&files.possible_loss_marker(), b"rows may be missing\n")
            .map_err(io_error("mark", &files.root))?;
    }
    mark_open(&files).map_err(io_error("mark as open", &files.root))?;
    Ok((
        OpenedStore {
            trees: loaded.trees,
            files,
            lock,
        },
        report,
    ))
}

/// Creates a new store for bulk loading. It is not valid until `put_format` is called.
pub(crate) fn create_store(files: &StorePaths) -> Result<Trees, StoreError> {
    let db = sled_config(files).open()?;
    let health = Arc::new(StorageHealth::new(0));
    Ok(Trees::open(db, files, None, health, &|| {})?)
}

/// Marks the store as open. The rows are synced before the state file claims that they exist.
fn mark_open(files: &StorePaths) -> io::Result<()> {
    fs::File::open(files.sled_log())?.sync_all()?;
    sync_parent_dir(&files.sled_log())?;
    RunState::write(files, false)?;
    remove_durably(&files.damaged_marker())
}

fn take_lock(files: &StorePaths) -> Result<StoreLock, OpenError> {
    StoreLock::acquire(&files.lock()).map_err(|error| match error {
        LockError::Held(holder) => OpenError::Locked {
            file: files.lock(),
            holder,
        },
        LockError::Io(source) => OpenError::Io {
            operation: "lock",
            path: files.lock(),
            source,
        },
    })
}

/// Context shared by the attempts to open a store.
struct Opener<'a> {
    config: &'a StoreConfig,
    files: &'a StorePaths,
    lock: &'a Arc<StoreLock>,
    expected: Expectations,
}

impl Opener<'_> {
    fn attempt(&self, expected: Expectations) -> Result<LoadedStore, AttemptError> {
        if expected.has_rows && !self.has_log() {
            return Err(Corruption::new("sled's log is missing or empty").into());
        }
        attempt(self.config, self.files, self.lock, expected)
    }

    fn has_log(&self) -> bool {
        fs::metadata(self.files.sled_log()).is_ok_and(|log| log.len() > 0)
    }

    /// Saves a copy of the corrupt store, unless an earlier start did, and reopens it without
    /// sled's derived files.
    fn rebuild(
        &self,
        damage: Corruption,
        existing_copy: Option<PathBuf>,
    ) -> Result<(LoadedStore, PathBuf), OpenError> {
        let root = &self.files.root;
        tracing::error!(path = %root.display(), detail = damage.detail, "the store is damaged");
        let copy_path = match existing_copy {
            Some(copy_path) => copy_path,
            None => quarantine::save_copy(self.config, self.files, &damage.detail)?,
        };
        let corrupt = |attempted: String| OpenError::Corrupt {
            path: root.clone(),
            detail: damage.detail.clone(),
            attempted,
            copy_path: copy_path.clone(),
        };
        if damage.hung {
            let attempted = "it was not rebuilt, because sled is hung and still holds it";
            return Err(corrupt(attempted.to_owned()));
        }
        if !self.has_log() {
            return Err(corrupt(
                "it cannot be rebuilt without sled's log".to_owned(),
            ));
        }
        remove_derived(&self.files.sled()).map_err(io_error("remove the snapshot of", root))?;
        let expected = Expectations {
            recovery_mode: RecoveryMode::Salvage,
            ..self.expected
        };
        match self.attempt(expected) {
            Ok(loaded) => {
                tracing::warn!(
                    kept = %copy_path.display(),
                    "the store was rebuilt; rows may be missing or stale"
                );
                Ok((loaded, copy_path))
            }
            Err(AttemptError::Corrupt(Corruption { detail, .. })) => Err(corrupt(format!(
                "rebuilding it from sled's log failed ({detail})"
            ))),
            Err(AttemptError::Other(error)) => Err(error),
        }
    }
}

/// Removes sled's snapshots and settings file, which it regenerates.
fn remove_derived(sled: &Path) -> io::Result<()> {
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
fn recv_while_progressing<T>(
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

    /// A hang in sled cannot be provoked, so the test constructs the error.
    #[test]
    fn hung_store_is_copied_and_not_rebuilt() {
        let dir = tempfile::tempdir().unwrap();
        let config = StoreConfig::for_any_disk(dir.path().join("store"));
        drop(open(config.clone()).unwrap());
        let files = StorePaths::new(&config.path).unwrap();
        fs::write(files.sled().join("snap.1"), "a snapshot").unwrap();
        let lock = Arc::new(take_lock(&files).unwrap());
        let opener = Opener {
            config: &config,
            files: &files,
            lock: &lock,
            expected: Expectations {
                has_rows: true,
                recovery_mode: RecoveryMode::ProcessCrash,
            },
        };
        let damage = Corruption {
            detail: "it hangs".to_owned(),
            hung: true,
        };
        let error = opener.rebuild(damage, None).err().unwrap();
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
        assert!(files.sled().join("snap.1").exists());
        assert_eq!(quarantine::existing_copy(&files), Some(copy_path));
    }
}
