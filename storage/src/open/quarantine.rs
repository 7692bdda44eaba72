//! Saves a copy of a store: of a corrupt one before any repair, and of one that an operator clears.
//!
//! The copy is written as `<store>.keeping` and renamed once it is complete and synced, so an
//! interrupted copy is never mistaken for a good one. Its name is recorded in the store's `damaged`
//! file, so that a restart loop saves one copy per corruption rather than one per start.

use std::{
    fs::{self, File},
    io::{self, Read},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
        mpsc::{RecvTimeoutError, sync_channel},
    },
    thread::Builder,
    time::{Duration, SystemTime},
};

use tidings_util::files::{create_private_dir, remove_dir_if_exists, sync_parent_dir};
use tidings_util::timestamp::format_rfc3339;

use crate::{
    error::OpenError,
    files::{StorePaths, free_disk_bytes, write_atomically},
    open::{StoreConfig, io_error, recv_with_stall_timeout},
};

/// Number of saved copies of corrupt stores that are retained. Older ones are removed.
const MAX_RETAINED_COPIES: usize = 2;

/// Bytes copied between two progress updates.
const COPY_CHUNK_BYTES: u64 = 8 << 20;

/// Returns the copy that an earlier start saved for the current corruption, if it still exists.
pub(crate) fn find_existing_copy(files: &StorePaths) -> Option<PathBuf> {
    let name = fs::read_to_string(files.corruption_marker_file()).ok()?;
    let copy_path = files.root.with_file_name(name.trim());
    (is_saved_copy_path(files, &copy_path) && copy_path.is_dir()).then_some(copy_path)
}

/// Removes the partial copy left by an interrupted start.
pub(crate) fn remove_partial_copy(files: &StorePaths) -> io::Result<()> {
    remove_dir_if_exists(&files.sibling_with_suffix(".keeping"))
}

/// Copies the store aside, if there is enough disk space, and records the copy's name in the store.
pub(crate) fn save_quarantine_copy(
    config: &StoreConfig,
    files: &StorePaths,
    detail: &str,
) -> Result<PathBuf, OpenError> {
    let root = &files.root;
    let size = dir_size(root).map_err(io_error("measure", root))?;
    let needed = size.saturating_add(config.min_free_disk_bytes);
    let free = free_disk_bytes(root).map_err(io_error("read the free space of", root))?;
    if free < needed {
        let (path, detail) = (root.clone(), detail.to_owned());
        return Err(OpenError::DiskFull {
            path,
            detail,
            needed,
            free,
        });
    }
    let unfinished = files.sibling_with_suffix(".keeping");
    let (from, to) = (root.clone(), unfinished.clone());
    run_with_stall_timeout(config.open_timeout, move |copied| {
        copy_dir(&from, &to, copied)
    })
    .map_err(io_error("copy", root))?;
    finalize_copy(files, &unfinished).map_err(io_error("save a copy of", root))
}

/// Renames a store that no process has open, so that the next one starts empty. Returns its new path,
/// or `None` if there is no store. Such a copy is never removed.
pub fn set_store_aside(path: &Path) -> Result<Option<PathBuf>, OpenError> {
    if !path.try_exists().map_err(io_error("find", path))? {
        return Ok(None);
    }
    let files = StorePaths::new(path).map_err(io_error("find", path))?;
    let _lock = super::acquire_store_lock(&files)?;
    let copy_path = new_copy_path(&files, "reset");
    fs::rename(path, &copy_path)
        .and_then(|()| sync_parent_dir(&copy_path))
        .map_err(io_error("move", path))?;
    Ok(Some(copy_path))
}

fn finalize_copy(files: &StorePaths, unfinished: &Path) -> io::Result<PathBuf> {
    let copy_path = new_copy_path(files, "kept");
    fs::rename(unfinished, &copy_path)?;
    sync_parent_dir(&copy_path)?;
    let name = copy_path.file_name().unwrap_or_default().to_string_lossy();
    write_atomically(&files.corruption_marker_file(), name.as_bytes())?;
    let copies = list_saved_copies(files)?;
    let older = copies.len().saturating_sub(MAX_RETAINED_COPIES);
    copies[..older].iter().try_for_each(fs::remove_dir_all)?;
    Ok(copy_path)
}

/// Returns a timestamped path for a copy. A second copy within one second gets a longer name, which
/// sorts later.
fn new_copy_path(files: &StorePaths, kind: &str) -> PathBuf {
    let since_epoch = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let now = format_rfc3339(since_epoch.as_secs().saturating_mul(1000));
    let stamp = now.replace(".000", "").replace(['-', ':'], "");
    let mut copy_path = files.sibling_with_suffix(&format!(".{kind}-{stamp}"));
    while copy_path.exists() {
        copy_path.as_mut_os_string().push("+");
    }
    copy_path
}

