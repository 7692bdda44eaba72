//! Removals: tombstones that keep a disconnected client from recovering what it was removed from.
//!
//! A removal is stored as the revocation of a session id that no session can have. It is thus
//! replicated, merged and swept like any revocation, also by nodes of earlier releases.

use serde::{Deserialize, Serialize};

use super::{
    kinds::TableKind,
    revocations::{self, Revocation, SESSION_KEY_PREFIX},
    trees::StoreTables,
};

/// Start of a removal's id. Session ids have no control characters.
const ID_PREFIX: &str = "\u{1}";

/// The sockets that a removal applies to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RemovalSubject {
    /// The sockets of a user.
    User(String),
    /// The members of a room, or the socket with this id.
    Member(String),
}

/// The removal of sockets from a room, or their disconnection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Removal {
    /// The sockets.
    pub subject: RemovalSubject,
    /// The namespace, or `None` for all.
    pub namespace: Option<String>,
    /// The room, or `None` if the sockets were disconnected.
    pub room: Option<String>,
    /// Rooms whose members are exempt.
    pub except: Vec<String>,
    /// Time of the removal, in Unix milliseconds. Later joins and connects are not affected.
    pub removed_ms: u64,
}

impl Removal {
    /// Returns the row that stores this removal until `expires_ms`.
    pub fn to_tombstone(&self, expires_ms: u64) -> Revocation {
        let scope = to_json(&(&self.namespace, &self.room, &self.except));
        Revocation {
            session_id: Some(self.subject.id_prefix() + &scope),
            user: String::new(),
            revoked_ms: self.removed_ms,
            expires_ms,
        }
    }
}

impl RemovalSubject {
    /// Returns the start of the ids of this subject's removals. JSON ends unambiguously, so no other
    /// subject's ids start with it.
    fn id_prefix(&self) -> String {
        format!("{ID_PREFIX}{}", to_json(self))
    }
}

/// Returns the stored removals of a subject.
pub(crate) fn list_for_subject(trees: &StoreTables, subject: &RemovalSubject) -> Vec<Removal> {
    let prefix = revocations::row_key(SESSION_KEY_PREFIX, &subject.id_prefix());
    let table = trees.table(TableKind::Revocation);
    let rows = table.rows_after_key(Some(&prefix));
    let rows = rows.take_while(|(key, _)| key.starts_with(&prefix));
    let decode = |(key, row): (&[u8], &[u8])| {
        let (namespace, room, except) = serde_json::from_slice(&key[prefix.len()..]).ok()?;
        Some(Removal {
            subject: subject.clone(),
            namespace,
            room,
            except,
            removed_ms: revocations::decode(key, row).ok()?.0.revoked_ms,
        })
    };
    rows.filter_map(decode).collect()
}

fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("strings always serialize")
}
