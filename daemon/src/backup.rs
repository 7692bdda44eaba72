//! What of a data folder belongs into a backup beside its store.
//!
//! Certificates that a CA issued, and the account with it, are worth keeping: a CA gives only so many
//! in a week. Everything else in the folder is made anew at each start.

use std::{
    fs,
    io::{self, Write},
    path::Path,
};

use crate::files::{self, ignore_not_found};

/// The folder in the data folder that is kept.
pub const ACME_DIR: &str = "acme";

/// The value in the store that a restored node must not have: its id in the history of recoverable
/// rooms. Without one a node takes a new one.
pub use crate::recovery::store_adapter::NODE_ID_KEY;

/// Files of the data folder, by their names in a backup.
pub fn read_extra_files(data_dir: &Path) -> io::Result<Vec<(String, Vec<u8>)>> {
    let mut extra_files = Vec::new();
    let entries = ignore_not_found(fs::read_dir(data_dir.join(ACME_DIR)))?;
    for entry in entries.into_iter().flatten() {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        // What is half written ends so; it is replaced in a moment.
        if entry.file_type()?.is_file() && !name.ends_with(".new") {
            extra_files.push((format!("{ACME_DIR}/{name}"), fs::read(entry.path())?));
        }
    }
    extra_files.sort();
    Ok(extra_files)
}

/// Writes such files where they were. Names that are not ours are passed over.
pub fn restore_extra_files(data_dir: &Path, extra_files: &[(String, Vec<u8>)]) -> io::Result<()> {
    for (name, content) in extra_files {
        let Some((ACME_DIR, file)) = name.split_once('/') else {
            continue;
        };
        let dir = data_dir.join(ACME_DIR);
        files::create_private_dir(&dir)?;
        let mut out = files::create_private(&dir.join(file))?;
        out.write_all(content)?;
        out.sync_all()?;
    }
    Ok(())
}
