//! The store's tables and their row formats.
//!
//! | table | key | value |
//! |---|---|---|
//! | `sessions` | session id | expiry envelope: session |
//! | `revocations` | `s` + session id, or `u` + user | expiry envelope: revocation, or a row of a command for offline clients |
//! | `shared_sessions` | `_id` of the document | expiry envelope: cached MongoDB session |
//! | `stays` (connection records), `counters` | opaque | expiry envelope: opaque |
//! | `users`, `admins` | name | password hash |
//! | `keys` | id | API key |
//! | `cookie_secrets` | fingerprint | a generated secret that signs cookies |
//! | `versions` | table id, key | time of the last change or deletion of a user, admin or key |
//! | `meta` | opaque | opaque |
//! | `store` | `format` | the store's format version |
//! | `log` | slot, sequence number | history entry |
//! | `log_state` | opaque | opaque |
//!
//! The last two are the room history, which is a [journal](crate::journal). All others live in memory
//! and are persisted in sled:
//!
//! | module | purpose |
//! |---|---|
//! | `kinds` | the list of tables |
//! | `table` | one in-memory table with its indexes |
//! | `row_chunks` | PURE: packs adjacent rows into one sled row |
//! | `digests` | PURE: digests of the replicated tables |
//! | `accounts`, `replication` | rules for merging a peer's rows |
//! | `persisted` | the in-memory tables and their dirty chunks |
//! | `writer` | the only thread that writes to sled |
//! | `sled_syncer` | makes sled's writes survive a power loss |
//! | `sled_log` | PURE: decodes sled's log |
//! | `trees` | all open tables, as owned by the storage thread |
//!
//! Every value starts with a version byte.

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
pub(crate) mod sled_log;
pub(crate) mod sled_syncer;
mod table;
pub(crate) mod tables;
#[cfg(test)]
mod tests;
pub(crate) mod trees;
pub(crate) mod users;
pub(crate) mod writer;

/// A session of either kind, as its cache sees it.
pub(crate) trait CacheableSession: Clone {
    fn key(&self) -> &str;

    fn expires_at_ms(&self) -> u64;

    /// Returns the total length of the session's strings.
    fn heap_bytes(&self) -> usize;
}
