//! Small files that are written whole: after a crash each has its new content, or the old one.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, BufRead, BufReader, Write},
    os::unix::fs::OpenOptionsExt,
    path::Path,
};

use serde::{Serialize, de::DeserializeOwned};

/// What a file has; none, if it is not there.
pub(crate) fn read_if_exists(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some),
    }
}

/// Has a file on the disk with this content. Nobody else can read it.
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

/// Has the names in a folder on the disk: a file is there once its name is.
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Appends a line of JSON for each value, and waits for the disk. A line that a crash has cut short
/// stays alone.
pub(crate) fn append_lines<T: Serialize>(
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
    // The caller will append them again.
    written.inspect_err(|_| drop(file.set_len(length)))?;
    match length {
        0 => sync_dir(path.parent().unwrap_or(Path::new("."))),
        _ => Ok(()),
    }
}

/// Visits the values that [`append_lines`] has written.
pub(crate) fn read_lines<T: DeserializeOwned>(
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

/// Removes a file, if it is there, and waits for the disk.
pub(crate) fn remove_if_exists(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| sync_dir(path.parent().unwrap_or(Path::new(".")))),
    }
}
