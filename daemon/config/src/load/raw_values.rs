//! PURE: values as `.env` files and secrets of containers hand them over.
//!
//! `docker run --env-file` keeps quotes, systemd a comment at the end of a line, `source` the `\r` of
//! a file from Windows, and a Kubernetes secret made with `echo` its newline.

/// What a value brought along that its author hardly meant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Artifact {
    /// It stands in quotes.
    Quotes,
    /// It ends in the end of a line.
    TrailingNewline,
    /// Something like a comment stands behind it.
    TrailingComment,
}

impl Artifact {
    /// What of a value looks odd, if anything.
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

    /// How it is said.
    pub(super) fn description(self) -> &'static str {
        match self {
            Self::Quotes => "stands in quotes",
            Self::TrailingNewline => "ends in the end of a line",
            Self::TrailingComment => "has something like a comment behind it",
        }
    }
}

/// The value without quotes around it and without the end of a line. What looks like a comment may be
/// part of it, and stays.
pub(super) fn normalize(value: &str) -> &str {
    let value = value.trim();
    unquoted(value).unwrap_or(value)
}

fn unquoted(value: &str) -> Option<&str> {
    let within = |quote| value.strip_prefix(quote)?.strip_suffix(quote);
    let inner = within('"').or_else(|| within('\''))?;
    // `"a", "b"` is a list.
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
