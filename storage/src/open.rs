//! Opening a store: from a folder to a checked one that runs.
//!
//! The order, and why: the lock, so that nothing below races with another process; sled's own open,
//! on a thread with a deadline; the format; all rows, as damage inside sled's log shows only when
//! it is read, as an error, a panic or a read that never returns; and last the marks for the next
//! start. A damaged folder is copied aside before the one thing that is tried, which is to remove
//! sled's snapshot and settings and let it read its log again. Killed anywhere in between, the next
//! start goes on from the `damaged` mark and the finished copy.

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

/// Where the store is and how it is opened.
#[derive(Debug, Clone)]
pub struct StoreConfig {
    /// The store's own folder; made if it is not there.
    pub path: PathBuf,
    /// How long sled may take to come up.
    pub open_deadline: Duration,
    /// How long one read after it may take. All is read, however long that takes.
    pub check_deadline: Duration,
    /// Free bytes below which writes are refused, as sled does not survive a full disk.
    pub min_free_bytes: u64,
}

impl StoreConfig {
    /// The defaults for a store in `path`: 30 s to open, 10 s for a read, 64 MiB kept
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
    /// One that does without a reserve.
    pub(crate) fn for_any_disk(path: impl Into<PathBuf>) -> Self {
        Self {
            min_free_bytes: 0,
            ..Self::new(path)
        }
    }
}

/// What opening found and did.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenReport {
    /// There was no store; it is new and empty.
    pub fresh: bool,
    /// The store was damaged and has been rebuilt from its own log; the copy of it as it was found
    /// is here. Damage to sled's snapshot costs nothing; after damage to the log itself rows may be
    /// missing or older than they were, so nothing durable should be built on this alone.
    pub rebuilt: Option<PathBuf>,
    /// The last run closed the store. True of a fresh one, which lost nothing.
    pub clean_stop: bool,
    /// The machine has not been started since the last run opened the store, so that not even
    /// unsynced writes were lost. True of a fresh one. False where the kernel does not say.
    pub same_boot: bool,
    /// How long opening took.
    pub took: Duration,
}

/// An open store on its way to the storage thread.
pub(crate) struct OpenedStore {
    pub(crate) trees: Trees,
    pub(crate) files: StorePaths,
    /// Shared with an opening thread that never came back, which then keeps it.
    pub(crate) lock: Arc<StoreLock>,
}

pub(crate) fn open(config: StoreConfig) -> Result<(OpenedStore, OpenReport), OpenError> {
    let started = Instant::now();
    let files = StorePaths::new(&config.path).map_err(io_error("find", &config.path))?;
    create_private_dir(&files.root).map_err(io_error("create", &files.root))?;
    let lock = Arc::new(take_lock(&files)?);
    quarantine::remove_unfinished(&files).map_err(io_error("clear up beside", &files.root))?;
    upgrade::finish(&files).map_err(io_error("bring to today's format", &files.root))?;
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
        // Once the state says that there are rows, a history that is missing is damage.
        sync_dir_contents(&files.history()).map_err(io_error("begin", &files.root))?;
    }
    if report.rebuilt.is_some() || !(report.clean_stop || report.same_boot) {
        // Said again at each start until the slot table is written: this one may be cut short.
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

/// A new store that is only written, until it is said that all is there.
pub(crate) fn create_store(files: &StorePaths) -> Result<Trees, StoreError> {
    let db = sled_config(files).open()?;
    let health = Arc::new(StorageHealth::new(0));
    Ok(Trees::open(db, files, None, health, &|| {})?)
}

/// The rows are synced before the state says that there are some.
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

/// One start's attempts.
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

    /// Keeps a copy, unless an earlier start already did, and tries again without what sled can
    /// make anew.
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
            let attempted = "it was not rebuilt, as sled still holds it";
            return Err(corrupt(attempted.to_owned()));
        }
        if !self.has_log() {
            return Err(corrupt("there is nothing to rebuild it from".to_owned()));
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
                    "the store was rebuilt; rows may be missing or older than they were"
                );
                Ok((loaded, copy_path))
            }
            Err(AttemptError::Corrupt(Corruption { detail, .. })) => Err(corrupt(format!(
                "rebuilding it from sled's log did not help ({detail})"
            ))),
            Err(AttemptError::Other(error)) => Err(error),
        }
    }
}

/// Removes what sled makes again from its log and from its own settings.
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

/// Takes what a thread sends, however long that takes while it gets on: a store may be large, or its disk
/// slow. It is given up when `moves` stays as it is for as long as `patience`.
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

    /// A thread that hangs in sled cannot be brought about, so the finding is made up.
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
