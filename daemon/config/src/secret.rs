//! Text that must not be seen.

use std::fmt;
use std::path::Path;

/// A secret that no log or error can print by accident.
///
/// Equality takes a time that depends on the content: it is there for configuration tests.
/// Compare what a client sent with `subtle` on [`Secret::expose`].
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// Wraps `text`.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// The secret itself, for the one place that computes with it.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

impl fmt::Display for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

/// Returns a path for a message, or `***` if it may be a secret that was given in place of its file.
pub(super) fn redact_path(path: &Path) -> String {
    const EXTENSIONS: [&str; 6] = ["key", "pem", "crt", "toml", "txt", "secret"];
    let text = path.display().to_string();
    let is_plain = |c: char| c.is_alphanumeric() || "/._- ".contains(c);
    // Base64 can begin with a slash, but hardly with the name of a folder that exists.
    let top = path
        .ancestors()
        .filter(|it| it.file_name().is_some())
        .last();
    let looks_like_path = top.is_some_and(Path::is_dir)
        || path
            .extension()
            .is_some_and(|it| EXTENSIONS.iter().any(|known| it == *known));
    match path.exists() || (looks_like_path && text.chars().all(is_plain)) {
        true => text,
        false => "***".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prints_as_stars() {
        let secret = Secret::new("correct horse battery");
        assert_eq!(
            format!("{secret} {secret:?} {:#?}", Some(&secret)),
            "*** *** Some(\n    ***,\n)"
        );
        assert_eq!(secret.expose(), "correct horse battery");
    }
}
