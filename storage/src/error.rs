//! Errors of this crate: a store that does not open, and a call that is not done.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::time::Duration;

/// Why a store did not open. Unless a variant says otherwise the folder is as it was found.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process, or another handle in this one, has the store open.
    #[error(
        "{file} is locked{}: another tidings may be running with this data directory",
        .holder.map(|pid| format!(" by process {pid}")).unwrap_or_default()
    )]
    Locked {
        /// The file whose lock is held elsewhere.
        file: PathBuf,
        /// The process that wrote its id there, if it could be read.
        holder: Option<u32>,
    },

    /// The store is damaged and could not be rebuilt. A copy was kept before anything was tried;
    /// the folder itself may have lost its sled snapshot, which sled rebuilds from its log.
    #[error(
        "the store in {path} is damaged ({detail}); {attempted}; a copy of it as it was found is in \
         {copy_path}; restore a backup into an empty data folder, or move {path} away to begin empty"
    )]
    Corrupt {
        /// The store's folder.
        path: PathBuf,
        /// What was found.
        detail: String,
        /// What was tried.
        attempted: String,
        /// Where the copy is.
        copy_path: PathBuf,
    },

    /// sled did not come up in time. Nothing was concluded from that: a slow disk looks the same.
    /// The opening thread, and the lock with it, stay until the process ends.
    #[error("opening the store in {path} took longer than {after:?}")]
    TimedOut {
        /// The store's folder.
        path: PathBuf,
        /// The deadline that passed.
        after: Duration,
    },

    /// A newer tidings wrote this store.
    #[error(
        "the store in {path} has format {found}, this program reads up to {supported}: \
         run the newer tidings that wrote it"
    )]
    UnsupportedFormat {
        /// The store's folder.
        path: PathBuf,
        /// The format it has.
        found: String,
        /// The newest format that this program reads.
        supported: u32,
    },

    /// The disk is too full to keep a copy of the damaged store, so nothing was tried.
    #[error(
        "the store in {path} is damaged ({detail}) and a copy of it needs {needed} bytes where \
         {free} are free: make room and start again, nothing was changed"
    )]
    DiskFull {
        /// The store's folder.
        path: PathBuf,
        /// What was found.
        detail: String,
        /// Bytes that the copy needs, with the reserve that must stay free.
        needed: u64,
        /// Bytes that are free.
        free: u64,
    },

    /// The operating system refused. What was being done is in `what`.
    #[error("cannot {operation} {path}: {source}")]
    Io {
        /// What was being done, as a verb.
        operation: &'static str,
        /// To which file or folder.
        path: PathBuf,
        /// What the system said.
        source: std::io::Error,
    },
}

/// Why a call was not done. Nothing is retried here.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The disk is nearly full, so the write was refused before sled saw it. Nothing changed.
    #[error("disk nearly full: {free} bytes free, {needed} must stay free")]
    DiskFull {
        /// Bytes that are free.
        free: u64,
        /// Bytes that must stay free for this kind of write.
        needed: u64,
    },

    /// A key or value is longer than the store takes. Nothing changed.
    #[error("{what} has {len} bytes, at most {max} are allowed")]
    TooLong {
        /// Which one.
        what: &'static str,
        /// How long it is.
        len: usize,
        /// How long it may be.
        max: usize,
    },

    /// A stored row cannot be read. Nothing changed; other rows are not affected.
    #[error("a row of {tree} cannot be read: {detail}")]
    CorruptRow {
        /// The tree or file that holds it.
        tree: &'static str,
        /// What is wrong with it.
        detail: String,
    },

    /// sled failed. Whether this write is kept is unknown, and every later call fails the same way
    /// until the process is started again.
    #[error("storage failed: {reason}")]
    Failed {
        /// What sled said.
        reason: String,
    },

    /// Another backup is being taken. Nothing changed.
    #[error("another backup is being taken")]
    BackupInProgress,

    /// The storage thread has not moved for several seconds, or a write that must last waits for the disk. A call
    /// that was queued may still be applied later; one made while storage is stuck is refused, and
    /// changes nothing unless it removes something.
    #[error("storage is stuck")]
    Stalled,

    /// The store was closed before the call was taken up. Nothing changed.
    #[error("the store is closed")]
    Closed,
}

impl StoreError {
    pub(crate) fn failed(reason: impl ToString) -> Self {
        let reason = reason.to_string();
        Self::Failed { reason }
    }

    /// Why the store failed, if this is why.
    pub(crate) fn reason(self) -> String {
        match self {
            Self::Failed { reason } => reason,
            other => other.to_string(),
        }
    }
}

impl From<sled::Error> for StoreError {
    fn from(error: sled::Error) -> Self {
        let reason = match error {
            // sled's own text ends in the debug form of nothing.
            sled::Error::Corruption { at: None, .. } => "sled found corrupted data".to_owned(),
            sled::Error::Corruption { at: Some(at), .. } => {
                format!("sled found corrupted data at {at:?}")
            }
            other => other.to_string(),
        };
        StoreError::Failed { reason }
    }
}

/// A read or write of the store's own that the system refused: what of it is on the disk nobody can say.
impl From<std::io::Error> for StoreError {
    fn from(error: std::io::Error) -> Self {
        StoreError::failed(error)
    }
}

/// Does something whose panic must not take its thread along.
pub(crate) fn catch_panic<T, E: From<StoreError>>(
    work: impl FnOnce() -> Result<T, E>,
) -> Result<T, E> {
    let outcome = catch_unwind(AssertUnwindSafe(work));
    outcome.unwrap_or_else(|panic| Err(panic_to_error(&*panic).into()))
}

/// What a caught panic said.
fn panic_to_error(panic: &(dyn std::any::Any + Send)) -> StoreError {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    let text = text.or_else(|| panic.downcast_ref::<String>().cloned());
    let reason = format!(
        "storage panicked: {}",
        text.as_deref().unwrap_or("without a message")
    );
    StoreError::Failed { reason }
}
