//! A look at a store's folder from outside, which changes nothing and waits for no lock.

use std::{
    io,
    path::{Path, PathBuf},
};

use crate::{
    files::{RunState, StorePaths},
    open::copies,
};

/// What is seen.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreInspection {
    /// There is a store.
    pub exists: bool,
    /// Damage was found and is not repaired.
    pub is_corrupt: bool,
    /// The last run closed it.
    pub closed_cleanly: bool,
    /// How many copies of a damaged store lie beside it.
    pub corrupt_copies: usize,
    /// What a restore is writing, or has left when it was killed.
    pub restore_dir: Option<PathBuf>,
}

/// Looks at a store's folder.
pub fn inspect_store(path: &Path) -> io::Result<StoreInspection> {
    let files = StorePaths::new(path)?;
    let state = RunState::read(&files);
    let restoring = files.restoring();
    Ok(StoreInspection {
        exists: files.sled_log().try_exists()?,
        is_corrupt: files.damaged_marker().try_exists()?,
        closed_cleanly: state.is_some_and(|state| state.clean),
        corrupt_copies: copies(&files).unwrap_or_default().len(),
        restore_dir: restoring.try_exists()?.then_some(restoring),
    })
}
