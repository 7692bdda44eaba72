//! Migrates a store of an earlier format to the current one.
//!
//! | module | source format |
//! |---|---|
//! | `v1` | format 1: all tables in sled, one sled row per row |
//! | `v2` | format 2: short-lived rows in journals |
//!
//! Formats 3 to 5 are opened in place. Format 5 lacks only the journal's tails, format 4 also the
//! claims of sessions, and format 3 also the tables `cookie_secrets` and `versions`.
//!
//! The new files are written next to the old ones and synced, and one rename commits the migration.
//! They then replace the old files; if that is interrupted, the next start completes it. Before the
//! rename the old store is unchanged. After it, older releases reject the store as too new.

#[cfg(test)]
mod tests;
mod v1;
mod v2;

use std::{fs, io};

use tidings_util::files::{create_private_dir, remove_dir_if_exists, sync_parent_dir};

use super::lock::wait_for_sled_unlock;
use crate::{
    error::StoreError,
    files::{StorePaths, free_disk_bytes, sync_dir_contents},
    journal::{LoadError, RecoveryMode},
};
pub(super) use v2::remove_old_journals;

/// Peak disk usage of migrated rows, as a multiple of their size.
const PEAK_DISK_USAGE_FACTOR: u64 = 4;

/// Error migrating a store.
#[derive(Debug)]
pub(super) enum UpgradeError {
    /// The old store is corrupt or unreadable.
    ReadOldStore(LoadError),
    /// The new store cannot be written.
    WriteNewStore(StoreError),
}

impl From<StoreError> for UpgradeError {
    fn from(error: StoreError) -> Self {
        Self::WriteNewStore(error)
    }
}

impl From<io::Error> for UpgradeError {
    fn from(error: io::Error) -> Self {
        Self::WriteNewStore(error.into())
    }
}

/// Source and destination of a migration.
struct Migration<'a> {
    old_db: &'a sled::Db,
    source_paths: &'a StorePaths,
    target_paths: &'a StorePaths,
    /// Bytes that must stay free.
    min_free_bytes: u64,
    /// The kind of journal damage to tolerate.
    recovery_mode: RecoveryMode,
    /// Called periodically as the migration advances.
    on_progress: &'a dyn Fn(),
}

impl Migration<'_> {
    /// Checks that there is enough disk space for `bytes` of rows.
    fn check_free_space(&self, bytes: usize) -> Result<(), StoreError> {
        let free = free_disk_bytes(&self.target_paths.root)?;
        let needed = self
            .min_free_bytes
            .saturating_add(PEAK_DISK_USAGE_FACTOR * bytes as u64);
        match free < needed {
            true => Err(StoreError::DiskFull { free, needed }),
            false => Ok(()),
        }
    }
}

/// Migrates the store to the current format. Calls `on_progress` as it advances.
pub(super) fn upgrade_store_format(
    old: sled::Db,
    format: u64,
    files: &StorePaths,
    min_free_bytes: u64,
    recovery_mode: RecoveryMode,
    on_progress: &dyn Fn(),
) -> Result<(), UpgradeError> {
    tracing::info!(path = %files.root.display(), format, "upgrading the store to the current format");
    let unfinished = StorePaths {
        root: files.upgrade_staging_dir(),
    };
    remove_dir_if_exists(&unfinished.root)?;
    create_private_dir(&unfinished.root)?;
    let migration = Migration {
        old_db: &old,
        source_paths: files,
        target_paths: &unfinished,
        min_free_bytes,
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
        // Any leftover is recognizable by its name, and is removed before the next attempt.
        let _ = remove_dir_if_exists(&unfinished.root);
    }
    copied?;
    wait_for_sled_unlock(&files.sled_log_file())?;
    fs::rename(&unfinished.root, files.finished_upgrade_dir())?;
    sync_parent_dir(&files.finished_upgrade_dir())?;
    install_upgraded_files(files)?;
    Ok(remove_old_journals(files)?)
}

/// Waits until sled has released its files, then syncs them.
pub(crate) fn sync_sled(files: &StorePaths) -> io::Result<()> {
    wait_for_sled_unlock(&files.sled_log_file())?;
    sync_dir_contents(&files.sled_dir())
}

/// Moves the files of a committed migration into place, if there is one.
pub(super) fn install_upgraded_files(files: &StorePaths) -> io::Result<()> {
    let parts = match fs::read_dir(files.finished_upgrade_dir()) {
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
    fs::remove_dir(files.finished_upgrade_dir())?;
    sync_parent_dir(&files.finished_upgrade_dir())
}
