//! Detects likely mistakes in values: unexpanded shell syntax, and quotes in secrets.

use tidings_common::secret;
use tidings_common::shell_syntax::{self, UnexpandedShellSyntax};

use super::super::keys::{ConfigKey, SECTIONS};
use super::super::value_type::ValueCategory;
use super::raw_values::StrayEnvSyntax;
use super::{ProblemCollector, RawSetting, SettingLocation, SettingSource};

/// Adds warnings about a suspicious value. Returns an error message if it must be rejected.
pub(super) fn check_suspicious_value<T>(
    key: &ConfigKey<T>,
    location: &SettingLocation<'_>,
    raw: RawSetting<'_>,
    problems: &mut ProblemCollector,
) -> Option<String> {
    let advice = match location.source {
        SettingSource::File if SECTIONS.iter().any(|it| it.name == location.table_path) => {
            let variable =
                format!("TIDINGS_{}__{}", location.table_path, location.name).to_ascii_uppercase();
            format!("write the value itself, or set {variable} in the environment")
        }
        SettingSource::File if key.secret => {
            format!("write the value itself, or set {}_file", location.name)
        }
        _ => "write the value itself".to_owned(),
    };
    let values = raw
        .as_text()
        .map(|text| vec![text.into()])
        .or_else(|| raw.to_list());
    let is_path = key.category == ValueCategory::Path;
    for text in values.unwrap_or_default() {
        let in_path = || shell_syntax::check_unexpanded_path(&text).filter(|_| is_path);
        let finding = match key.secret {
            true => shell_syntax::check_unexpanded_secret(&text, &advice).or_else(in_path),
            false => in_path().or_else(|| shell_syntax::check_unexpanded_text(&text, &advice)),
        };
        // `apply_env_var` has already reported a variable's stray syntax.
        let is_reported = matches!(location.source, SettingSource::Env(_))
            && StrayEnvSyntax::detect(&text).is_some();
        let is_checked = key.secret && !is_path && !is_reported;
        let warning = match finding {
            Some(UnexpandedShellSyntax::Reject(reason)) => return Some(reason),
            Some(UnexpandedShellSyntax::Warn(message)) => Some(message),
            None => secret::copy_paste_mistake_warning(&text)
                .filter(|_| is_checked)
                .map(str::to_owned),
        };
        if let Some(message) = warning {
            problems.add_warning(format!("{}: {message}", location.dotted_key()));
        }
    }
    None
}
