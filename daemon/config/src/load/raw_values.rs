//! PURE: detects and strips artifacts that `.env` files and secret mounts leave in values.
//!
//! `docker run --env-file` keeps quotes, systemd keeps a trailing comment, `source` keeps the `\r`
//! of a Windows file, and a Kubernetes secret created with `echo` keeps its newline.

/// Stray text in an environment variable's value, left by a `.env` file or a secret mount.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StrayEnvSyntax {
    /// The value is enclosed in quotes.
    Quotes,
    /// The value ends in `\r` or `\n`.
    TrailingNewline,
    /// The value starts or ends with other whitespace.
    Whitespace,
    /// The value appears to end in a comment.
    TrailingComment,
}

impl StrayEnvSyntax {
    /// Returns the first artifact found in `value`, if any.
    pub(super) fn detect(value: &str) -> Option<Self> {
        if strip_quotes(value.trim()).is_some() {
            Some(Self::Quotes)
        } else if value.ends_with(['\r', '\n']) {
            Some(Self::TrailingNewline)
        } else if value.contains(" #") {
            Some(Self::TrailingComment)
        } else if value != value.trim() {
            Some(Self::Whitespace)
        } else {
            None
        }
    }

    /// Returns a phrase that follows the variable's name in a warning.
    pub(super) fn description(self) -> &'static str {
        match self {
            Self::Quotes => "is enclosed in quotes",
            Self::TrailingNewline => "ends with a newline",
            Self::Whitespace => "starts or ends with whitespace",
            Self::TrailingComment => "appears to end with a comment",
        }
    }
}

/// Strips enclosing quotes and whitespace. An apparent comment is kept, as it may be part of the
/// value.
pub(super) fn strip_quotes_and_whitespace(value: &str) -> &str {
    let value = value.trim();
    strip_quotes(value).unwrap_or(value)
}

fn strip_quotes(value: &str) -> Option<&str> {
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
    fn stray_quotes_and_newlines_are_detected_and_stripped() {
        for (value, artifact, normalized) in [
            ("plain", None, "plain"),
            ("", None, ""),
            ("\"", None, "\""),
            ("\"quoted\"", Some(StrayEnvSyntax::Quotes), "quoted"),
            ("'quoted'\r", Some(StrayEnvSyntax::Quotes), "quoted"),
            ("line\r\n", Some(StrayEnvSyntax::TrailingNewline), "line"),
            (
                "key # the shop's",
                Some(StrayEnvSyntax::TrailingComment),
                "key # the shop's",
            ),
            ("\ta b ", Some(StrayEnvSyntax::Whitespace), "a b"),
            ("a#b", None, "a#b"),
            (r#""a", "b""#, None, r#""a", "b""#),
            (r#"["a"]"#, None, r#"["a"]"#),
            ("it's", None, "it's"),
        ] {
            assert_eq!(
                (
                    StrayEnvSyntax::detect(value),
                    strip_quotes_and_whitespace(value)
                ),
                (artifact, normalized),
                "{value:?}"
            );
        }
    }

    proptest! {
        #[test]
        fn normalizing_any_string_yields_a_substring(value in any::<String>()) {
            prop_assert!(value.contains(strip_quotes_and_whitespace(&value)));
            prop_assert!(StrayEnvSyntax::detect(&value).is_some() || value.trim() == strip_quotes_and_whitespace(&value));
        }
    }
}
