//! Fixtures and file operations, without calls to other programs.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

/// Returns the path of a file that an earlier release wrote.
pub fn released_path(release: &str, file: &str) -> PathBuf {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../released");
    dir.join(release).join(file)
}

/// Unpacks a `.tar.gz` file into `dir`.
pub fn unpack(archive: &Path, dir: &Path) {
    let file = File::open(archive).expect("failed to open the archive");
    let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(file));
    archive.unpack(dir).expect("failed to unpack the archive");
}

/// Copies a directory with its contents. `to` is the path of the copy.
pub fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir(to).expect("failed to create the copy");
    for entry in fs::read_dir(from).expect("failed to open the directory") {
        let entry = entry.expect("failed to read the directory");
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            copy_dir(&from, &to);
        } else {
            fs::copy(from, to).expect("failed to copy a file");
        }
    }
}

/// Creates a named pipe, which blocks whoever opens it, as a hung disk would.
#[cfg(not(target_os = "macos"))]
pub fn create_fifo(path: &Path) {
    use rustix::fs::{CWD, Mode, mkfifoat};
    mkfifoat(CWD, path, Mode::RWXU).expect("failed to create a FIFO");
}

/// Creates a named pipe on macOS, where rustix has no `mkfifoat`.
#[cfg(target_os = "macos")]
pub fn create_fifo(path: &Path) {
    let status = std::process::Command::new("mkfifo").arg(path).status();
    assert!(status.expect("failed to run mkfifo").success());
}
