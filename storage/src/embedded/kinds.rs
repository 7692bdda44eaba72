//! The kinds of rows that are in memory, and in sled for the next start.

use super::{expiry, sessions, table::IndexKeys};
use crate::error::StoreError;

/// A kind of rows; the number is that of its table on the disk. What changes in one call is written in this
/// order: what ended a session before the session goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TableKind {
    Revocation = 1,
    Session = 2,
    MongoSession = 3,
    Connection = 4,
    Counter = 5,
    User = 6,
    Admin = 7,
    ApiKey = 8,
    Meta = 9,
    Secret = 10,
    Version = 11,
}

impl TableKind {
    pub(crate) const ALL: [Self; 11] = [
        Self::Revocation,
        Self::Session,
        Self::MongoSession,
        Self::Connection,
        Self::Counter,
        Self::User,
        Self::Admin,
        Self::ApiKey,
        Self::Meta,
        Self::Secret,
        Self::Version,
    ];

    /// The kind with this number.
    pub(crate) fn from_id(id: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| *kind as u8 == id)
    }

    /// The name of its table.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Revocation => "revocations",
            Self::Session => "sessions",
            Self::MongoSession => "shared_sessions",
            Self::Connection => "stays",
            Self::Counter => "counters",
            Self::User => "users",
            Self::Admin => "admins",
            Self::ApiKey => "keys",
            Self::Meta => "meta",
            Self::Secret => "cookie_secrets",
            Self::Version => "versions",
        }
    }

    /// What its table is to know of such rows.
    pub(crate) fn index_keys(self) -> IndexKeys {
        IndexKeys {
            expiry: match self {
                Self::User
                | Self::Admin
                | Self::ApiKey
                | Self::Meta
                | Self::Secret
                | Self::Version => |_| None,
                _ => expiry::expiry_of,
            },
            owner: match self {
                Self::Session => sessions::owner,
                _ => |_| None,
            },
        }
    }
}

/// What rows of a kind are to callers.
pub(crate) trait Decode: Sized {
    /// Takes a row apart.
    fn decode(kind: TableKind, key: &[u8], row: &[u8]) -> Result<Self, StoreError>;
}
