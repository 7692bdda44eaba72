//! PURE: how an application's sessions are stored, and what their documents say.

use std::fmt;

use sha2::{Digest, Sha256};

use super::Cipher;

/// Stands for the session id in a [`DocumentId`].
const SID_PLACEHOLDER: &str = "{sid}";

/// Stands for its SHA-256 in lower-case hexadecimal.
const SHA256_PLACEHOLDER: &str = "{sha256}";

/// How an application's sessions are stored.
#[derive(Clone, Debug)]
pub struct SessionFormat {
    /// Where the user's id stands in a session.
    pub user_field: FieldPath,
    /// What the `_id` of a session's document is made of.
    pub document_id: DocumentIdTemplate,
    /// What sessions are encrypted with, if they are.
    pub cipher: Option<Cipher>,
}

/// What a session's document says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredSession {
    /// Whose login it is; nobody's, if nobody has logged in.
    pub user: Option<String>,
    /// From when on it is no longer valid, unix milliseconds; never, if it says nothing.
    pub expires_ms: u64,
    /// Tells one content from another, as in a [`Glimpse`].
    pub content_hash: u64,
}

/// What is seen of a session's document without taking it apart: deciphering may take tens of
/// milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionSummary {
    /// Tells one content from another; nothing if it cannot be read.
    pub content_hash: Option<u64>,
    /// From when on it is no longer valid, as in a [`StoredSession`]; nothing if it cannot be read.
    pub expires_ms: Option<u64>,
}

/// Why a session's document cannot be read. Quotes nothing of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MalformedSession {
    /// It is no BSON, or has a part that is none.
    #[error("it is not BSON")]
    Bson,
    /// `session` is missing, or neither text nor a sub-document.
    #[error("its field `session` is neither text nor a document")]
    Session,
    /// The text is not JSON. It may be encrypted.
    #[error("its `session` is not JSON; if it is encrypted, session.secret must be set")]
    Json,
    /// The text cannot be decrypted with the secret that is configured.
    #[error("its `session` cannot be decrypted with session.secret")]
    Cipher,
    /// The user's id is neither text, nor a whole number, nor an ObjectId.
    #[error(
        "its user id is neither text, nor a whole number, nor an ObjectId; if `passport.user` is an \
         object, session.user_field must name the id in it, as in `passport.user.id`"
    )]
    User,
    /// `expires` is no date.
    #[error("its field `expires` is not a date")]
    Expires,
}

/// Why a text is no [`FieldPath`] or no [`DocumentId`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// A path has names between single dots.
    #[error("a path is one or more names with dots between, such as passport.user")]
    Path,
    /// An `_id` is made of the session id once.
    #[error("needs {SID_PLACEHOLDER} or {SHA256_PLACEHOLDER} once, and no other braces")]
    DocumentId,
}

/// Where something stands in a session: names of members, from the outermost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldPath(pub(super) Vec<String>);

impl FieldPath {
    /// Reads names with dots between: `userId`, `passport.user`.
    pub fn parse(text: &str) -> Result<Self, FormatError> {
        let names: Vec<_> = text.split('.').map(str::to_owned).collect();
        match names.iter().any(String::is_empty) {
            true => Err(FormatError::Path),
            false => Ok(Self(names)),
        }
    }
}

impl fmt::Display for FieldPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.join("."))
    }
}

/// What the `_id` of a session's document is made of: connect-mongo's `transformId`, as a template.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DocumentIdTemplate {
    prefix: String,
    hashed: bool,
    suffix: String,
}

impl DocumentIdTemplate {
    /// Reads `{sid}`, `sess:{sid}`, `{sha256}`.
    pub fn parse(text: &str) -> Result<Self, FormatError> {
        let split = text.split_once(SID_PLACEHOLDER).map(|it| (it, false));
        let split = split.or_else(|| text.split_once(SHA256_PLACEHOLDER).map(|it| (it, true)));
        let ((prefix, suffix), hashed) = split.ok_or(FormatError::DocumentId)?;
        if prefix.contains(['{', '}']) || suffix.contains(['{', '}']) {
            return Err(FormatError::DocumentId);
        }
        Ok(Self {
            prefix: prefix.to_owned(),
            hashed,
            suffix: suffix.to_owned(),
        })
    }

    /// The `_id` of a session.
    pub fn id_for(&self, sid: &str) -> String {
        let hash = |sid| {
            Sha256::digest(sid)
                .iter()
                .map(|b| format!("{b:02x}"))
                .collect()
        };
        let middle: String = match self.hashed {
            true => hash(sid),
            false => sid.to_owned(),
        };
        format!("{}{middle}{}", self.prefix, self.suffix)
    }

    /// The session of an `_id`, if it can be told: a digest tells nothing.
    pub fn sid_of<'a>(&self, id: &'a str) -> Option<&'a str> {
        let plain = id
            .strip_prefix(&*self.prefix)?
            .strip_suffix(&*self.suffix)?;
        (!self.hashed).then_some(plain)
    }
}

impl fmt::Display for DocumentIdTemplate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let middle = if self.hashed {
            SHA256_PLACEHOLDER
        } else {
            SID_PLACEHOLDER
        };
        write!(f, "{}{middle}{}", self.prefix, self.suffix)
    }
}
