//! Locates third-party programs from Debian packages, which `tests/run --setup` unpacks.

use std::fs;
use std::path::{Path, PathBuf};

/// Returns the path of an unpacked program, or its bare name for a lookup in `PATH`.
pub fn tool_path(program: &str) -> PathBuf {
    let tools = Path::new(env!("CARGO_MANIFEST_DIR")).join("../.tools");
    let dirs = ["usr/bin", "usr/sbin"].map(|dir| tools.join(program).join(dir));
    let mut candidates = dirs.iter().map(|dir| dir.join(program));
    let found = candidates.find_map(|path| fs::canonicalize(path).ok());
    found.unwrap_or_else(|| program.into())
}
