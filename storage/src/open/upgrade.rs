//! Upgrade of a store that has an earlier format.
//!
//! | module | what it is |
//! |---|---|
//! | `first` | format 1, where all tables were in sled, a row for a row |
//! | `second` | format 2, where what comes and goes was in journals |
//!
//! Format 3 lacks only the tables `cookie_secrets` and `versions`, and is opened in place.
//!
//! What changes is written beside the old store and synced; one rename says that it is whole; then its parts
//! take the places of the old ones, and a start that is cut short there is taken up by the next. Until that
//! rename the old store is as it was. A program that knows only earlier formats says from then on that it is
//! too old.

#[cfg(test)]
mod tests;
mod v1;
mod v2;

use std::fs;
use std::io;

use super::lock::wait_for_sled_unlock;
use crate::error::StoreError;
use crate::files::{
    StorePaths, create_private_dir, free_bytes, remove_dir_if_exists, sync_dir_contents,
    sync_parent_dir,
};
use crate::journal::{LoadError, RecoveryMode};
pub(super) use v2::remove_old_journals;

/// How much room new rows may take on the disk, as a multiple of their own length, while they are written.
const SPACE_AMPLIFICATION: u64 = 4;

/// Why a store was not upgraded.
#[derive(Debug)]
pub(super) enum UpgradeError {
    /// The old one is not as it was written, or cannot be read.
    ReadOld(LoadError),
    /// The new one cannot be written.
    WriteNew(StoreError),
}

impl From<StoreError> for UpgradeError {
    fn from(error: StoreError) -> Self {
        Self::WriteNew(error)
    }
}

impl From<io::Error> for UpgradeError {
    fn from(error: io::Error) -> Self {
        Self::WriteNew(error.into())
    }
}

/// The old store, and where the new one is written.
struct Migration<'a> {
    old: &'a sled::Db,
    from: &'a StorePaths,
    to: &'a StorePaths,
    /// Bytes that must stay free.
    min_free: u64,
    /// What is lived with.
    recovery_mode: RecoveryMode,
    /// Called as long as it gets on.
    on_progress: &'a dyn Fn(),
}

impl Migration<'_> {
    /// Whether there is room for rows of so many bytes.
    fn check_free_space(&self, bytes: usize) -> Result<(), StoreError> {
        let free = free_bytes(&self.to.root)?;
        let needed = self
            .min_free
            .saturating_add(SPACE_AMPLIFICATION * bytes as u64);
        match free < needed {
            true => Err(StoreError::DiskFull { free, needed }),
            false => Ok(()),
        }
    }
}

/// Writes the new store. `moves` is called as long as it gets on.
pub(super) fn upgrade(
    old: sled::Db,
    format: u64,
    files: &StorePaths,
    min_free: u64,
    recovery_mode: RecoveryMode,
    on_progress: &dyn Fn(),
) -> Result<(), UpgradeError> {
    tracing::info!(path = %files.root.display(), format, "the store is brought to today's format");
    let unfinished = StorePaths {
        root: files.upgrading(),
    };
    remove_dir_if_exists(&unfinished.root)?;
    create_private_dir(&unfinished.root)?;
    let migration = Migration {
        old: &old,
        from: files,
        to: &unfinished,
        min_free,
        recovery_mode,
        on_progress,
    };
    let copied = match format {
        1 => v1::migrate(&migration),
        _ => v2::migrate(&migration),
    };
    let copied = copied.and_then(|()| Ok(sync_sled(&unfinished)?));
    drop(old);
    if copied.is_err() {
        // What is left of it says what it is by its name, and goes before the next try.
        let _ = remove_dir_if_exists(&unfinished.root);
    }
    copied?;
    wait_for_sled_unlock(&files.sled_log())?;
    fs::rename(&unfinished.root, files.upgraded())?;
    sync_parent_dir(&files.upgraded())?;
    finish(files)?;
    Ok(remove_old_journals(files)?)
}

/// Waits until nobody writes to sled's files any more, and takes them to the disk.
pub(crate) fn sync_sled(files: &StorePaths) -> io::Result<()> {
    wait_for_sled_unlock(&files.sled_log())?;
    sync_dir_contents(&files.sled())
}

/// Puts the parts of a new store that is whole in the places of the old one's, if there is one.
pub(super) fn finish(files: &StorePaths) -> io::Result<()> {
    let parts = match fs::read_dir(files.upgraded()) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        parts => parts?,
    };
    for part in parts {
        let part = part?;
        let target = files.root.join(part.file_name());
        remove_dir_if_exists(&target)?;
        fs::rename(part.path(), &target)?;
        sync_parent_dir(&target)?;
    }
    fs::remove_dir(files.upgraded())?;
    sync_parent_dir(&files.upgraded())
}
