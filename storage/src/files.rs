//! The store's directory layout, and its small side files.
//!
//! sled's flush does not fsync, so data that must survive a power loss as soon as the call returns
//! goes into side files. Each is replaced atomically: write a new file, fsync it, rename it over
//! the old one, and fsync the directory.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use tidings_util::files::{remove_if_exists, sync_parent_dir, write_atomic_with_mode};

use crate::{codec::corrupt_row_error, error::StoreError};

/// Paths of the files in a store's directory.
#[derive(Debug, Clone)]
pub(crate) struct StorePaths {
    pub(crate) root: PathBuf,
}

impl StorePaths {
    /// Makes `root` absolute and strips any trailing slash, so that it has a parent and a name to
    /// derive siblings from.
    pub(crate) fn new(root: &Path) -> io::Result<Self> {
        let root = std::path::absolute(root)?.components().collect();
        Ok(StorePaths { root })
    }

    pub(crate) fn sled_dir(&self) -> PathBuf {
        self.root.join("sled")
    }

    /// Path of sled's log.
    pub(crate) fn sled_log_file(&self) -> PathBuf {
        self.root.join("sled/db")
    }

    /// Path of the directory in which sled stores large pages, one file each.
    pub(crate) fn sled_blob_dir(&self) -> PathBuf {
        self.root.join("sled/blobs")
    }

    pub(crate) fn sled_blob_file(&self, id: u64) -> PathBuf {
        self.sled_blob_dir().join(id.to_string())
    }

    /// Path of the record of how much of sled's log is synced. sled itself ignores it.
    pub(crate) fn sled_synced_length_file(&self) -> PathBuf {
        self.root.join("sled/synced")
    }

    /// Path of the history journal's directory.
    pub(crate) fn history_dir(&self) -> PathBuf {
        self.root.join("history")
    }

    pub(crate) fn last_run_state_file(&self) -> PathBuf {
        self.root.join("state")
    }

    pub(crate) fn lock_file(&self) -> PathBuf {
        self.root.join("lock")
    }

    pub(crate) fn corruption_marker_file(&self) -> PathBuf {
        self.root.join("damaged")
    }

    /// Path of the directory in which an old store is migrated. It is renamed to `upgraded` once
    /// complete.
    pub(crate) fn upgrade_staging_dir(&self) -> PathBuf {
        self.root.join("upgrading")
    }

    pub(crate) fn finished_upgrade_dir(&self) -> PathBuf {
        self.root.join("upgraded")
    }

    /// Staging directory of a restore.
    pub(crate) fn restore_staging_dir(&self) -> PathBuf {
        self.sibling_with_suffix(".restoring")
    }

    /// Returns the store's path with `suffix` appended to its name.
    pub(crate) fn sibling_with_suffix(&self, suffix: &str) -> PathBuf {
        let mut name = self.root.as_os_str().to_owned();
        name.push(suffix);
        PathBuf::from(name)
    }

    /// Path of the marker that rows may have been lost. It stays across restarts until a slot table
    /// that accounts for the loss is written.
    pub(crate) fn possible_data_loss_marker(&self) -> PathBuf {
        self.root.join("unproved")
    }
}

/// How the last run ended, as recorded in the file `state`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LastRunState {
    /// Kernel boot id under which the store was last opened; empty if it could not be read.
    pub(crate) boot_id: String,
    /// Whether that run of the process closed the store cleanly.
    pub(crate) was_closed_cleanly: bool,
}

impl LastRunState {
    /// Reads the state. Returns `None` if the file is missing or malformed.
    pub(crate) fn read(paths: &StorePaths) -> Option<LastRunState> {
        Self::parse(&fs::read_to_string(paths.last_run_state_file()).ok()?)
    }

    fn parse(text: &str) -> Option<LastRunState> {
        let (boot_id, status) = text.strip_prefix("tidings-store 1\n")?.split_once('\n')?;
        Some(LastRunState {
            boot_id: boot_id.to_owned(),
            was_closed_cleanly: status == "clean\n",
        })
    }

    /// Records the current boot id, and whether the store is open or closed cleanly.
    pub(crate) fn write(paths: &StorePaths, clean: bool) -> io::Result<()> {
        let status = if clean { "clean" } else { "open" };
        let text = format!("tidings-store 1\n{}\n{status}\n", read_kernel_boot_id());
        write_atomically(&paths.last_run_state_file(), text.as_bytes())
    }
}

/// Returns the kernel's boot id, or an empty string if it is unavailable.
pub(crate) fn read_kernel_boot_id() -> String {
    tidings_util::os::boot_id().unwrap_or_default()
}

/// A small file that is replaced atomically and protected by a checksum.
pub(crate) struct ChecksummedFile {
    name: &'static str,
    /// First bytes of the file, which identify its type.
    magic: &'static [u8; 8],
    description: &'static str,
}

pub(crate) const SLOT_TABLE_FILE: ChecksummedFile = ChecksummedFile {
    name: "slots",
    magic: b"tdslots1",
    description: "slot table",
};

pub(crate) const NODE_ROSTER_FILE: ChecksummedFile = ChecksummedFile {
    name: "roster",
    magic: b"tdroste1",
    description: "roster",
};

