//! Crash-safe, append-only files of JSON lines.

use std::{
    fs::{File, OpenOptions},
    io::{self, BufRead, BufReader, Write},
    os::unix::fs::OpenOptionsExt,
    path::Path,
};

use serde::{Serialize, de::DeserializeOwned};
use tidings_common::files::sync_parent_dir;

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
        0 => sync_parent_dir(path),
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
