//! Records when the data directory was last restored from a backup, as the modification time of a
//! marker file. Earlier fills may have been announced, even if the directory does not show it.

use std::{
    fs::{self, File},
    io,
    path::Path,
};

use rustix::fs::{AtFlags, StatxFlags, statx};
use tidings_common::files;
use tidings_trading_common::timestamp;

const MARKER_FILE: &str = "restored";

/// Writes the marker if the journal is a copy, that is, if it was created after its last change.
pub(crate) fn record_if_copied(dir: &Path, journal: &File) -> io::Result<()> {
    // `Metadata::created` is not available with musl.
    let times = StatxFlags::BTIME | StatxFlags::MTIME;
    let is_copy = statx(journal, "", AtFlags::EMPTY_PATH, times).is_ok_and(|it| {
        StatxFlags::from_bits_retain(it.stx_mask).contains(times)
            && (it.stx_btime.tv_sec, it.stx_btime.tv_nsec)
                > (it.stx_mtime.tv_sec, it.stx_mtime.tv_nsec)
    });
    if is_copy {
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
