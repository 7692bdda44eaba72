//! Crash-safe helpers for small files: atomic replacement and append-only JSON lines.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, BufRead, BufReader, Write},
    os::unix::fs::OpenOptionsExt,
    path::Path,
};

use serde::{Serialize, de::DeserializeOwned};

/// Reads a file. Returns `None` if it does not exist.
pub(crate) fn read_if_exists(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some),
    }
}

/// Atomically and durably replaces a file. Only the owner can read it.
pub(crate) fn write_atomic(path: &Path, content: &[u8]) -> io::Result<()> {
    let new = path.with_extension("new");
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600);
    let mut file = options.open(&new)?;
    file.write_all(content)?;
    file.sync_all()?;
    fs::rename(&new, path)?;
    sync_dir(path.parent().unwrap_or(Path::new(".")))
}

/// Fsyncs a directory, which makes the creation, renaming or removal of its files durable.
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Appends one line of JSON per value, and fsyncs. Each line starts with a newline, so a line torn
/// by a crash does not corrupt the next.
pub(crate) fn append_json_lines<T: Serialize>(
    path: &Path,
    values: impl IntoIterator<Item = T>,
) -> io::Result<()> {
    let mut lines = Vec::new();
    for value in values {
        lines.push(b'\n');
        serde_json::to_writer(&mut lines, &value)?;
    }
    if lines.is_empty() {
        return Ok(());
    }
    let mut options = OpenOptions::new();
    let mut file = options.create(true).append(true).mode(0o600).open(path)?;
    let length = file.metadata()?.len();
    let written = file.write_all(&lines).and_then(|()| file.sync_all());
    // Roll back, since the caller will append the values again.
    written.inspect_err(|_| drop(file.set_len(length)))?;
    match length {
        0 => sync_dir(path.parent().unwrap_or(Path::new("."))),
        _ => Ok(()),
    }
}

/// Visits the values written by [`append_json_lines`], skipping torn lines.
pub(crate) fn read_json_lines<T: DeserializeOwned>(
    path: &Path,
    mut visit: impl FnMut(T),
) -> io::Result<()> {
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        opened => opened?,
    };
    for line in BufReader::new(file).split(b'\n') {
        if let Ok(value) = serde_json::from_slice(&line?) {
            visit(value);
        }
    }
    Ok(())
}

/// Durably removes a file, if it exists.
pub(crate) fn remove_if_exists(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| sync_dir(path.parent().unwrap_or(Path::new(".")))),
    }
}
