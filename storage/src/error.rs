//! Errors from opening a store and from calls to it.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::time::Duration;

/// Error opening a store. Unless a variant says otherwise, the directory is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process, or another handle in this one, has the store open.
    #[error(
        "{file} is locked{}: another tidings may be running with this data directory",
        .holder.map(|pid| format!(" by process {pid}")).unwrap_or_default()
    )]
    Locked {
        /// The lock file.
        file: PathBuf,
        /// Id of the process that holds the lock, if it could be read.
        holder: Option<u32>,
    },

    /// The store is corrupt and could not be rebuilt. A copy was saved before any repair; the
    /// directory itself may have lost its sled snapshot, which sled rebuilds from its log.
    #[error(
        "the store in {path} is damaged ({detail}); {attempted}; an unmodified copy is in \
         {copy_path}; restore a backup into an empty data directory, or move {path} away to start \
         empty"
    )]
    Corrupt {
        /// The store's directory.
        path: PathBuf,
        /// Description of the corruption.
        detail: String,
        /// Description of the attempted repair.
        attempted: String,
        /// Path of the saved copy.
        copy_path: PathBuf,
    },

    /// sled did not open in time. This does not imply corruption, as a slow disk looks the same.
    /// The opening thread keeps the lock until the process exits.
    #[error("opening the store in {path} took longer than {after:?}")]
    TimedOut {
        /// The store's directory.
        path: PathBuf,
        /// The timeout that was exceeded.
        after: Duration,
    },

    /// A newer tidings wrote this store.
    #[error(
        "the store in {path} has format {found}, but this version reads only up to {supported}; \
         run the newer tidings that wrote it"
    )]
    UnsupportedFormat {
        /// The store's directory.
        path: PathBuf,
        /// The store's format version.
        found: String,
        /// The newest format that this program reads.
        supported: u32,
    },

    /// The store is corrupt and the disk is too full to save a copy, so no repair was attempted.
    #[error(
        "the store in {path} is damaged ({detail}); saving a copy before the repair needs \
         {needed} bytes, but only {free} are free; free disk space and start again (nothing was \
         changed)"
    )]
    DiskFull {
        /// The store's directory.
        path: PathBuf,
        /// Description of the corruption.
        detail: String,
        /// Bytes that the copy needs, with the reserve that must stay free.
        needed: u64,
        /// Bytes that are free.
        free: u64,
    },

    /// A file system operation failed.
    #[error("cannot {operation} {path}: {source}")]
    Io {
        /// The operation, as a verb phrase.
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: std::io::Error,
    },
}

/// Error of a call to the store. The store never retries.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The disk is nearly full, so the write was rejected before it reached sled. Nothing changed.
    #[error("disk nearly full: {free} bytes free, {needed} must stay free")]
    DiskFull {
        /// Bytes that are free.
        free: u64,
        /// Bytes that must stay free for this kind of write.
        needed: u64,
    },

    /// A key or value exceeds the size limit. Nothing changed.
    #[error("{what} has {len} bytes, at most {max} are allowed")]
    TooLong {
        /// Name of the oversized item.
        what: &'static str,
        /// Actual length.
        len: usize,
        /// Maximum length.
        max: usize,
    },

    /// A stored row cannot be decoded. Nothing changed, and other rows are not affected.
    #[error("cannot decode a row of {tree}: {detail}")]
    CorruptRow {
        /// The table or file that holds the row.
        tree: &'static str,
        /// Description of the corruption.
        detail: String,
    },

    /// The store has failed. The write may or may not be persisted, and every later call fails the
    /// same way until the process restarts.
    #[error("storage failed: {into_reason}")]
    Failed {
        /// The underlying error message.
        into_reason: String,
    },

    /// Another backup is in progress. Nothing changed.
    #[error("another backup is in progress")]
    BackupInProgress,

    /// The storage thread has made no progress for several seconds, or a durable write is blocked
    /// on the disk.
    ///
    /// A call that was already queued may still be applied later. A call made during the stall is
    /// rejected, and changes nothing unless it is a removal.
    #[error("storage is stuck")]
    Stalled,

    /// The store was closed before the call started. Nothing changed.
    #[error("the store is closed")]
    Closed,
}

impl StoreError {
    pub(crate) fn failed(reason: impl ToString) -> Self {
        let into_reason = reason.to_string();
        Self::Failed { into_reason }
    }

    /// Returns the error message, without the prefix that `Failed` adds.
    pub(crate) fn into_reason(self) -> String {
        match self {
            Self::Failed { into_reason } => into_reason,
            other => other.to_string(),
        }
    }
}

impl From<sled::Error> for StoreError {
    fn from(error: sled::Error) -> Self {
        let into_reason = match error {
            // sled's own message would end in a meaningless `Debug` value.
            sled::Error::Corruption { at: None, .. } => "sled found corrupted data".to_owned(),
            sled::Error::Corruption { at: Some(at), .. } => {
                format!("sled found corrupted data at {at:?}")
            }
            other => other.to_string(),
        };
        StoreError::Failed { into_reason }
    }
}

/// An I/O error fails the store, because the state on disk is then unknown.
impl From<std::io::Error> for StoreError {
    fn from(error: std::io::Error) -> Self {
        StoreError::failed(error)
    }
}

/// Runs `work`, and converts a panic into an error so that the thread survives.
pub(crate) fn catch_panic<T, E: From<StoreError>>(
    work: impl FnOnce() -> Result<T, E>,
) -> Result<T, E> {
    let outcome = catch_unwind(AssertUnwindSafe(work));
    outcome.unwrap_or_else(|panic| Err(panic_to_error(&*panic).into()))
}

/// Converts a panic payload into `StoreError::Failed`.
fn panic_to_error(panic: &(dyn std::any::Any + Send)) -> StoreError {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    let text = text.or_else(|| panic.downcast_ref::<String>().cloned());
    let into_reason = format!(
        "storage panicked: {}",
        text.as_deref().unwrap_or("without a message")
    );
    StoreError::Failed { into_reason }
}
