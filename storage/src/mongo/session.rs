//! PURE: parses sessions as `express-session` with `connect-mongo` stores them.
//!
//! A document is `{ _id, session, expires?, lastModified?, …
//! }`, where `session` is a JSON string, a sub-document (`stringify: false`), or encrypted. Only
//! the user id is extracted; the rest of the session belongs to the application.

mod cipher;
mod format;

use mongodb::bson::raw::{RawBsonRef, RawDocument};
use serde::de::IgnoredAny;
use serde_json::{Value, value::RawValue};
use sha2::{Digest, Sha256};

use super::to_json;
use crate::json;

pub use cipher::Cipher;
pub use format::{
    DocumentIdTemplate, FieldPath, FormatError, MalformedSession, SessionFormat, SessionSummary,
    StoredSession,
};

impl SessionSummary {
    /// Summarizes a session's document without parsing or decrypting it.
    pub(super) fn from_document(document: &RawDocument) -> Self {
        Self {
            content_hash: content_hash(document).ok(),
            expires_ms: expires_ms(document).ok(),
        }
    }
}

/// Returns a hash of the stored field `session`, used to detect changes.
fn content_hash(document: &RawDocument) -> Result<u64, MalformedSession> {
    let session = document
        .get("session")
        .map_err(|_| MalformedSession::Bson)?;
    let bytes = match session {
        Some(RawBsonRef::String(text)) => text.as_bytes(),
        Some(RawBsonRef::Document(session)) => session.as_bytes(),
        _ => return Err(MalformedSession::Session),
    };
    let hash = Sha256::digest(bytes);
    let first = hash.first_chunk().expect("a SHA-256 digest has 32 bytes");
    Ok(u64::from_be_bytes(*first))
}

/// Returns the session's expiry in Unix milliseconds, or `u64::MAX_HELLO_BYTES` if it has none.
fn expires_ms(document: &RawDocument) -> Result<u64, MalformedSession> {
    match document
        .get("expires")
        .map_err(|_| MalformedSession::Bson)?
    {
        Some(RawBsonRef::DateTime(at)) => Ok(at.timestamp_millis().max(0).unsigned_abs()),
        None | Some(RawBsonRef::Null) => Ok(u64::MAX),
        Some(_) => Err(MalformedSession::Expires),
    }
}

impl SessionFormat {
    /// Returns whether parsing is CPU-heavy and must run off the async threads.
    pub fn is_slow(&self) -> bool {
        self.cipher.is_some()
    }

    /// Parses a session's document, decrypting it if necessary.
    pub fn parse(&self, document: &RawDocument) -> Result<StoredSession, MalformedSession> {
        let expires_ms = expires_ms(document)?;
        let content_hash = content_hash(document)?;
        let user = match document
            .get("session")
            .map_err(|_| MalformedSession::Bson)?
        {
            Some(RawBsonRef::String(text)) => self.user_in_text(text)?,
            Some(RawBsonRef::Document(session)) => user_in_bson(session, &self.user_field)?,
            _ => return Err(MalformedSession::Session),
        };
        Ok(StoredSession {
            user,
            expires_ms,
            content_hash,
        })
    }

    fn user_in_text(&self, text: &str) -> Result<Option<String>, MalformedSession> {
        let user = |session: &str| user_in_json(session, &self.user_field);
        let is_json = serde_json::from_str::<IgnoredAny>(text).is_ok();
        match (is_json, &self.cipher) {
            // Sessions stored before the application enabled encryption may still exist.
            (true, _) if text.trim_ascii_start().starts_with('{') => user(text),
            (_, None) => Err(MalformedSession::Json),
            // A JSON-encoded ciphertext, as connect-mongo 3 wrote it.
            (true, Some(_)) => Err(MalformedSession::Cipher),
            (false, Some(cipher)) => {
                let plaintext = cipher.decrypt(text).ok_or(MalformedSession::Cipher)?;
                // The older format JSON-encodes the JSON again; since kruptein 3.4 it is wrapped
                // with its type.
                let [of, value] = json::members(&plaintext, ["type", "value"])
                    .map_err(|_| MalformedSession::Json)?
                    .map(|member| member.and_then(string_member));
                let value = value.filter(|_| of.as_deref() == Some("string"));
                user(
                    &value
                        .or_else(|| parse_json_string(&plaintext))
                        .unwrap_or(plaintext),
                )
            }
        }
    }
}

/// Extracts the user id from a JSON session. Only the id itself has to be representable in Rust.
fn user_in_json(session: &str, path: &FieldPath) -> Result<Option<String>, MalformedSession> {
    let mut at = session;
    for name in &path.0 {
        let [found] = json::members(at, [name.as_str()]).map_err(|_| MalformedSession::Json)?;
        let Some(found) = found else {
            return Ok(None);
        };
        at = found.get();
    }
    let id = match serde_json::from_str(at).map_err(|_| MalformedSession::User)? {
        Value::Null => return Ok(None),
        Value::String(id) => id,
        Value::Number(id) if !id.is_f64() => id.to_string(),
        // An ObjectId in MongoDB's extended JSON.
        Value::Object(id) if id.len() == 1 => match id.get("$oid") {
            Some(Value::String(id)) => id.clone(),
            _ => return Err(MalformedSession::User),
        },
        _ => return Err(MalformedSession::User),
    };
    Ok(Some(id).filter(|id| !id.is_empty()))
}

fn user_in_bson(
    session: &RawDocument,
    path: &FieldPath,
) -> Result<Option<String>, MalformedSession> {
    let mut at = Some(RawBsonRef::Document(session));
    for name in &path.0 {
        at = match at {
            Some(RawBsonRef::Document(inner)) => {
                inner.get(name).map_err(|_| MalformedSession::Bson)?
            }
            _ => None,
        };
    }
    let id = match at {
        None | Some(RawBsonRef::Null) => return Ok(None),
        Some(RawBsonRef::Boolean(_) | RawBsonRef::Binary(_)) => return Err(MalformedSession::User),
        // Beyond this, two different ids could round to the same double.
        Some(RawBsonRef::Double(id)) if id.abs() >= 9e15 => return Err(MalformedSession::User),
        // This includes doubles: JavaScript has no other numbers, and its drivers store large ids
        // that way.
        Some(id) => to_json::text(id).ok_or(MalformedSession::User)?,
    };
    Ok(Some(id).filter(|id| !id.is_empty()))
}

/// Returns a member's value if it is a string.
fn string_member(member: &RawValue) -> Option<String> {
    parse_json_string(member.get())
}

fn parse_json_string(json: &str) -> Option<String> {
    serde_json::from_str(json).ok()
}

#[cfg(test)]
mod tests;
