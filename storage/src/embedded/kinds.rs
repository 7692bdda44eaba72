//! The list of tables that live in memory and are persisted in sled.

use super::{expiry, sessions, table::IndexKeys};
use crate::error::StoreError;

/// A persisted table. The discriminant is its id on disk.
///
/// The changes of one call are written in this order, so a revocation is persisted before its
/// session is removed.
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

    /// Returns the table with this on-disk id.
    pub(crate) fn from_id(id: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| *kind as u8 == id)
    }

    /// Returns the table's name, as used in backups and error messages.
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

    /// Returns the functions that extract this table's secondary index keys.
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

/// A type that is decoded from a stored row.
pub(crate) trait Decode: Sized {
    /// Decodes a row of the table `kind`.
    fn decode(kind: TableKind, key: &[u8], row: &[u8]) -> Result<Self, StoreError>;
}
