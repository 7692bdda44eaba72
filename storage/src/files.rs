//! The small files beside sled. sled's flush does not fsync, so what must survive a power cut the
//! moment it is answered is written here: to a new file, fsynced, renamed over the old one, and the
//! folder fsynced.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use crate::{codec::corrupt_row, error::StoreError};

/// Where things are inside a store's folder.
#[derive(Debug, Clone)]
pub(crate) struct StorePaths {
    pub(crate) root: PathBuf,
}

impl StorePaths {
    /// Absolute and without a slash at its end, so that there is a parent and a name to add to.
    pub(crate) fn new(root: &Path) -> io::Result<Self> {
        let root = std::path::absolute(root)?.components().collect();
        Ok(StorePaths { root })
    }

    pub(crate) fn sled(&self) -> PathBuf {
        self.root.join("sled")
    }

    /// sled's log, the one file it cannot do without.
    pub(crate) fn sled_log(&self) -> PathBuf {
        self.root.join("sled/db")
    }

    /// The journal of recoverable rooms.
    pub(crate) fn history(&self) -> PathBuf {
        self.root.join("history")
    }

    pub(crate) fn state(&self) -> PathBuf {
        self.root.join("state")
    }

    pub(crate) fn lock(&self) -> PathBuf {
        self.root.join("lock")
    }

    pub(crate) fn damaged_marker(&self) -> PathBuf {
        self.root.join("damaged")
    }

    /// Where a store of an earlier format is written anew, and its name once it is whole.
    pub(crate) fn upgrading(&self) -> PathBuf {
        self.root.join("upgrading")
    }

    pub(crate) fn upgraded(&self) -> PathBuf {
        self.root.join("upgraded")
    }

    /// Where a restore writes until the store is whole.
    pub(crate) fn restoring(&self) -> PathBuf {
        self.sibling(".restoring")
    }

    /// What lies beside the folder, with this ending to its name.
    pub(crate) fn sibling(&self, suffix: &str) -> PathBuf {
        let mut name = self.root.as_os_str().to_owned();
        name.push(suffix);
        PathBuf::from(name)
    }

    /// Present from a start after which rows may be missing until a slot table takes account of it,
    /// however many starts lie between.
    pub(crate) fn possible_loss_marker(&self) -> PathBuf {
        self.root.join("unproved")
    }
}

/// What is known of the last run, in `state`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RunState {
    /// Kernel boot id under which the store was last opened; empty if it could not be read.
    pub(crate) boot_id: String,
    /// Whether it was closed after that.
    pub(crate) clean: bool,
}

impl RunState {
    /// `None` if there is no such file or it does not read as one: then nothing is claimed.
    pub(crate) fn read(paths: &StorePaths) -> Option<RunState> {
        Self::parse(&fs::read_to_string(paths.state()).ok()?)
    }

    fn parse(text: &str) -> Option<RunState> {
        let (boot_id, status) = text.strip_prefix("tidings-store 1\n")?.split_once('\n')?;
        Some(RunState {
            boot_id: boot_id.to_owned(),
            clean: status == "clean\n",
        })
    }

    /// Notes that this run of the machine has the store open, or has closed it.
    pub(crate) fn write(paths: &StorePaths, clean: bool) -> io::Result<()> {
        let status = if clean { "clean" } else { "open" };
        let text = format!("tidings-store 1\n{}\n{status}\n", boot_id());
        write_atomically(&paths.state(), text.as_bytes())
    }
}

/// Names this run of the machine; empty where the kernel does not say.
pub(crate) fn boot_id() -> String {
    let id = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    id.trim().to_owned()
}

/// A small file that is written whole, with what shows later that it still is.
pub(crate) struct ChecksummedFile {
    name: &'static str,
    /// Begins it, so that a file of something else is not taken for it.
    magic: &'static [u8; 8],
    description: &'static str,
}

pub(crate) const SLOTS_FILE: ChecksummedFile = ChecksummedFile {
    name: "slots",
    magic: b"tdslots1",
    description: "slot table",
};

