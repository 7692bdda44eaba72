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
use tidings_storage::json;

use super::to_json;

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
            expires_ms: read_expiry_ms(document).ok(),
        }
    }
}

/// Returns a hash of the stored field `session`, used to detect changes.
fn content_hash(document: &RawDocument) -> Result<u64, MalformedSession> {
    let session = document
        .get("session")
        .map_err(|_| MalformedSession::InvalidBson)?;
    let bytes = match session {
        Some(RawBsonRef::String(text)) => text.as_bytes(),
        Some(RawBsonRef::Document(session)) => session.as_bytes(),
        _ => return Err(MalformedSession::InvalidSessionField),
    };
    let hash = Sha256::digest(bytes);
    let first = hash.first_chunk().expect("a SHA-256 digest has 32 bytes");
    Ok(u64::from_be_bytes(*first))
}

/// Returns the session's expiry in Unix milliseconds, or `u64::MAX` if it has none.
fn read_expiry_ms(document: &RawDocument) -> Result<u64, MalformedSession> {
    match document
        .get("expires")
        .map_err(|_| MalformedSession::InvalidBson)?
    {
        Some(RawBsonRef::DateTime(at)) => Ok(at.timestamp_millis().max(0).unsigned_abs()),
        None | Some(RawBsonRef::Null) => Ok(u64::MAX),
        Some(_) => Err(MalformedSession::InvalidExpiry),
    }
}

impl SessionFormat {
    /// Returns whether parsing is CPU-heavy and must run off the async threads.
    pub fn is_parsing_cpu_heavy(&self) -> bool {
        self.cipher.is_some()
    }

    /// Parses a session's document, decrypting it if necessary.
    pub fn parse(&self, document: &RawDocument) -> Result<StoredSession, MalformedSession> {
        let expires_ms = read_expiry_ms(document)?;
        let content_hash = content_hash(document)?;
        let user = match document
            .get("session")
            .map_err(|_| MalformedSession::InvalidBson)?
        {
            Some(RawBsonRef::String(text)) => self.extract_user_from_text(text)?,
            Some(RawBsonRef::Document(session)) => {
                extract_user_from_bson(session, &self.user_field_path)?
            }
            _ => return Err(MalformedSession::InvalidSessionField),
        };
        Ok(StoredSession {
            user,
            expires_ms,
            content_hash,
        })
    }

    fn extract_user_from_text(&self, text: &str) -> Result<Option<String>, MalformedSession> {
        let user = |session: &str| extract_user_from_json(session, &self.user_field_path);
        let is_json = serde_json::from_str::<IgnoredAny>(text).is_ok();
        match (is_json, &self.cipher) {
            // Sessions stored before the application enabled encryption may still exist.
            (true, _) if text.trim_ascii_start().starts_with('{') => user(text),
            (_, None) => Err(MalformedSession::InvalidJson),
            // A JSON-encoded ciphertext, as connect-mongo 3 wrote it.
            (true, Some(_)) => Err(MalformedSession::DecryptionFailed),
            (false, Some(cipher)) => {
                let plaintext = cipher
                    .decrypt(text)
                    .ok_or(MalformedSession::DecryptionFailed)?;
                // The older format JSON-encodes the JSON again; since kruptein 3.4 it is wrapped
                // with its type.
                let [of, value] = json::extract_object_members(&plaintext, ["type", "value"])
                    .map_err(|_| MalformedSession::InvalidJson)?
                    .map(|member| member.and_then(json_member_as_string));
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
fn extract_user_from_json(
    session: &str,
    path: &FieldPath,
) -> Result<Option<String>, MalformedSession> {
    let mut at = session;
    for name in &path.0 {
        let [found] = json::extract_object_members(at, [name.as_str()])
            .map_err(|_| MalformedSession::InvalidJson)?;
        let Some(found) = found else {
            return Ok(None);
        };
        at = found.get();
    }
    let id = match serde_json::from_str(at).map_err(|_| MalformedSession::InvalidUserId)? {
        Value::Null => return Ok(None),
        Value::String(id) => id,
        Value::Number(id) if !id.is_f64() => id.to_string(),
        // An ObjectId in MongoDB's extended JSON.
        Value::Object(id) if id.len() == 1 => match id.get("$oid") {
            Some(Value::String(id)) => id.clone(),
            _ => return Err(MalformedSession::InvalidUserId),
        },
        _ => return Err(MalformedSession::InvalidUserId),
    };
    Ok(Some(id).filter(|id| !id.is_empty()))
}

fn extract_user_from_bson(
    session: &RawDocument,
    path: &FieldPath,
) -> Result<Option<String>, MalformedSession> {
    let mut at = Some(RawBsonRef::Document(session));
    for name in &path.0 {
        at = match at {
            Some(RawBsonRef::Document(inner)) => {
                inner.get(name).map_err(|_| MalformedSession::InvalidBson)?
            }
            _ => None,
        };
    }
    let id = match at {
        None | Some(RawBsonRef::Null) => return Ok(None),
        Some(RawBsonRef::Boolean(_) | RawBsonRef::Binary(_)) => {
            return Err(MalformedSession::InvalidUserId);
        }
        // Beyond this, two different ids could round to the same double.
        Some(RawBsonRef::Double(id)) if id.abs() >= 9e15 => {
            return Err(MalformedSession::InvalidUserId);
        }
        // This includes doubles: JavaScript has no other numbers, and its drivers store large ids
        // that way.
        Some(id) => to_json::scalar_to_string(id).ok_or(MalformedSession::InvalidUserId)?,
    };
    Ok(Some(id).filter(|id| !id.is_empty()))
}

/// Returns a member's value if it is a string.
fn json_member_as_string(member: &RawValue) -> Option<String> {
    parse_json_string(member.get())
}

fn parse_json_string(json: &str) -> Option<String> {
    serde_json::from_str(json).ok()
}

#[cfg(test)]
mod tests;
