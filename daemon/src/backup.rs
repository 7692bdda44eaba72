//! Files in the data directory that a backup includes in addition to the store.
//!
//! These are the ACME account and certificates, because CAs limit how many they issue per week. All
//! other files are recreated at startup.

use std::{
    fs,
    io::{self, Write},
    path::Path,
};

use tidings_common::files::{self, ignore_not_found};

/// Subdirectory of the data directory that holds the ACME state.
pub const ACME_DIR: &str = "acme";

/// Store key of the node's id in the recovery history. A restore omits it, so that the node picks a
/// new id.
pub use tidings_dataplane::recovery::store_adapter::NODE_ID_KEY;

/// Reads the files that a backup includes besides the store (the ACME state). Returns each file's
/// name in the backup and its contents.
pub fn read_acme_files(data_dir: &Path) -> io::Result<Vec<(String, Vec<u8>)>> {
    let mut extra_files = Vec::new();
    let entries = ignore_not_found(fs::read_dir(data_dir.join(ACME_DIR)))?;
    for entry in entries.into_iter().flatten() {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        // Skip temporary files that are about to be renamed.
        if entry.file_type()?.is_file() && !name.ends_with(".new") {
            extra_files.push((format!("{ACME_DIR}/{name}"), fs::read(entry.path())?));
        }
    }
    extra_files.sort();
    Ok(extra_files)
}

/// Writes a backup's extra files into `data_dir`, skipping unknown names.
pub fn restore_acme_files(data_dir: &Path, extra_files: &[(String, Vec<u8>)]) -> io::Result<()> {
    for (name, content) in extra_files {
        let Some((ACME_DIR, file)) = name.split_once('/') else {
            continue;
        };
        let dir = data_dir.join(ACME_DIR);
        files::create_private_dir(&dir)?;
        let mut out = files::create_private_file(&dir.join(file))?;
        out.write_all(content)?;
        out.sync_all()?;
        files::sync_dir(&dir)?;
    }
    Ok(())
}
