//! Records when the data directory was last restored from a backup, as the modification time of a
//! marker file. Earlier fills may have been announced, even if the directory does not show it.

use std::{
    fs::{self, File},
    io,
    path::Path,
};

use tidings_common::files;
use tidings_trading_common::timestamp;
use tidings_util::os;

const MARKER_FILE: &str = "restored";

/// Writes the marker if the journal is a copy, that is, if it was created after its last change.
pub(crate) fn record_if_copied(dir: &Path, journal: &File) -> io::Result<()> {
    let modified_at = journal.metadata()?.modified()?;
    if os::creation_time(journal).is_some_and(|created_at| created_at > modified_at) {
        files::write_atomic(&dir.join(MARKER_FILE), b"")?;
        tracing::info!("{} was restored from a copy", dir.display());
    }
    Ok(())
}

/// Returns the time of the last restore in Unix ms, or 0 if there was none.
pub(crate) fn read_restore_time(dir: &Path) -> io::Result<u64> {
    match fs::metadata(dir.join(MARKER_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        marker => Ok(timestamp::to_unix_ms(marker?.modified()?)),
    }
}
