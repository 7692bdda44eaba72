//! The `cluster.key` setting, which is either a file path or the key itself.

use std::fmt;
use std::path::{Path, PathBuf};

use tidings_cluster::ClusterKey;
use tidings_common::text_file::{self, redact_path};

use super::Secret;

/// Source of the cluster key. `Display` and `Debug` redact anything that may be a key.
#[derive(Clone, PartialEq, Eq)]
pub enum ClusterKeySource {
    /// Path of a key file.
    File(PathBuf),
    /// Key given directly in the setting.
    Inline(Secret),
}

impl ClusterKeySource {
    /// Decides whether `text` is a key or a path.
    ///
    /// A mistyped path must never become a guessable key, so a secret that contains a slash counts
    /// as a key only if it ends in base64 padding.
    pub(super) fn new(text: &str) -> Self {
        let is_not_path = |secret: &&str| !secret.contains('/') || secret.ends_with('=');
        let is_secret =
            ClusterKey::split_secrets(text).is_some_and(|all| all.iter().all(is_not_path));
        let is_pem = text.contains("-----") || ClusterKey::from_base64(text).is_some();
        match (is_secret || is_pem) && !Path::new(text).exists() {
            true => Self::Inline(Secret::new(text)),
            false => Self::File(text.into()),
        }
    }

    /// Loads and parses the key. The error is a message for the operator.
    pub fn load_key(&self) -> Result<ClusterKey, String> {
        let key = match self {
            Self::Inline(text) => ClusterKey::parse(text.expose()),
            Self::File(path) => ClusterKey::parse(&text_file::read(path).map_err(|error| {
                format!(
                    "cannot be read: {error}; expected the path of a key file, the contents of \
                     one, or a random secret of 32 or more letters and digits"
                )
            })?),
        };
        key.map_err(|error| error.to_string())
    }
}

impl fmt::Display for ClusterKeySource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => f.write_str(&redact_path(path)),
            Self::Inline(secret) => secret.fmt(f),
        }
    }
}

impl fmt::Debug for ClusterKeySource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
