//! Debian's programs that tests start themselves. `tests/run --setup` unpacks them.

use std::fs;
use std::path::{Path, PathBuf};

/// Where one is; its name alone if it is to be looked for in the path.
pub fn unpacked(program: &str) -> PathBuf {
    let tools = Path::new(env!("CARGO_MANIFEST_DIR")).join("../.tools");
    let folders = ["usr/bin", "usr/sbin"].map(|folder| tools.join(program).join(folder));
    let mut places = folders.iter().map(|folder| folder.join(program));
    let found = places.find_map(|path| fs::canonicalize(path).ok());
    found.unwrap_or_else(|| program.into())
}
