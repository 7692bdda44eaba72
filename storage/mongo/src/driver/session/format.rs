//! PURE: configuration of an application's session format, and the results of parsing a session.

use std::fmt;

use sha2::{Digest, Sha256};

use super::Cipher;

/// Placeholder for the session id in a [`DocumentIdTemplate`].
const SID_PLACEHOLDER: &str = "{sid}";

/// Placeholder for the session id's SHA-256, in lower-case hexadecimal.
const SHA256_PLACEHOLDER: &str = "{sha256}";

/// Describes how an application stores its sessions.
#[derive(Clone, Debug)]
pub struct SessionFormat {
    /// Path of the user id within a session.
    pub user_field_path: FieldPath,
    /// Template for the `_id` of a session's document.
    pub document_id_template: DocumentIdTemplate,
    /// Cipher for encrypted sessions, if the application encrypts them.
    pub cipher: Option<Cipher>,
}

/// The parsed contents of a session's document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredSession {
    /// The logged-in user, or `None` for an anonymous session.
    pub user: Option<String>,
    /// Expiry time in Unix milliseconds, or `u64::MAX` if there is none.
    pub expires_ms: u64,
    /// Hash of the session's content, as in [`SessionSummary`].
    pub content_hash: u64,
}

/// The parts of a session's document that are available without decrypting it, which may take tens
/// of milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionSummary {
    /// Hash of the session's content, or `None` if it is malformed.
    pub content_hash: Option<u64>,
    /// Expiry time as in [`StoredSession`], or `None` if it is malformed.
    pub expires_ms: Option<u64>,
}

/// Error parsing a session's document. Messages never quote the document.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MalformedSession {
    /// The document, or a part of it, is not valid BSON.
    #[error("it is not valid BSON")]
    InvalidBson,
    /// `session` is missing, or is neither a string nor a sub-document.
    #[error("its field `session` is neither a string nor a document")]
    InvalidSessionField,
    /// `session` is not JSON. It may be encrypted.
    #[error("its `session` is not JSON; if it is encrypted, session.secret must be set")]
    InvalidJson,
    /// `session` cannot be decrypted with the configured secret.
    #[error("its `session` cannot be decrypted with session.secret")]
    DecryptionFailed,
    /// The user id is not a string, an integer or an ObjectId.
    #[error(
        "its user id is not a string, an integer or an ObjectId; if `passport.user` is an object, \
         set session.user_field to the id inside it, such as `passport.user.id`"
    )]
    InvalidUserId,
    /// `expires` is not a date.
    #[error("its field `expires` is not a date")]
    InvalidExpiry,
}

/// Error parsing a [`FieldPath`] or a [`DocumentIdTemplate`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// The path has an empty segment.
    #[error("expected one or more names separated by dots, such as passport.user")]
    InvalidFieldPath,
    /// The template lacks exactly one placeholder, or has other braces.
    #[error("expected exactly one {SID_PLACEHOLDER} or {SHA256_PLACEHOLDER}, and no other braces")]
    InvalidIdTemplate,
}

/// A path to a nested field of a session: member names, outermost first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldPath(pub(super) Vec<String>);

impl FieldPath {
    /// Parses a dotted path, such as `userId` or `passport.user`.
    pub fn parse(text: &str) -> Result<Self, FormatError> {
        let names: Vec<_> = text.split('.').map(str::to_owned).collect();
        match names.iter().any(String::is_empty) {
            true => Err(FormatError::InvalidFieldPath),
            false => Ok(Self(names)),
        }
    }
}

impl fmt::Display for FieldPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.join("."))
    }
}

/// Template that maps a session id to its document's `_id`, like connect-mongo's `transformId`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DocumentIdTemplate {
    prefix: String,
    is_session_id_hashed: bool,
    suffix: String,
}

impl DocumentIdTemplate {
    /// Parses a template, such as `{sid}`, `sess:{sid}` or `{sha256}`.
    pub fn parse(text: &str) -> Result<Self, FormatError> {
        let split = text.split_once(SID_PLACEHOLDER).map(|it| (it, false));
        let split = split.or_else(|| text.split_once(SHA256_PLACEHOLDER).map(|it| (it, true)));
        let ((prefix, suffix), is_session_id_hashed) =
            split.ok_or(FormatError::InvalidIdTemplate)?;
        if prefix.contains(['{', '}']) || suffix.contains(['{', '}']) {
            return Err(FormatError::InvalidIdTemplate);
        }
        Ok(Self {
            prefix: prefix.to_owned(),
            is_session_id_hashed,
            suffix: suffix.to_owned(),
        })
    }

    /// Returns the document `_id` for a session id.
    pub fn document_id_for(&self, sid: &str) -> String {
        let hash = |sid| {
            Sha256::digest(sid)
                .iter()
                .map(|b| format!("{b:02x}"))
                .collect()
        };
        let middle: String = match self.is_session_id_hashed {
            true => hash(sid),
            false => sid.to_owned(),
        };
        format!("{}{middle}{}", self.prefix, self.suffix)
    }

    /// Extracts the session id from a document `_id`. Returns `None` if it does not match, or if
    /// ids are hashed.
    pub fn extract_session_id<'a>(&self, id: &'a str) -> Option<&'a str> {
        let plain = id
            .strip_prefix(&*self.prefix)?
            .strip_suffix(&*self.suffix)?;
        (!self.is_session_id_hashed).then_some(plain)
    }
}

impl fmt::Display for DocumentIdTemplate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let middle = if self.is_session_id_hashed {
            SHA256_PLACEHOLDER
        } else {
            SID_PLACEHOLDER
        };
        write!(f, "{}{middle}{}", self.prefix, self.suffix)
    }
}
