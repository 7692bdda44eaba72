//! PURE: detects and strips artifacts that `.env` files and secret mounts leave in values.
//!
//! `docker run --env-file` keeps quotes, systemd keeps a trailing comment, `source` keeps the `\r`
//! of a Windows file, and a Kubernetes secret created with `echo` keeps its newline.

/// Part of a raw value that was probably not intended to belong to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Artifact {
    /// The value is enclosed in quotes.
    Quotes,
    /// The value ends in `\r` or `\n`.
    TrailingNewline,
    /// The value appears to end in a comment.
    TrailingComment,
}

impl Artifact {
    /// Returns the first artifact found in `value`, if any.
    pub(super) fn detect(value: &str) -> Option<Self> {
        if unquoted(value.trim()).is_some() {
            Some(Self::Quotes)
        } else if value.ends_with(['\r', '\n']) {
            Some(Self::TrailingNewline)
        } else if value.contains(" #") {
            Some(Self::TrailingComment)
        } else {
            None
        }
    }

    /// Returns a phrase that follows the variable's name in a warning.
    pub(super) fn description(self) -> &'static str {
        match self {
            Self::Quotes => "is enclosed in quotes",
            Self::TrailingNewline => "ends with a newline",
            Self::TrailingComment => "appears to end with a comment",
        }
    }
}

/// Strips enclosing quotes and whitespace. An apparent comment is kept, as it may be part of the
/// value.
pub(super) fn normalize(value: &str) -> &str {
    let value = value.trim();
    unquoted(value).unwrap_or(value)
}

fn unquoted(value: &str) -> Option<&str> {
    let within = |quote| value.strip_prefix(quote)?.strip_suffix(quote);
    let inner = within('"').or_else(|| within('\''))?;
    // `"a", "b"` is a list, not one quoted string.
    let quote = value.chars().next()?;
    (!inner.contains(quote)).then_some(inner)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop_assert, proptest};

    use super::*;

    #[test]
    fn detects_and_strips_artifacts() {
        for (value, artifact, normalized) in [
            ("plain", None, "plain"),
            ("", None, ""),
            ("\"", None, "\""),
            ("\"quoted\"", Some(Artifact::Quotes), "quoted"),
            ("'quoted'\r", Some(Artifact::Quotes), "quoted"),
            ("line\r\n", Some(Artifact::TrailingNewline), "line"),
            (
                "key # the shop's",
                Some(Artifact::TrailingComment),
                "key # the shop's",
            ),
            ("a#b", None, "a#b"),
            (r#""a", "b""#, None, r#""a", "b""#),
            (r#"["a"]"#, None, r#"["a"]"#),
            ("it's", None, "it's"),
        ] {
            assert_eq!(
                (Artifact::detect(value), normalize(value)),
                (artifact, normalized),
                "{value:?}"
            );
        }
    }

    proptest! {
        #[test]
        fn normalizing_any_string_yields_a_substring(value in any::<String>()) {
            prop_assert!(value.contains(normalize(&value)));
            prop_assert!(Artifact::detect(&value).is_some() || value.trim() == normalize(&value));
        }
    }
}
