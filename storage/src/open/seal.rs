//! Recognizes a copy that is used instead of its store, which may have run on meanwhile.
//!
//! Each start and each clean stop creates the file `seal`, which holds its own creation time and the
//! store's path. No copy of a file keeps that time. A copy at another path counts as a moved store,
//! unless the store at the original path has run since.

use std::{
    fs::{self, File},
    io::{self, Read, Write},
    time::UNIX_EPOCH,
};

use tidings_util::{files::remove_if_exists, os};

use crate::files::StorePaths;

/// Returns `false` if there is no seal, or if the file system keeps no creation times.
pub(super) fn is_restored_copy(paths: &StorePaths) -> bool {
    let compare = || {
        let (mut file, mut text) = (File::open(paths.seal_file()).ok()?, String::new());
        file.read_to_string(&mut text).ok()?;
        let (time, path) = text.split_once('\n')?;
        let original = StorePaths { root: path.into() };
        let may_be_outdated = path == paths.root.to_string_lossy()
            || fs::read_to_string(original.seal_file()).is_ok_and(|latest| latest != text);
        Some(may_be_outdated && time != read_creation_time(&file)?)
    };
    compare() == Some(true)
}

/// Replaces the seal. It needs no sync, since only a power failure can lose it.
pub(crate) fn renew(paths: &StorePaths) -> io::Result<()> {
    remove_if_exists(&paths.seal_file())?;
    let mut file = File::create_new(paths.seal_file())?;
    match read_creation_time(&file) {
        Some(time) => file.write_all(format!("{time}\n{}", paths.root.display()).as_bytes()),
        None => Ok(()),
    }
}

fn read_creation_time(file: &File) -> Option<String> {
    let age = os::creation_time(file)?.duration_since(UNIX_EPOCH).ok()?;
    Some(age.as_nanos().to_string())
}
