//! Unparsed values of settings and their sources.

use std::borrow::Cow;
use std::fmt;

use toml::{Table, Value};

/// Origin of a setting's value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SettingSource {
    /// The configuration file.
    File,
    /// The named environment variable.
    Env(String),
    /// The named systemd credential.
    SystemdCredential(String),
}

/// A setting's value before it is parsed as the type that its key requires.
///
/// Values in the file must have the proper TOML type. Environment values are strings, which are
/// also parsed as numbers, booleans or comma-separated lists.
#[derive(Clone, Copy)]
pub(super) enum RawSetting<'a> {
    TomlValue(&'a Value),
    EnvString(&'a str),
}

impl<'a> RawSetting<'a> {
    pub(super) fn as_text(self) -> Option<&'a str> {
        match self {
            Self::TomlValue(value) => value.as_str(),
            Self::EnvString(text) => Some(text),
        }
    }

    pub(super) fn as_integer(self) -> Option<i64> {
        match self {
            Self::TomlValue(value) => value.as_integer(),
            Self::EnvString(text) => text.trim().parse().ok(),
        }
    }

    pub(super) fn as_bool(self) -> Option<bool> {
        match self {
            Self::TomlValue(value) => value.as_bool(),
            Self::EnvString(text) => text.trim().parse().ok(),
        }
    }

    pub(super) fn to_list(self) -> Option<Vec<Cow<'a, str>>> {
        match self {
            Self::TomlValue(value) => {
                let items = value.as_array()?.iter();
                items.map(|item| item.as_str().map(Cow::Borrowed)).collect()
            }
            Self::EnvString(text) if is_toml_array(text) => {
                let table: Table = format!("list = {text}").parse().ok()?;
                let items = table.get("list")?.as_array()?.iter();
                items
                    .map(|item| item.as_str().map(|text| Cow::Owned(text.to_owned())))
                    .collect()
            }
            Self::EnvString(text) => {
                let items = text
                    .split(',')
                    .map(str::trim)
                    .filter(|item| !item.is_empty());
                Some(items.map(Cow::Borrowed).collect())
            }
        }
    }
}

/// Returns whether `text` starts with a `[` that does not open an IPv6 address.
fn is_toml_array(text: &str) -> bool {
    let is_ipv6 = |rest: &str| {
        let address = rest.split([']', '%', '/']).next().unwrap_or_default();
        address.parse::<std::net::Ipv6Addr>().is_ok()
    };
    let rest = text.trim_start().strip_prefix('[');
    rest.is_some_and(|rest| !is_ipv6(rest))
}

/// Formats the value as TOML.
impl fmt::Display for RawSetting<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TomlValue(value) => write!(f, "{value}"),
            Self::EnvString(text) => write!(f, "{}", Value::String((*text).to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn environment_lists_may_be_comma_separated_or_toml() {
        for text in ["a, b", "a,b,", r#"["a", "b"]"#, r#" ["a","b"]"#] {
            assert_eq!(
                RawSetting::EnvString(text).to_list().unwrap(),
                ["a", "b"],
                "{text}"
            );
        }
        assert!(RawSetting::EnvString("").to_list().unwrap().is_empty());
        assert!(RawSetting::EnvString("[1]").to_list().is_none());
        assert!(RawSetting::EnvString("[\"a\"").to_list().is_none());
    }

    #[test]
    fn file_values_are_not_coerced() {
        let number = Value::String("5".into());
        assert_eq!(RawSetting::TomlValue(&number).as_integer(), None);
        assert_eq!(RawSetting::EnvString("5").as_integer(), Some(5));
        assert_eq!(RawSetting::TomlValue(&number).to_list(), None);
        assert_eq!(RawSetting::EnvString("true").as_bool(), Some(true));
        assert_eq!(RawSetting::EnvString("yes").as_bool(), None);
    }
}
