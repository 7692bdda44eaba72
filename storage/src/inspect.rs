//! Read-only inspection of a store's directory, without taking its lock.

use std::{
    io,
    path::{Path, PathBuf},
};

use crate::{
    files::{LastRunState, StorePaths},
    open::list_saved_copies,
};

/// State of a store's directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreInspection {
    /// Whether the directory contains a store.
    pub exists: bool,
    /// Whether corruption was detected and has not been repaired.
    pub is_corrupt: bool,
    /// Whether the last run closed the store cleanly.
    pub closed_cleanly: bool,
    /// Number of saved copies of a corrupt store next to the directory.
    pub corrupt_copy_count: usize,
    /// Staging directory of a restore that is running or was interrupted.
    pub restore_staging_dir: Option<PathBuf>,
}

/// Inspects the store directory at `path`.
pub fn inspect_store(path: &Path) -> io::Result<StoreInspection> {
    let files = StorePaths::new(path)?;
    let state = LastRunState::read(&files);
    let restoring = files.restore_staging_dir();
    Ok(StoreInspection {
        exists: files.sled_log_file().try_exists()?,
        is_corrupt: files.corruption_marker_file().try_exists()?,
        closed_cleanly: state.is_some_and(|state| state.was_closed_cleanly),
        corrupt_copy_count: list_saved_copies(&files).unwrap_or_default().len(),
        restore_staging_dir: restoring.try_exists()?.then_some(restoring),
    })
}
