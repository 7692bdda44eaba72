//! The kinds of rows that are in memory, and in sled for the next start.

use super::{expiry, sessions, table::Form};
use crate::error::StoreError;

/// A kind of rows; the number is that of its table on the disk. What changes in one call is written in this
/// order: what ended a session before the session goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Revocation = 1,
    Session = 2,
    Shared = 3,
    Stay = 4,
    Counter = 5,
    User = 6,
    Admin = 7,
    Key = 8,
    Meta = 9,
    Secret = 10,
    Version = 11,
}

impl Kind {
    pub(crate) const ALL: [Self; 11] = [
        Self::Revocation,
        Self::Session,
        Self::Shared,
        Self::Stay,
        Self::Counter,
        Self::User,
        Self::Admin,
        Self::Key,
        Self::Meta,
        Self::Secret,
        Self::Version,
    ];

    /// The kind with this number.
    pub(crate) fn of(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| *kind as u8 == number)
    }

    /// The name of its table.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Revocation => "revocations",
            Self::Session => "sessions",
            Self::Shared => "shared_sessions",
            Self::Stay => "stays",
            Self::Counter => "counters",
            Self::User => "users",
            Self::Admin => "admins",
            Self::Key => "keys",
            Self::Meta => "meta",
            Self::Secret => "cookie_secrets",
            Self::Version => "versions",
        }
    }

    /// What its table is to know of such rows.
    pub(crate) fn form(self) -> Form {
        Form {
            due: match self {
                Self::User
                | Self::Admin
                | Self::Key
                | Self::Meta
                | Self::Secret
                | Self::Version => |_| None,
                _ => expiry::due,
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
    fn decode(kind: Kind, key: &[u8], row: &[u8]) -> Result<Self, StoreError>;
}
