//! Detects shell syntax in settings, such as `${VARIABLE}` and `~/`. Neither program expands it.

use std::path::Path;

/// A problem with a value that a shell would have expanded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UnexpandedShellSyntax {
    /// The value must be rejected with this message: its unexpanded text is never intended, and
    /// would do harm.
    Reject(String),
    /// The value is accepted with this warning, since its unexpanded text may be intended.
    Warn(String),
}

/// Checks a secret for unexpanded variables. `advice` tells the user what to write instead.
pub fn check_unexpanded_secret(text: &str, advice: &str) -> Option<UnexpandedShellSyntax> {
    let within = |open, close| {
        text.strip_prefix(open)
            .and_then(|it| it.strip_suffix(close))
    };
    let is_name = |name: &str| {
        name.contains('_') && name.bytes().all(|it| it.is_ascii_uppercase() || it == b'_')
    };
    let is_placeholder = within("${", "}")
        .or(within("$(", ")"))
        .or(within("{{", "}}"))
        .is_some()
        || within("$", "").or(within("%", "%")).is_some_and(is_name);
    match is_placeholder {
        true => Some(UnexpandedShellSyntax::Reject(format!(
            "variables are not expanded, and anyone could guess this placeholder; {advice}"
        ))),
        false => check_unexpanded_text(text, advice),
    }
}

/// Checks a path for `~` and variables. An existing path may hold data, so it only gets a warning.
pub fn check_unexpanded_path(text: &str) -> Option<UnexpandedShellSyntax> {
    let is_expanded =
        text == "~" || ["~/", "$"].iter().any(|it| text.starts_with(it)) || text.contains("${");
    let message = "~ and variables are not expanded; write the absolute path".to_owned();
    is_expanded.then(|| match Path::new(text).exists() {
        true => UnexpandedShellSyntax::Warn(message),
        false => UnexpandedShellSyntax::Reject(message),
    })
}

/// Checks a setting that is neither a secret nor a path for an unexpanded `${…}`.
pub fn check_unexpanded_text(text: &str, advice: &str) -> Option<UnexpandedShellSyntax> {
    let has_variable = text
        .split_once("${")
        .is_some_and(|(_, rest)| rest.contains('}'));
    has_variable.then(|| UnexpandedShellSyntax::Warn(format!("${{…}} is not expanded; {advice}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_variable_placeholder_as_secret() {
        for text in [
            "${API_KEY}",
            "${KEY:-default}",
            "$(cat key)",
            "$API_KEY",
            "%API_KEY%",
            "{{ key }}",
        ] {
            assert!(
                matches!(
                    check_unexpanded_secret(text, ""),
                    Some(UnexpandedShellSyntax::Reject(_))
                ),
                "{text}"
            );
        }
        assert!(matches!(
            check_unexpanded_secret("mongodb://u:${P}@db", ""),
            Some(UnexpandedShellSyntax::Warn(_))
        ));
        for text in ["$argon2id$v=19$m=1", "$ECRET", "a${b"] {
            assert_eq!(check_unexpanded_secret(text, ""), None, "{text}");
        }
    }

    #[test]
    fn rejects_unexpanded_paths() {
        for text in ["~/tidings", "$HOME/tidings", "/srv/${NAME}"] {
            assert!(
                matches!(
                    check_unexpanded_path(text),
                    Some(UnexpandedShellSyntax::Reject(_))
                ),
                "{text}"
            );
        }
        assert_eq!(
            ["/srv/~a", "data~"].map(check_unexpanded_path),
            [None, None]
        );
    }
}