/// Returns the paths of the saved copies of corrupt stores, oldest first.
pub(crate) fn list_saved_copies(files: &StorePaths) -> io::Result<Vec<PathBuf>> {
    let mut copies = Vec::new();
    for entry in fs::read_dir(files.root.parent().unwrap_or(&files.root))? {
        copies.push(entry?.path());
    }
    copies.retain(|path| is_saved_copy_path(files, path) && path.is_dir());
    copies.sort();
    Ok(copies)
}

fn is_saved_copy_path(files: &StorePaths, path: &Path) -> bool {
    let prefix = files.sibling_with_suffix(".kept-");
    let path = path.as_os_str().as_encoded_bytes();
    path.starts_with(prefix.as_os_str().as_encoded_bytes())
}

/// Returns whether a file is omitted from the copy.
fn is_excluded_from_copy(path: &Path) -> bool {
    path.file_name()
        .is_some_and(|name| name == "lock" || name == "damaged")
}

fn dir_size(dir: &Path) -> io::Result<u64> {
    let mut size = 0;
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let metadata = fs::metadata(&path)?;
        size += if metadata.is_dir() {
            dir_size(&path)?
        } else {
            metadata.len()
        };
    }
    Ok(size)
}

/// Runs `work` on a separate thread, and gives up if it makes no progress for `timeout`: a hung
/// disk must not block startup. `work` reports progress through its counter.
fn run_with_stall_timeout(
    timeout: Duration,
    work: impl FnOnce(&AtomicU64) -> io::Result<()> + Send + 'static,
) -> io::Result<()> {
    let (done, outcome) = sync_channel(1);
    let copied = Arc::new(AtomicU64::new(0));
    let thread_copied = copied.clone();
    let thread = Builder::new().name("tidings-store-keep".to_owned());
    thread.spawn(move || {
        // The receiver is gone only after a timeout.
        let _ = done.send(work(&thread_copied));
    })?;
    match recv_with_stall_timeout(&outcome, timeout, &copied) {
        Ok(outcome) => outcome,
        Err(RecvTimeoutError::Timeout) => Err(io::ErrorKind::TimedOut.into()),
        Err(RecvTimeoutError::Disconnected) => Err(io::Error::other("the copying thread panicked")),
    }
}

fn copy_dir(from: &Path, to: &Path, copied: &AtomicU64) -> io::Result<()> {
    create_private_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (source, target) = (entry.path(), to.join(entry.file_name()));
        let metadata = fs::metadata(&source)?;
        if metadata.is_dir() {
            copy_dir(&source, &target, copied)?;
        } else if metadata.is_file() && !is_excluded_from_copy(&source) {
            copy_file(&source, &target, copied)?;
        }
    }
    File::open(to)?.sync_all()
}

fn copy_file(from: &Path, to: &Path, copied: &AtomicU64) -> io::Result<()> {
    let (from, mut to) = (File::open(from)?, File::create(to)?);
    loop {
        let bytes = io::copy(&mut (&from).take(COPY_CHUNK_BYTES), &mut to)?;
        copied.fetch_add(bytes.max(1), Relaxed);
        if bytes == 0 {
            return to.sync_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STALL_TIMEOUT: Duration = Duration::from_millis(100);

    #[test]
    fn stalled_copy_times_out() {
        let outcome = run_with_stall_timeout(STALL_TIMEOUT, |_| {
            std::thread::sleep(Duration::from_secs(60));
            Ok(())
        });
        assert_eq!(outcome.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    #[test]
    fn slow_but_progressing_copy_does_not_time_out() {
        let outcome = run_with_stall_timeout(STALL_TIMEOUT, |copied| {
            for _ in 0..20 {
                std::thread::sleep(STALL_TIMEOUT / 5);
                copied.fetch_add(1, Relaxed);
            }
            Ok(())
        });
        outcome.unwrap();
    }

    #[test]
    fn corruption_marker_without_quarantine_copy_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let files = StorePaths::new(&dir.path().join("store")).unwrap();
        fs::create_dir_all(&files.root).unwrap();
        for copy_path in ["store.kept-1", "other.kept-1"] {
            fs::create_dir(dir.path().join(copy_path)).unwrap();
        }
        for (mark, known) in [
            ("store.kept-1", true),
            ("store.kept-2", false),
            ("other.kept-1", false),
            ("", false),
            ("..", false),
        ] {
            fs::write(files.corruption_marker_file(), mark).unwrap();
            assert_eq!(find_existing_copy(&files).is_some(), known, "{mark:?}");
        }
    }
}
