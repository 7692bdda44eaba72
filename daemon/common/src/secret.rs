//! Reading of secrets from files, credentials and standard input, shared by both programs. Warnings
//! and errors never quote a secret.

mod value;

use std::{io, path::Path};

pub use self::value::Secret;
use crate::text_file;

/// A secret read from a file.
pub struct SecretFile {
    /// The secret, without a byte-order mark or surrounding whitespace.
    pub text: String,
    /// Whether the file started with a UTF-8 byte-order mark.
    has_bom: bool,
}

impl SecretFile {
    /// Reads a secret from the file at `path`.
    pub fn read(path: &Path) -> io::Result<Self> {
        Self::decode(&std::fs::read(path)?)
    }

    /// Decodes a secret from the contents of a file.
    pub fn decode(bytes: &[u8]) -> io::Result<Self> {
        Ok(Self {
            text: text_file::decode(bytes)?.trim().to_owned(),
            has_bom: bytes.starts_with("\u{feff}".as_bytes()),
        })
    }

    /// Returns a warning if the file started with a byte-order mark.
    pub fn bom_warning(&self) -> Option<&'static str> {
        self.has_bom.then_some(
            "the file starts with a byte-order mark, which is not part of the secret. Earlier \
             releases included it; if another program still does, remove it from the file",
        )
    }
}

/// Returns a warning if a secret looks like a copy-and-paste mistake. The secret is still used
/// unchanged, because another program may use the same bytes.
pub fn copy_paste_mistake_warning(secret: &str) -> Option<&'static str> {
    let is_quoted = |(open, close)| secret.starts_with(open) && secret.ends_with(close);
    let is_variable = |name: &str| {
        name.contains('_') && name.bytes().all(|it| it.is_ascii_uppercase() || it == b'_')
    };
    let name = secret.trim_start_matches("export ").split_once('=');
    let is_invisible = |c: char| {
        c.is_control()
            || matches!(
                c,
                '\u{a0}' | '\u{ad}' | '\u{200b}'
                    ..='\u{200f}' | '\u{202f}' | '\u{2060}' | '\u{feff}'
            )
    };
    Some(match secret {
        _ if secret.contains("-----BEGIN") => return None,
        _ if [('"', '"'), ('\'', '\''), ('“', '”')]
            .into_iter()
            .any(is_quoted) =>
        {
            "the secret is enclosed in quotes, which count as part of it"
        }
        _ if secret.contains(['\r', '\n']) => {
            "the secret contains a line break, and all lines count as one secret"
        }
        _ if secret.contains(is_invisible) || secret != secret.trim() => {
            "the secret contains an invisible character or surrounding whitespace, which counts \
             as part of it"
        }
        _ if name.is_some_and(|(name, value)| is_variable(name) && value.len() > 1) => {
            "the secret starts with NAME=, which counts as part of it"
        }
        _ => return None,
    })
}

/// Redacts the value quoted in a serde error, unless it is too short to be a secret.
pub fn redact_serde_error(message: &str) -> String {
    const MIN_SECRET_BYTES: usize = 12;
    let value = message.find(['"', '`']).zip(message.rfind(", expected"));
    match value.filter(|(start, end)| end.saturating_sub(*start) >= MIN_SECRET_BYTES + 2) {
        Some((start, end)) if !message.starts_with("unknown field") => {
            format!("{}***{}", &message[..start], &message[end..])
        }
        _ => message.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strips_bom_and_surrounding_whitespace() {
        for file in ["a b", "a b\n", "\u{feff}a b\r\n", " a b\r\n\r\n"] {
            let read = SecretFile::decode(file.as_bytes()).unwrap();
            assert_eq!(read.text, "a b");
            assert_eq!(read.bom_warning().is_some(), file.starts_with('\u{feff}'));
        }
    }

    #[test]
    fn warns_about_likely_paste_mistakes() {
        for (secret, named) in [
            ("\"abc\"", "quotes"),
            ("# the key\nabc", "line break"),
            ("abc\u{200b}", "invisible"),
            ("export API_KEY=abc", "NAME="),
        ] {
            assert!(
                copy_paste_mistake_warning(secret).unwrap().contains(named),
                "{secret}"
            );
        }
        assert_eq!(
            ["it's a phrase", "QUJDRA==", "A_B=="].map(copy_paste_mistake_warning),
            [None; 3]
        );
    }
}