pub(crate) const ROSTER_FILE: ChecksummedFile = ChecksummedFile {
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
            return Err(corrupt_row(
                description,
                format!("it does not begin like a {description}"),
            ));
        };
        if u64::from_be_bytes(*sum) != checksum(content) {
            return Err(corrupt_row(
                description,
                "its checksum does not match".to_owned(),
            ));
        }
        Ok(content)
    }

    /// The old file stays whole when a write fails, but whether the new one took its place is unknown.
    fn io_error(&self, operation: &str, error: &io::Error) -> StoreError {
        StoreError::failed(format!(
            "cannot {operation} the {}: {error}",
            self.description
        ))
    }
}

/// Writes the slot table. With it the log's owner has taken account of what the open report said.
pub(crate) fn write_slots(paths: &StorePaths, table: &[u8]) -> Result<(), StoreError> {
    SLOTS_FILE.write(paths, table)?;
    remove_durably(&paths.possible_loss_marker())
        .map_err(|error| SLOTS_FILE.io_error("write", &error))
}

/// Removes a file for good, if it is there.
pub(crate) fn remove_durably(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Ok(()) => sync_parent_dir(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// FNV-1a, 64 bits: enough to notice a damaged disk, which is all it is for.
fn checksum(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |sum, byte| {
        (sum ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

/// Puts `bytes` in the place of `path` so that after a power cut it holds the old or the new bytes
/// whole, and after the return the new ones.
pub(crate) fn write_atomically(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let new = path.with_extension("new");
    let mut file = File::create(&new)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(&new, path)?;
    sync_parent_dir(path)
}

/// Makes a folder, and those above it that are missing, for this user alone: it will hold session
/// ids and password hashes. One that exists keeps the mode that its owner gave it.
pub(crate) fn create_private_dir(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
}

/// Removes a folder, if it is there.
pub(crate) fn remove_dir_if_exists(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Makes what was created, renamed or removed in a file's folder survive a power cut.
pub(crate) fn sync_parent_dir(path: &Path) -> io::Result<()> {
    File::open(path.parent().unwrap_or(path))?.sync_all()
}

/// Takes all files of a folder to the disk, and that they are there.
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

/// Bytes that this process may still write to the disk that holds `path`.
pub(crate) fn free_bytes(path: &Path) -> io::Result<u64> {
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
            let _ = SLOTS_FILE.parse(&bytes);
            let bytes = [&SLOTS_FILE.magic[..], &bytes].concat();
            let _ = SLOTS_FILE.parse(&bytes);
            let _ = RunState::parse(&String::from_utf8_lossy(&bytes));
        }
    }

    fn paths() -> (tempfile::TempDir, StorePaths) {
        let dir = tempfile::tempdir().unwrap();
        let paths = StorePaths::new(dir.path()).unwrap();
        (dir, paths)
    }

    #[test]
    fn slot_table_round_trips_and_detects_corruption() {
        let (dir, paths) = paths();
        let path = dir.path().join("slots");
        assert_eq!(SLOTS_FILE.read(&paths), Ok(None));
        write_slots(&paths, b"first").unwrap();
        write_slots(&paths, b"second").unwrap();
        // One that was half written does not hide it.
        fs::write(path.with_extension("new"), b"tdslo").unwrap();
        assert_eq!(SLOTS_FILE.read(&paths), Ok(Some(b"second".to_vec())));

        let mut changed = fs::read(&path).unwrap();
        *changed.last_mut().unwrap() ^= 1;
        for bytes in [&changed[..], b""] {
            fs::write(&path, bytes).unwrap();
            let read = SLOTS_FILE.read(&paths);
            let tree = "slot table";
            assert!(matches!(read, Err(StoreError::CorruptRow { tree: it, .. }) if it == tree));
        }
    }

    #[test]
    fn run_state_round_trips_and_ignores_garbage() {
        let (_dir, paths) = paths();
        assert_eq!(RunState::read(&paths), None);
        for clean in [false, true] {
            RunState::write(&paths, clean).unwrap();
            let boot_id = boot_id();
            assert_eq!(RunState::read(&paths), Some(RunState { boot_id, clean }));
        }
        fs::write(paths.state(), "clean\n").unwrap();
        assert_eq!(RunState::read(&paths), None);
    }
}
