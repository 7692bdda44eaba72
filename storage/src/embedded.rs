//! The tables: what each holds, and the only code that knows how.
//!
//! | table | key | value |
//! |---|---|---|
//! | `sessions` | session id | expiry envelope: session |
//! | `revocations` | `s`, session id or `u`, user | expiry envelope: what ended it, and when |
//! | `shared_sessions` | `_id` of the document | expiry envelope: a session of MongoDB's, as last read |
//! | `stays`, `counters` | the caller's | expiry envelope: the caller's |
//! | `users`, `admins` | name | how they log in |
//! | `keys` | id | API key |
//! | `cookie_secrets` | fingerprint | a generated secret that signs cookies |
//! | `versions` | number of a table, key | when a user, admin or key was last changed or deleted |
//! | `meta` | the caller's | the caller's |
//! | `store` | `format` | the format of all of these |
//! | `log` | slot, sequence number | entry |
//! | `log_state` | the caller's | the caller's |
//!
//! The last two are the history, a [journal](crate::journal). All others are in memory, and behind it in sled:
//!
//! | module | what it is |
//! |---|---|
//! | `kinds` | the kinds of rows |
//! | `table` | one table in memory |
//! | `runs` | PURE: which rows share one of sled's |
//! | `digests` | PURE: summaries of the replicated tables |
//! | `accounts`, `replication` | the rules by which a peer's rows are merged |
//! | `persisted` | the tables, and what of them is still to be written |
//! | `writer` | the thread that writes to sled, and why it must be one |
//! | `trees` | all of this, as the storage thread has it |
//!
//! Every value starts with a byte that says its version.

pub(crate) mod accounts;
pub(crate) mod changed_rows;
pub(crate) mod digests;
pub(crate) mod expiry;
pub(crate) mod keys;
pub(crate) mod kinds;
pub(crate) mod log;
pub(crate) mod meta;
pub(crate) mod mongo_sessions;
pub(crate) mod opaque;
pub(crate) mod persisted;
pub(crate) mod replication;
pub(crate) mod revocations;
mod row_chunks;
pub(crate) mod sessions;
mod table;
pub(crate) mod tables;
#[cfg(test)]
mod tests;
pub(crate) mod trees;
pub(crate) mod users;
pub(crate) mod writer;

/// What is kept by a key of its own.
pub(crate) trait Keyed: Clone {
    fn key(&self) -> &str;
}
