//! Debian's programs that tests start themselves. `tests/run --setup` unpacks them.

use std::fs;
use std::path::{Path, PathBuf};

/// Where one is; its name alone if it is to be looked for in the path.
pub fn tool_path(program: &str) -> PathBuf {
    let tools = Path::new(env!("CARGO_MANIFEST_DIR")).join("../.tools");
    let dirs = ["usr/bin", "usr/sbin"].map(|dir| tools.join(program).join(dir));
    let mut candidates = dirs.iter().map(|dir| dir.join(program));
    let found = candidates.find_map(|path| fs::canonicalize(path).ok());
    found.unwrap_or_else(|| program.into())
}
