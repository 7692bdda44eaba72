//! Finds the programs that Cargo has built.
//!
//! Cargo builds a package's programs before its integration tests, which is why those of
//! `cargo test --workspace` are in `daemon` and `trading`.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::SystemTime;
use std::{env, fs};

/// Variable for a directory whose programs replace Cargo's. `tests/run --release` sets it.
const PROGRAMS_VAR: &str = "RELEASED_PROGRAMS";

/// Returns the path of a program of this workspace.
pub fn program_path(name: &str) -> PathBuf {
    if let Some(dir) = env::var_os(PROGRAMS_VAR).filter(|_| name.starts_with("tidings")) {
        return Path::new(&dir).join(name);
    }
    // Cargo sets this only for the programs of the test's own package.
    if let Some(path) = env::var_os(format!("CARGO_BIN_EXE_{name}")) {
        return path.into();
    }
    let test = env::current_exe().expect("the running test has a path");
    // A test is in `PROFILE/build/PACKAGE/HASH/out`, and the programs are in `PROFILE`.
    let mut candidates = test.ancestors().skip(1).take(5).map(|dir| dir.join(name));
    candidates.find(|path| path.is_file()).unwrap_or_else(|| {
        panic!(
            "no `{name}` above {}: run this test with `tests/run PATH`",
            test.display()
        )
    })
}

/// Returns the path of the `tidings` binary.
pub fn tidings_binary_path() -> PathBuf {
    let path = program_path("tidings");
    // This package tests the daemon, but Cargo does not rebuild the daemon for it.
    let is_other_package = env::var("CARGO_PKG_NAME").is_ok_and(|name| name == "tidings-tests");
    if is_other_package && env::var_os(PROGRAMS_VAR).is_none() {
        static CHECKED: OnceLock<()> = OnceLock::new();
        CHECKED.get_or_init(|| assert_binary_is_up_to_date(&path));
    }
    path
}

/// Panics if the binary is older than its sources, since the tests would then run stale code.
fn assert_binary_is_up_to_date(binary: &Path) {
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let built = file_mtime(binary);
    for dir in [
        "daemon/src",
        "daemon/dataplane/src",
        "daemon/config/src",
        "daemon/common/src",
        "daemon/protocol/src",
        "storage/src",
        "storage/util/src",
        "storage/codec/src",
        "storage/mongo/src",
        "cluster/src",
        "cluster/history/src",
    ] {
        if let Some(newest) = newest_mtime(&workspace.join(dir)) {
            assert!(
                newest <= built,
                "{} is older than {dir}: run this test with `tests/run PATH`",
                binary.display()
            );
        }
    }
}

fn newest_mtime(dir: &Path) -> Option<SystemTime> {
    let entries = fs::read_dir(dir).ok()?.filter_map(Result::ok);
    entries
        .filter_map(|entry| {
            let path = entry.path();
            let is_not_compiled = ["tests", "sim", "portable"].iter().any(|part| {
                let stem = path.file_stem().and_then(|stem| stem.to_str());
                stem.is_some_and(|stem| stem.starts_with(part))
            });
            if is_not_compiled {
                // Changes to tests and to the code for macOS do not rebuild the binary.
                None
            } else if path.is_dir() {
                newest_mtime(&path)
            } else {
                Some(file_mtime(&path))
            }
        })
        .max()
}

fn file_mtime(path: &Path) -> SystemTime {
    fs::metadata(path)
        .and_then(|meta| meta.modified())
        .unwrap_or_else(|e| panic!("{}: {e}", path.display()))
}
