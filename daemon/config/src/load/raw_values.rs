//! PURE: values as `.env` files and secrets of containers hand them over.
//!
//! `docker run --env-file` keeps quotes, systemd a comment at the end of a line, `source` the `\r` of
//! a file from Windows, and a Kubernetes secret made with `echo` its newline.

/// What a value brought along that its author hardly meant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Odd {
    /// It stands in quotes.
    Quotes,
    /// It ends in the end of a line.
    LineEnd,
    /// Something like a comment stands behind it.
    Comment,
}

impl Odd {
    /// What of a value looks odd, if anything.
    pub(super) fn find(value: &str) -> Option<Self> {
        if unquoted(value.trim()).is_some() {
            Some(Self::Quotes)
        } else if value.ends_with(['\r', '\n']) {
            Some(Self::LineEnd)
        } else if value.contains(" #") {
            Some(Self::Comment)
        } else {
            None
        }
    }

    /// How it is said.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Quotes => "stands in quotes",
            Self::LineEnd => "ends in the end of a line",
            Self::Comment => "has something like a comment behind it",
        }
    }
}

/// The value without quotes around it and without the end of a line. What looks like a comment may be
/// part of it, and stays.
pub(super) fn meant(value: &str) -> &str {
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
    fn what_was_meant_is_found() {
        for (value, odd, meaning) in [
            ("plain", None, "plain"),
            ("", None, ""),
            ("\"", None, "\""),
            ("\"quoted\"", Some(Odd::Quotes), "quoted"),
            ("'quoted'\r", Some(Odd::Quotes), "quoted"),
            ("line\r\n", Some(Odd::LineEnd), "line"),
            ("key # the shop's", Some(Odd::Comment), "key # the shop's"),
            ("a#b", None, "a#b"),
            (r#""a", "b""#, None, r#""a", "b""#),
            (r#"["a"]"#, None, r#"["a"]"#),
            ("it's", None, "it's"),
        ] {
            assert_eq!(
                (Odd::find(value), meant(value)),
                (odd, meaning),
                "{value:?}"
            );
        }
    }

    proptest! {
        #[test]
        fn any_text_has_a_meaning(value in any::<String>()) {
            prop_assert!(value.contains(meant(&value)));
            prop_assert!(Odd::find(&value).is_some() || value.trim() == meant(&value));
        }
    }
}
