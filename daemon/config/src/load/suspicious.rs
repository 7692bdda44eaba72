//! Detects likely mistakes in values: unexpanded shell syntax, and quotes in secrets.

use tidings_common::secret;
use tidings_common::shell_syntax::{self, Finding};

use super::super::keys::{ConfigKey, SECTIONS};
use super::super::value_type::Category;
use super::{Location, Problems, RawSetting, Source};

/// Adds warnings about a suspicious value. Returns an error message if it must be rejected.
pub(super) fn check<T>(
    key: &ConfigKey<T>,
    location: &Location<'_>,
    raw: RawSetting<'_>,
    problems: &mut Problems,
) -> Option<String> {
    let advice = match location.source {
        Source::File if SECTIONS.iter().any(|it| it.name == location.table) => {
            let variable =
                format!("TIDINGS_{}__{}", location.table, location.name).to_ascii_uppercase();
            format!("write the value itself, or set {variable} in the environment")
        }
        Source::File if key.secret => {
            format!("write the value itself, or set {}_file", location.name)
        }
        _ => "write the value itself".to_owned(),
    };
    let values = raw
        .text()
        .map(|text| vec![text.into()])
        .or_else(|| raw.list());
    let is_path = key.category == Category::Path;
    for text in values.unwrap_or_default() {
        let in_path = || shell_syntax::check_path(&text).filter(|_| is_path);
        let finding = match key.secret {
            true => shell_syntax::check_secret(&text, &advice).or_else(in_path),
            false => in_path().or_else(|| shell_syntax::check_text(&text, &advice)),
        };
        // Environment variables get their own warnings in `apply_env_var`.
        let is_checked = key.secret && !is_path && !matches!(location.source, Source::Env(_));
        // A credential's byte-order mark has already been reported.
        let is_checked =
            is_checked && (location.source == Source::File || !text.starts_with('\u{feff}'));
        let warning = match finding {
            Some(Finding::Reject(reason)) => return Some(reason),
            Some(Finding::Warn(message)) => Some(message),
            None => secret::warning(&text)
                .filter(|_| is_checked)
                .map(str::to_owned),
        };
        if let Some(message) = warning {
            problems.warn(format!("{}: {message}", location.key()));
        }
    }
    None
}
