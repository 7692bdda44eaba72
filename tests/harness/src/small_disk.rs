//! A disk that a test can fill, visible only to its node.

use std::{fs, path::PathBuf};

use crate::{NodeBuilder, RunningNode};

const MOUNT_SCRIPT: &str =
    "mkdir -p data/store && mount -t tmpfs -o size=100m none data/store && exec \"$0\" \"$@\"";

/// Leaves less than the 64 MiB below which the store stops writing.
const FILLER_BYTES: usize = 56 << 20;

impl NodeBuilder {
    /// Puts the store on a tmpfs of 100 MiB.
    pub fn on_small_disk(self) -> NodeBuilder {
        let unshare = ["unshare", "-m", "--propagation", "private"];
        self.wrapper_command(&[&unshare[..], &["bash", "-c", MOUNT_SCRIPT]].concat())
    }
}

impl RunningNode {
    /// Fills the disk of [`NodeBuilder::on_small_disk`].
    pub fn fill_disk(&self) {
        fs::write(self.filler_file_path(), vec![0; FILLER_BYTES]).expect("write filler file");
    }

    /// Reverses [`RunningNode::fill_disk`].
    pub fn free_disk_space(&self) {
        fs::remove_file(self.filler_file_path()).expect("remove filler file");
    }

    /// Returns the path of the filler file as seen from outside the node's mount namespace.
    fn filler_file_path(&self) -> PathBuf {
        let store = self.data_dir().join("store/filler");
        let store = store.strip_prefix("/").expect("absolute path");
        PathBuf::from(format!("/proc/{}/root", self.pid())).join(store)
    }
}
