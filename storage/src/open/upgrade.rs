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

mod v1;
mod v2;
#[cfg(test)]
mod tests;

use std::fs;
use std::io;

use super::lock::freed;
use crate::error::StoreError;
use crate::files::{Files, free_bytes, make_folder, remove_folder, sync_all_in, sync_folder_of};
use crate::journal::{Flaw, Leniency};
pub(super) use v2::clear;

/// How much room new rows may take on the disk, as a multiple of their own length, while they are written.
const GROWTH: u64 = 4;

/// Why a store was not upgraded.
#[derive(Debug)]
pub(super) enum Failed {
    /// The old one is not as it was written, or cannot be read.
    Old(Flaw),
    /// The new one cannot be written.
    New(StoreError),
}

impl From<StoreError> for Failed {
    fn from(error: StoreError) -> Self {
        Self::New(error)
    }
}

impl From<io::Error> for Failed {
    fn from(error: io::Error) -> Self {
        Self::New(error.into())
    }
}

/// The old store, and where the new one is written.
struct Migration<'a> {
    old: &'a sled::Db,
    from: &'a Files,
    to: &'a Files,
    /// Bytes that must stay free.
    min_free: u64,
    /// What is lived with.
    leniency: Leniency,
    /// Called as long as it gets on.
    moves: &'a dyn Fn(),
}

impl Migration<'_> {
    /// Whether there is room for rows of so many bytes.
    fn check_room(&self, bytes: usize) -> Result<(), StoreError> {
        let free = free_bytes(&self.to.root)?;
        let needed = self.min_free.saturating_add(GROWTH * bytes as u64);
        match free < needed {
            true => Err(StoreError::Full { free, needed }),
            false => Ok(()),
        }
    }
}

/// Writes the new store. `moves` is called as long as it gets on.
pub(super) fn upgrade(
    old: sled::Db,
    format: u64,
    files: &Files,
    min_free: u64,
    leniency: Leniency,
    moves: &dyn Fn(),
) -> Result<(), Failed> {
    tracing::info!(path = %files.root.display(), format, "the store is brought to today's format");
    let unfinished = Files {
        root: files.upgrading(),
    };
    remove_folder(&unfinished.root)?;
    make_folder(&unfinished.root)?;
    let migration = Migration {
        old: &old,
        from: files,
        to: &unfinished,
        min_free,
        leniency,
        moves,
    };
    let copied = match format {
        1 => v1::copy(&migration),
        _ => v2::copy(&migration),
    };
    let copied = copied.and_then(|()| Ok(sync_sled(&unfinished)?));
    drop(old);
    if copied.is_err() {
        // What is left of it says what it is by its name, and goes before the next try.
        let _ = remove_folder(&unfinished.root);
    }
    copied?;
    freed(&files.sled_log())?;
    fs::rename(&unfinished.root, files.upgraded())?;
    sync_folder_of(&files.upgraded())?;
    finish(files)?;
    Ok(clear(files)?)
}

/// Waits until nobody writes to sled's files any more, and takes them to the disk.
pub(crate) fn sync_sled(files: &Files) -> io::Result<()> {
    freed(&files.sled_log())?;
    sync_all_in(&files.sled())
}

/// Puts the parts of a new store that is whole in the places of the old one's, if there is one.
pub(super) fn finish(files: &Files) -> io::Result<()> {
    let parts = match fs::read_dir(files.upgraded()) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        parts => parts?,
    };
    for part in parts {
        let part = part?;
        let place = files.root.join(part.file_name());
        remove_folder(&place)?;
        fs::rename(part.path(), &place)?;
        sync_folder_of(&place)?;
    }
    fs::remove_dir(files.upgraded())?;
    sync_folder_of(&files.upgraded())
}
