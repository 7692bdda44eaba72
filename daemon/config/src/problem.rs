//! Configuration errors and their messages.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use tidings_common::text_file::redact_path;

use super::source::SettingSource;

/// Error from loading a [`Config`](super::Config).
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error(
        "cannot read the configuration file {}: {error}",
        format_path_or_redact(path)
    )]
    UnreadableFile {
        /// Path of the file.
        path: PathBuf,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// The file is not valid TOML. The offending text is omitted, as it may be a secret.
    #[error("line {line} of the configuration file is not valid TOML: {message}")]
    Syntax {
        /// Line number, starting at 1.
        line: usize,
        /// The parser's message.
        message: String,
    },
    /// One or more settings are invalid. Lists every problem that was found.
    #[error("{}", format_problems(.0))]
    InvalidSettings(Vec<SettingProblem>),
}

/// Formats a path, redacting it if it looks like file contents, which may include secrets.
fn format_path_or_redact(path: &Path) -> String {
    let text = path.display().to_string();
    match text.contains(['=', '\n']) {
        true => redact_path(path),
        false => text,
    }
}

fn format_problems(problems: &[SettingProblem]) -> String {
    let lines: Vec<_> = problems
        .iter()
        .map(|problem| format!("  {problem}"))
        .collect();
    let noun = if lines.len() == 1 {
        "problem"
    } else {
        "problems"
    };
    format!(
        "{} {noun} in the configuration:\n{}",
        lines.len(),
        lines.join("\n")
    )
}

/// An invalid setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingProblem {
    /// Name of the setting, as `section.key`.
    pub key: String,
    /// The value as TOML, with secrets redacted. `None` for an unknown key.
    pub value: Option<String>,
    /// Origin of the value. `None` if it is unset or the problem is a conflict between settings.
    pub source: Option<SettingSource>,
    /// Description of the problem and of the valid values.
    pub message: String,
}

impl fmt::Display for SettingProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.key)?;
        if let Some(value) = &self.value {
            write!(f, " = {value}")?;
        }
        match &self.source {
            Some(SettingSource::Env(name)) => write!(f, " (from {name})")?,
            Some(SettingSource::SystemdCredential(name)) => {
                write!(f, " (from the credential {name})")?
            }
            Some(SettingSource::File) | None => {}
        }
        write!(f, ": {}", self.message)
    }
}

/// Collector for the errors and warnings found during loading.
#[derive(Default)]
pub(super) struct ProblemCollector {
    errors: Vec<SettingProblem>,
    /// Settings whose given value could not be used.
    invalid_keys: Vec<String>,
    warnings: Vec<String>,
}

impl ProblemCollector {
    /// Reports a value that cannot be used.
    pub(super) fn add_error(&mut self, problem: SettingProblem) {
        self.invalid_keys.push(problem.key.clone());
        self.errors.push(problem);
    }

    /// Adds a warning about a value that is valid but may be a mistake.
    pub(super) fn add_warning(&mut self, text: String) {
        self.warnings.push(text);
    }

    /// Removes and returns the warnings collected so far.
    pub(super) fn take_warnings(&mut self) -> Vec<String> {
        std::mem::take(&mut self.warnings)
    }

    /// Reports a conflict between the setting `key` and the settings in `others`.
    ///
    /// Does nothing if one of these settings has an invalid value: its default is in use then, and the
    /// conflict would be misleading.
    pub(super) fn add_conflict(
        &mut self,
        key: &str,
        value: impl Into<String>,
        others: &[&str],
        message: impl Into<String>,
    ) {
        if self.has_invalid_value(key) || others.iter().any(|other| self.has_invalid_value(other)) {
            return;
        }
        let problem = SettingProblem {
            key: key.to_owned(),
            value: Some(value.into()),
            source: None,
            message: message.into(),
        };
        if !self.errors.contains(&problem) {
            self.errors.push(problem);
        }
    }

    /// Reports a required text that was left out. Its conflicts are then ignored.
    pub(super) fn add_missing(&mut self, key: &str, message: String) {
        self.add_conflict(key, "\"\"", &[], message);
        self.invalid_keys.push(key.to_owned());
    }

    /// Returns whether the value that was given for `key` could not be used.
    pub(super) fn has_invalid_value(&self, key: &str) -> bool {
        self.invalid_keys.iter().any(|it| it == key)
    }

    /// Returns whether a problem has been reported for a table, or for any of its settings.
    pub(super) fn has_problem_in(&self, table: &str) -> bool {
        self.errors.iter().any(|it| it.key.starts_with(table))
    }

    /// Returns whether a problem has been reported for `key` with this value.
    pub(super) fn has_problem_with_value(&self, key: &str, value: &str) -> bool {
        let mut errors = self.errors.iter();
        errors.any(|problem| problem.key == key && problem.value.as_deref() == Some(value))
    }

    pub(super) fn into_result(self) -> Result<(), ConfigError> {
        if self.errors.is_empty() {
            Ok(())
        } else {
            Err(ConfigError::InvalidSettings(self.errors))
        }
    }
}

/// Builds the message for an unknown key, with the closest match and all valid keys.
pub(super) fn unknown_key_message<'a>(
    name: &str,
    known: impl IntoIterator<Item = &'a str>,
) -> String {
    let known: Vec<_> = known.into_iter().collect();
    let hint = match closest_known_name(name, known.iter().copied()) {
        Some(other) => format!("; did you mean {other}?"),
        None => ";".to_owned(),
    };
    format!("unknown{hint} valid keys: {}", known.join(", "))
}

/// Returns the known name closest to `name`, if it is close enough to be a typo.
pub(super) fn closest_known_name<'a>(
    name: &str,
    known: impl IntoIterator<Item = &'a str>,
) -> Option<&'a str> {
    let ranked = known
        .into_iter()
        .map(|other| (edit_distance(name, other), other));
    let (edits, other) = ranked.min()?;
    (edits <= 1 + name.len() / 4).then_some(other)
}

/// Returns the Levenshtein distance between two strings.
pub(super) fn edit_distance(left: &str, right: &str) -> usize {
    let mut row: Vec<usize> = (0..=right.len()).collect();
    for (l, a) in left.bytes().enumerate() {
        let mut diagonal = row[0];
        row[0] = l + 1;
        for (r, b) in right.bytes().enumerate() {
            let replaced = diagonal + usize::from(a != b);
            diagonal = row[r + 1];
            row[r + 1] = replaced.min(row[r] + 1).min(diagonal + 1);
        }
    }
    row[right.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn computes_edit_distance() {
        for (left, right, edits) in [
            ("", "", 0),
            ("a", "", 1),
            ("public", "public", 0),
            ("publc", "public", 1),
            ("pubilc", "public", 2),
            ("kitten", "sitting", 3),
        ] {
            assert_eq!(edit_distance(left, right), edits, "{left} {right}");
            assert_eq!(edit_distance(right, left), edits, "{right} {left}");
        }
    }

    #[test]
    fn suggests_only_close_matches() {
        let known = ["public", "private"];
        assert_eq!(
            unknown_key_message("pubic", known),
            "unknown; did you mean public? valid keys: public, private"
        );
        assert_eq!(
            unknown_key_message("colour", known),
            "unknown; valid keys: public, private"
        );
    }
}
