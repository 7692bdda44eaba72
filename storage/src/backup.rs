//! Backup of a whole store to one file, and restore from such a file.
//!
//! | module | purpose |
//! |---|---|
//! | `format` | PURE: the file format and its incremental encoder |
//! | `decode` | incremental decoding and verification |
//! | `scan` | the reads that the storage thread does for a backup |
//! | `online` | backup of a running store |
//! | `restore` | creates a store from a backup |
//!
//! A backup is a consistent snapshot as of the moment at which it finishes. Rows are read in small
//! batches between other calls. Rows written meanwhile are tracked (`embedded::changed_rows`), read
//! again and appended, where they override the earlier copies. The last batch is read in one call,
//! together with the side files.
//!
//! **Invariant:** a backup contains everything in the store, but a restore skips any state that the
//! node may have advanced, and made promises about, since: see [`restore`].

mod decode;
mod format;
mod online;
mod restore;
mod scan;
#[cfg(test)]
mod tests;

pub use decode::{BackupError, verify_backup, verify_backup_stream};
pub use format::{BackupInfo, BackupSummary};
pub use online::Backup;
pub use restore::{RestoreError, RestoreOptions, RestoreReport, restore};
