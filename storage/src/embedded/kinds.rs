//! The list of tables that live in memory and are persisted in sled.

use super::{expiry, sessions, table::IndexKeyExtractors};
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
    ConnectionRecord = 4,
    Counter = 5,
    User = 6,
    Admin = 7,
    ApiKey = 8,
    Metadata = 9,
    CookieSecret = 10,
    AccountVersion = 11,
}

impl TableKind {
    pub(crate) const ALL: [Self; 11] = [
        Self::Revocation,
        Self::Session,
        Self::MongoSession,
        Self::ConnectionRecord,
        Self::Counter,
        Self::User,
        Self::Admin,
        Self::ApiKey,
        Self::Metadata,
        Self::CookieSecret,
        Self::AccountVersion,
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
            Self::ConnectionRecord => "stays",
            Self::Counter => "counters",
            Self::User => "users",
            Self::Admin => "admins",
            Self::ApiKey => "keys",
            Self::Metadata => "meta",
            Self::CookieSecret => "cookie_secrets",
            Self::AccountVersion => "versions",
        }
    }

    /// Returns the functions that extract this table's secondary index keys.
    pub(crate) fn index_key_extractors(self) -> IndexKeyExtractors {
        IndexKeyExtractors {
            extract_expiry: match self {
                Self::User
                | Self::Admin
                | Self::ApiKey
                | Self::Metadata
                | Self::CookieSecret
                | Self::AccountVersion => |_| None,
                _ => expiry::expiry_ms_of_row,
            },
            extract_owner: match self {
                Self::Session => sessions::session_user_from_row,
                _ => |_| None,
            },
        }
    }
}

/// A type that is decoded from a stored row.
pub(crate) trait DecodeRow: Sized {
    /// Decodes a row of the table `kind`.
    fn decode(kind: TableKind, key: &[u8], row: &[u8]) -> Result<Self, StoreError>;
}
