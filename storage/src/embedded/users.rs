//! Accounts with a password: users, who log in as clients, and admins, who log in to the admin
//! page.

use std::fmt;

use super::{
    kinds::{DecodeRow, TableKind},
    trees::StoreTables,
};
use crate::{
    codec::{RowReader, RowWriter, decode_string},
    error::StoreError,
};

/// A user or admin account.
#[derive(Clone, PartialEq, Eq)]
pub struct User {
    /// The login name, which is also the user's id.
    pub name: String,
    /// The password's argon2id hash in PHC form. `Debug` does not print it.
    pub password_hash: String,
    /// Creation time, in Unix milliseconds.
    pub created_ms: u64,
}

impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("User")
            .field("name", &self.name)
            .field("password_hash", &"***")
            .field("created_ms", &self.created_ms)
            .finish()
    }
}

/// Stores an account in the table `kind`. Users and admins are independent tables.
pub(crate) fn put(trees: &mut StoreTables, kind: TableKind, user: &User) {
    trees.put_row(kind, user.name.as_bytes(), &encode(user));
}

fn encode(user: &User) -> Vec<u8> {
    RowWriter::new()
        .put_u64(user.created_ms)
        .finish_with_bytes(user.password_hash.as_bytes())
}

impl DecodeRow for User {
    fn decode(kind: TableKind, key: &[u8], row: &[u8]) -> Result<Self, StoreError> {
        let mut reader = RowReader::new(kind.name(), row)?;
        Ok(Self {
            name: decode_string(kind.name(), key)?,
            created_ms: reader.read_u64()?,
            password_hash: decode_string(kind.name(), reader.into_remaining())?,
        })
    }
}
