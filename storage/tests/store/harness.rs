//! Test fixtures: a store in a temporary directory.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tidings_storage::{LogBatch, OpenError, OpenReport, Session, Store, StoreConfig};

/// A temporary directory that outlives the stores opened in it, and is removed on drop.
pub(crate) struct StoreDir(tempfile::TempDir);

impl StoreDir {
    pub(crate) fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    /// Returns the path of the store's directory.
    pub(crate) fn path(&self) -> PathBuf {
        self.0.path().join("store")
    }

    pub(crate) fn config(&self) -> StoreConfig {
        StoreConfig {
            check_deadline: Duration::from_secs(5),
            min_free_bytes: 0,
            ..StoreConfig::new(self.path())
        }
    }

    pub(crate) fn try_open(&self) -> Result<(Store, OpenReport), OpenError> {
        Store::open(self.config())
    }

    pub(crate) fn open(&self) -> Store {
        self.try_open().unwrap().0
    }

    /// Creates a directory and opens a store in it.
    pub(crate) fn with_open_store() -> (Self, Store) {
        let dir = Self::new();
        let store = dir.open();
        (dir, store)
    }

    /// Closes the store and opens it again.
    pub(crate) async fn reopen(&self, store: Store) -> Store {
        store.close().await.unwrap();
        self.open()
    }

    /// Returns the copies of damaged stores next to the store's directory, oldest first.
    pub(crate) fn quarantine_copies(&self) -> Vec<PathBuf> {
        self.siblings(".kept-")
    }

    pub(crate) fn siblings(&self, suffix: &str) -> Vec<PathBuf> {
        let prefix = format!("store{suffix}");
        let names = std::fs::read_dir(self.0.path())
            .unwrap()
            .map(|entry| entry.unwrap().path());
        let has_prefix = |path: &PathBuf| file_name(path).starts_with(&prefix);
        let mut found: Vec<_> = names.filter(has_prefix).collect();
        found.sort();
        found
    }
}

pub(crate) fn file_name(path: &Path) -> String {
    path.file_name().unwrap().to_string_lossy().into_owned()
}

/// Builds a log batch that is durable once its commit returns.
pub(crate) fn durable_batch(put: Vec<(u8, u64, Vec<u8>)>) -> LogBatch {
    LogBatch {
        put,
        durable: true,
        ..LogBatch::default()
    }
}

pub(crate) fn session(id: &str, user: &str, expires_ms: u64) -> Session {
    Session {
        id: id.to_owned(),
        user: user.to_owned(),
        created_ms: 1,
        expires_ms,
    }
}
