//! Detects shell syntax in settings, such as `${VARIABLE}` and `~/`. Neither program expands it.

use std::path::Path;

/// A problem with a value that a shell would have expanded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// The literal value is never intended, and would do harm.
    Reject(String),
    /// The literal value may be intended.
    Warn(String),
}

/// Checks a secret for unexpanded variables. `advice` tells the user what to write instead.
pub fn check_secret(text: &str, advice: &str) -> Option<Finding> {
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
        true => Some(Finding::Reject(format!(
            "variables are not expanded, and anyone could guess this placeholder; {advice}"
        ))),
        false => check_text(text, advice),
    }
}

/// Checks a path for `~` and variables. An existing path may hold data, so it only gets a warning.
pub fn check_path(text: &str) -> Option<Finding> {
    let is_expanded =
        text == "~" || ["~/", "$"].iter().any(|it| text.starts_with(it)) || text.contains("${");
    let message = "~ and variables are not expanded; write the absolute path".to_owned();
    is_expanded.then(|| match Path::new(text).exists() {
        true => Finding::Warn(message),
        false => Finding::Reject(message),
    })
}

/// Checks any other value for `${…}`.
pub fn check_text(text: &str, advice: &str) -> Option<Finding> {
    let has_variable = text
        .split_once("${")
        .is_some_and(|(_, rest)| rest.contains('}'));
    has_variable.then(|| Finding::Warn(format!("${{…}} is not expanded; {advice}")))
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
                matches!(check_secret(text, ""), Some(Finding::Reject(_))),
                "{text}"
            );
        }
        assert!(matches!(
            check_secret("mongodb://u:${P}@db", ""),
            Some(Finding::Warn(_))
        ));
        for text in ["$argon2id$v=19$m=1", "$ECRET", "a${b"] {
            assert_eq!(check_secret(text, ""), None, "{text}");
        }
    }

    #[test]
    fn rejects_unexpanded_paths() {
        for text in ["~/tidings", "$HOME/tidings", "/srv/${NAME}"] {
            assert!(
                matches!(check_path(text), Some(Finding::Reject(_))),
                "{text}"
            );
        }
        assert_eq!(["/srv/~a", "data~"].map(check_path), [None, None]);
    }
}