impl ChecksummedFile {
    pub(crate) fn write(&self, paths: &StorePaths, content: &[u8]) -> Result<(), StoreError> {
        let sum = checksum(content).to_be_bytes();
        let bytes = [&self.magic[..], &sum, content].concat();
        write_atomically(&paths.root.join(self.name), &bytes)
            .map_err(|error| self.io_error("write", &error))
    }

    pub(crate) fn read(&self, paths: &StorePaths) -> Result<Option<Vec<u8>>, StoreError> {
        match fs::read(paths.root.join(self.name)) {
            Ok(bytes) => self.parse(&bytes).map(|content| Some(content.to_vec())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(self.io_error("read", &error)),
        }
    }

    fn parse<'a>(&self, bytes: &'a [u8]) -> Result<&'a [u8], StoreError> {
        let description = self.description;
        let rest = bytes.strip_prefix(self.magic);
        let Some((sum, content)) = rest.and_then(<[u8]>::split_first_chunk::<8>) else {
            return Err(corrupt_row_error(
                description,
                format!("the file is not a {description}"),
            ));
        };
        if u64::from_be_bytes(*sum) != checksum(content) {
            return Err(corrupt_row_error(
                description,
                "checksum mismatch".to_owned(),
            ));
        }
        Ok(content)
    }

    /// Builds the error for a failed read or write. After a failed write the file is intact, but
    /// may hold the old or the new content.
    fn io_error(&self, operation: &str, error: &io::Error) -> StoreError {
        StoreError::failed(format!(
            "cannot {operation} the {}: {error}",
            self.description
        ))
    }
}

/// Writes the slot table file, and removes the marker of possible data loss: a slot table written
/// after opening accounts for any loss that the `OpenReport` showed.
pub(crate) fn write_slot_table(paths: &StorePaths, table: &[u8]) -> Result<(), StoreError> {
    SLOT_TABLE_FILE.write(paths, table)?;
    remove_if_exists(&paths.possible_data_loss_marker())
        .map_err(|error| SLOT_TABLE_FILE.io_error("write", &error))
}

/// Returns the 64-bit FNV-1a hash, which is enough to detect disk corruption.
fn checksum(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |sum, byte| {
        (sum ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

/// Replaces a side file. Like sled's files, it relies on its directory for privacy.
pub(crate) fn write_atomically(path: &Path, bytes: &[u8]) -> io::Result<()> {
    write_atomic_with_mode(path, bytes, 0o666)
}

/// Syncs all files in a directory, the directory itself, and its parent.
pub(crate) fn sync_dir_contents(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_file() {
            File::open(path)?.sync_all()?;
        }
    }
    File::open(dir)?.sync_all()?;
    sync_parent_dir(dir)
}

/// Returns the bytes available to this process on the file system that holds `path`.
pub(crate) fn free_disk_bytes(path: &Path) -> io::Result<u64> {
    let disk = rustix::fs::statvfs(path)?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, proptest};

    use super::*;

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..48)) {
            let _ = SLOT_TABLE_FILE.parse(&bytes);
            let bytes = [&SLOT_TABLE_FILE.magic[..], &bytes].concat();
            let _ = SLOT_TABLE_FILE.parse(&bytes);
            let _ = LastRunState::parse(&String::from_utf8_lossy(&bytes));
        }
    }

    fn temp_store_paths() -> (tempfile::TempDir, StorePaths) {
        let dir = tempfile::tempdir().unwrap();
        let paths = StorePaths::new(dir.path()).unwrap();
        (dir, paths)
    }

    #[test]
    fn slot_table_round_trips_and_detects_corruption() {
        let (dir, paths) = temp_store_paths();
        let path = dir.path().join("slots");
        assert_eq!(SLOT_TABLE_FILE.read(&paths), Ok(None));
        write_slot_table(&paths, b"first").unwrap();
        write_slot_table(&paths, b"second").unwrap();
        // A partially written temporary file is ignored.
        fs::write(path.with_extension("new"), b"tdslo").unwrap();
        assert_eq!(SLOT_TABLE_FILE.read(&paths), Ok(Some(b"second".to_vec())));

        let mut changed = fs::read(&path).unwrap();
        *changed.last_mut().unwrap() ^= 1;
        for bytes in [&changed[..], b""] {
            fs::write(&path, bytes).unwrap();
            let read = SLOT_TABLE_FILE.read(&paths);
            let tree = "slot table";
            assert!(matches!(read, Err(StoreError::CorruptRow { tree: it, .. }) if it == tree));
        }
    }

    #[test]
    fn run_state_round_trips_and_ignores_garbage() {
        let (_dir, paths) = temp_store_paths();
        assert_eq!(LastRunState::read(&paths), None);
        for was_closed_cleanly in [false, true] {
            LastRunState::write(&paths, was_closed_cleanly).unwrap();
            let boot_id = read_kernel_boot_id();
            assert_eq!(
                LastRunState::read(&paths),
                Some(LastRunState {
                    boot_id,
                    was_closed_cleanly
                })
            );
        }
        fs::write(paths.last_run_state_file(), "clean\n").unwrap();
        assert_eq!(LastRunState::read(&paths), None);
    }
}
