//! What a Tidings node keeps on disk, behind one handle; and the MongoDB that it shares.
//!
//! * [`Store`] is that handle. Its methods are `async`, but everything that touches rows runs on
//!   one thread of its own, `tidings-store` (`store/thread.rs`), which takes what is queued,
//!   applies it, writes it out once, and only then answers.
//! * `open` turns a folder into a checked, running store: lock, deadline, damage, format.
//! * `embedded` holds the tables, one file per kind of row: in memory, and in sled for the next start.
//! * `journal` is the history of rooms: files that go as a whole.
//! * `backup` makes one file of a store, and a store of such a file.
//! * `look` says how a store's folder is, from outside.
//! * `codec` makes the bytes of rows; `pulse` is what others may know of the storage thread.
//! * `files` writes the small files beside them that must survive a power cut.
//! * [`json`] finds the few members that matter of JSON that others wrote.
//! * [`mongo`] is the MongoDB that an application shares, if there is one.
//!
//! **Invariant:** nothing outside `embedded` and `open` names a sled type, but for the one conversion in
//! `error`, and neither is called from an async task.
//!
//! **Invariant:** this crate reads no clock to decide what a row means. Times are unix milliseconds
//! and come from the caller. Only the health of MongoDB is dated here.
//!
//! ## The folder
//!
//! | name | what it holds |
//! |---|---|
//! | `sled/` | all rows but the history: sessions, what ended them, counters, users, keys, single values; the format |
//! | `history/` | the history of rooms: files with rising numbers |
//! | `upgrading/`, `upgraded/` | a store of an earlier format on its way to today's |
//! | `slots` | the slot table, written whole and fsynced |
//! | `roster` | the nodes that the cluster counts, written whole and fsynced |
//! | `state` | boot id of the last start, and whether it was stopped cleanly |
//! | `lock` | held while a process has the store open; names its process id |
//! | `unproved` | present while rows may be missing of which no slot table takes account |
//! | `damaged` | present after damage was found; names the copy that was kept |
//!
//! Copies of a damaged folder lie beside it as `<folder>.kept-<UTC time>`.

use std::{future::Future, pin::Pin};

/// What calls return: made and compiled here, once. An `async fn` is compiled again, with all that it
/// awaits, in each crate that awaits it.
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
#[cfg_attr(not(feature = "mongodb"), path = "mongo/stub.rs")]
pub mod mongo;
mod open;
mod store;

pub use backup::{
    Backup, BackupContents, BackupError, BackupInfo, RestoreError, RestoreOptions, RestoreReport,
    check_backup, restore,
};
pub use embedded::accounts::{AccountChange, AccountRecord, AccountTable};
pub use embedded::digests::{Digest, ReplicatedTable, group_of, window_of};
pub use embedded::expiry::SweepStats;
pub use embedded::keys::ApiKey;
pub use embedded::log::{LogBatch, LogDump};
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
pub use open::{OpenReport, StoreConfig};
pub use store::{Health, Store, StoreStats, replication::SYNCHRONIZED_KEY};
