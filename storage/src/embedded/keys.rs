//! Keys of the private HTTP API, stored hashed.

use std::fmt;

use super::{
    kinds::{DecodeRow, TableKind},
    trees::StoreTables,
};
use crate::{
    codec::{RowReader, RowWriter, check_key_length, corrupt_row_error, decode_string},
    error::StoreError,
};

/// Maximum scopes per key. It also bounds the allocation that a corrupt row can cause.
const MAX_SCOPES: usize = 64;

/// A key of the private HTTP API.
#[derive(Clone, PartialEq, Eq)]
pub struct ApiKey {
    /// Public identifier, used in listings and in `key revoke`.
    pub id: String,
    /// Display name chosen by the key's creator.
    pub name: String,
    /// The secret's argon2id hash in PHC form. `Debug` does not print it.
    pub secret_hash: String,
    /// The scopes that the key grants.
    pub scopes: Vec<String>,
    /// Creation time, in Unix milliseconds.
    pub created_ms: u64,
}

impl fmt::Debug for ApiKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ApiKey")
            .field("id", &self.id)
            .field("name", &self.name)
            .field("hash", &"***")
            .field("scopes", &self.scopes)
            .field("created_ms", &self.created_ms)
            .finish()
    }
}

impl ApiKey {
    /// Checks that the key is within the size limits of a row.
    pub(crate) fn check_size_limits(&self) -> Result<(), StoreError> {
        if self.scopes.len() > MAX_SCOPES {
            let (what, len) = ("list of scopes", self.scopes.len());
            return Err(StoreError::TooLong {
                what,
                len,
                max: MAX_SCOPES,
            });
        }
        check_key_length("key id", self.id.as_bytes())?;
        let mut texts = [&self.name, &self.secret_hash]
            .into_iter()
            .chain(&self.scopes);
        texts.try_for_each(|text| check_key_length("field of a key", text.as_bytes()))
    }
}

pub(crate) fn put_api_key(trees: &mut StoreTables, key: &ApiKey) {
    trees.put_row(TableKind::ApiKey, key.id.as_bytes(), &encode_api_key(key));
}

fn encode_api_key(key: &ApiKey) -> Vec<u8> {
    let head = RowWriter::new()
        .put_u64(key.created_ms)
        .put_string(&key.name)
        .put_string(&key.secret_hash);
    let counted = head.put_u64(key.scopes.len() as u64);
    key.scopes
        .iter()
        .fold(counted, |writer, scope| writer.put_string(scope))
        .finish()
}

impl DecodeRow for ApiKey {
    fn decode(kind: TableKind, id: &[u8], row: &[u8]) -> Result<Self, StoreError> {
        let mut reader = RowReader::new(kind.name(), row)?;
        let (created_ms, name, secret_hash) = (
            reader.read_u64()?,
            reader.read_string()?,
            reader.read_string()?,
        );
        let count = reader.read_u64()?;
        if count > MAX_SCOPES as u64 {
            return Err(corrupt_row_error(
                kind.name(),
                format!("too many scopes: {count}"),
            ));
        }
        let scopes = (0..count).map(|_| reader.read_string());
        let scopes = scopes.collect::<Result<_, _>>()?;
        reader.expect_end()?;
        Ok(Self {
            id: decode_string(kind.name(), id)?,
            name,
            secret_hash,
            scopes,
            created_ms,
        })
    }
}
