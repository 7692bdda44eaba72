//! Helpers for owner-only files, durable changes, and files that may be missing.

use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::Path,
};

/// Maps a `NotFound` error to `Ok(None)`.
pub fn ignore_not_found<T>(found: io::Result<T>) -> io::Result<Option<T>> {
    match found {
        Ok(found) => Ok(Some(found)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Durably creates a directory and its parents with mode 0700, unless it exists.
pub fn create_private_dir(path: &Path) -> io::Result<()> {
    create_dir_with_mode(path, 0o700)
}

/// Durably creates a directory and its parents with the default mode, unless it exists.
pub fn create_dir_durably(path: &Path) -> io::Result<()> {
    create_dir_with_mode(path, 0o777)
}

fn create_dir_with_mode(path: &Path, mode: u32) -> io::Result<()> {
    let is_missing = |dir: &&Path| !dir.as_os_str().is_empty() && !dir.exists();
    let missing: Vec<_> = path.ancestors().take_while(is_missing).collect();
    DirBuilder::new().recursive(true).mode(mode).create(path)?;
    for dir in missing {
        match sync_parent_dir(dir) {
            // A parent that is writable but not readable cannot be synced.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            synced => synced?,
        }
    }
    Ok(())
}

/// Creates a file with mode 0600. Fails if it exists.
pub fn create_private_file(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true).mode(0o600).open(path)
}

/// Renames `new` over `old` and syncs the directory. After a power failure, one of the two is
/// intact.
pub fn rename_durably(new: &Path, old: &Path) -> io::Result<()> {
    fs::rename(new, old)?;
    sync_parent_dir(old)
}

/// Reads a file. Returns `None` if it does not exist.
pub fn read_if_exists(path: &Path) -> io::Result<Option<Vec<u8>>> {
    ignore_not_found(fs::read(path))
}

/// Replaces a file with one that only its owner can read. After a power loss it holds the old or
/// the new content, and always the new once this has returned.
pub fn write_atomic(path: &Path, content: &[u8]) -> io::Result<()> {
    write_atomic_with_mode(path, content, 0o600)
}

/// Like [`write_atomic`], with other permissions. The umask applies.
pub fn write_atomic_with_mode(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    // Backups skip files with this extension.
    let new = path.with_extension("new");
    let mut file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(mode)
        .open(&new)?;
    file.write_all(content)?;
    file.sync_all()?;
    rename_durably(&new, path)
}

/// Durably removes a file, if it exists.
pub fn remove_if_exists(path: &Path) -> io::Result<()> {
    ignore_not_found(fs::remove_file(path))?.map_or(Ok(()), |()| sync_parent_dir(path))
}

/// Removes a directory with its contents, if it exists.
pub fn remove_dir_if_exists(path: &Path) -> io::Result<()> {
    ignore_not_found(fs::remove_dir_all(path)).map(drop)
}

/// Fsyncs a directory, which makes the creation, renaming or removal of its files durable.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Fsyncs the directory that contains `path`.
pub fn sync_parent_dir(path: &Path) -> io::Result<()> {
    let dir = path.parent().filter(|it| !it.as_os_str().is_empty());
    sync_dir(dir.unwrap_or(Path::new(".")))
}
