//! Persistent state of a Tidings node.
//!
//! * [`Store`] is the handle to the local store. Its methods are `async`, but all row access runs on
//!   one thread, `tidings-store` (`store/thread.rs`), which applies queued calls in a group commit.
//! * `open` locks, checks, repairs and upgrades a store's directory.
//! * `embedded` has the tables, one module per kind of row. They live in memory and are persisted in
//!   sled.
//! * `journal` is the append-only log of the room history, with compaction.
//! * `backup` writes a store to one file, and restores it.
//! * `inspect` reports the state of a store's directory without opening it.
//! * `codec` encodes rows; `health` tracks the storage thread's liveness.
//! * `files` writes the small side files that must survive a power loss.
//! * [`json`] extracts selected members from foreign JSON.
//!
//! **Invariant:** only `embedded` and `open` name sled types, apart from one conversion in `error`, and
//! neither is called from an async task.
//!
//! **Invariant:** this crate never reads a clock to interpret a row. Times are Unix milliseconds
//! passed in by the caller.
//!
//! ## Directory layout
//!
//! | name | contents |
//! |---|---|
//! | `sled/` | all rows except the history: sessions, revocations, counters, users, keys, metadata |
//! | `sled/synced` | the length up to which sled's log and blobs are synced |
//! | `history/` | the room history, in numbered segment files |
//! | `history.extent` | the segments in use and their size |
//! | `history.swept` | the time up to which removed payloads are erased from the segments |
//! | `upgrading/`, `upgraded/` | an old store being migrated to the current format |
//! | `slots` | the slot table, replaced atomically |
//! | `roster` | the cluster's roster of nodes, replaced atomically |
//! | `state` | boot id of the last start, and whether that run stopped cleanly |
//! | `lock` | locked while a process has the store open; holds its process id |
//! | `unproved` | marks that rows may be missing, until a slot table accounts for that |
//! | `damaged` | marks detected corruption; holds the name of the saved copy |
//!
//! Copies of a corrupt store are saved next to it as `<dir>.kept-<UTC time>`.

use std::{future::Future, pin::Pin};

/// Return type of store calls. A boxed future is compiled once, here, whereas an `async fn` is
/// compiled again, with everything that it awaits, in each crate that awaits it.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

mod backup;
mod codec;
mod embedded;
mod error;
mod files;
mod health;
mod inspect;
mod journal;
pub mod json;
mod open;
mod store;

pub use backup::{
    Backup, BackupError, BackupInfo, BackupSummary, RestoreError, RestoreOptions, RestoreReport,
    restore, verify_backup, verify_backup_stream,
};
pub use embedded::accounts::{AccountChange, AccountRecord, AccountTable};
pub use embedded::digests::{
    Digest, ReplicatedTable, WINDOWS_PER_GROUP, expiry_window_number, window_group_number,
};
pub use embedded::expiry::SweepStats;
pub use embedded::keys::ApiKey;
pub use embedded::log::{HistoryLogBatch, HistoryLogDump};
pub use embedded::mongo_sessions::CachedMongoSession;
pub use embedded::opaque::{ConnectionRecord, CounterRow, KeyValue, RowChange};
pub use embedded::replication::{
    MergeOutcome, RecordPage, ReplicatedRecord, ScanPosition, ScanRequest,
};
pub use embedded::revocations::{Revocation, RevocationPage};
pub use embedded::sessions::{EXPIRED_SESSION_RETENTION_MS, Session};
pub use embedded::users::User;
pub use error::{OpenError, StoreError};
pub use inspect::{StoreInspection, inspect_store};
pub use open::{
    OpenReport, StoreConfig, quarantine::set_store_aside, sled_memory::preallocate_sled_histograms,
};
pub use store::{Health, Store, StoreStats, replication::SYNC_STATE_METADATA_KEY};
