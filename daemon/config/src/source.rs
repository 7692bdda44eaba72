//! Unparsed values of settings and their sources.

use std::borrow::Cow;
use std::fmt;

use toml::{Table, Value};

/// Origin of a setting's value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// The configuration file.
    File,
    /// The named environment variable.
    Env(String),
    /// The named systemd credential.
    Credential(String),
}

/// A setting's value before it is parsed as the type that its key requires.
///
/// Values in the file must have the proper TOML type. Environment values are strings, which are
/// also parsed as numbers, booleans or comma-separated lists.
#[derive(Clone, Copy)]
pub(super) enum RawSetting<'a> {
    File(&'a Value),
    Env(&'a str),
}

impl<'a> RawSetting<'a> {
    pub(super) fn text(self) -> Option<&'a str> {
        match self {
            Self::File(value) => value.as_str(),
            Self::Env(text) => Some(text),
        }
    }

    pub(super) fn integer(self) -> Option<i64> {
        match self {
            Self::File(value) => value.as_integer(),
            Self::Env(text) => text.trim().parse().ok(),
        }
    }

    pub(super) fn boolean(self) -> Option<bool> {
        match self {
            Self::File(value) => value.as_bool(),
            Self::Env(text) => text.trim().parse().ok(),
        }
    }

    pub(super) fn list(self) -> Option<Vec<Cow<'a, str>>> {
        match self {
            Self::File(value) => {
                let items = value.as_array()?.iter();
                items.map(|item| item.as_str().map(Cow::Borrowed)).collect()
            }
            Self::Env(text) if is_toml_array(text) => {
                let table: Table = format!("list = {text}").parse().ok()?;
                let items = table.get("list")?.as_array()?.iter();
                items
                    .map(|item| item.as_str().map(|text| Cow::Owned(text.to_owned())))
                    .collect()
            }
            Self::Env(text) => {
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
            Self::File(value) => write!(f, "{value}"),
            Self::Env(text) => write!(f, "{}", Value::String((*text).to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn environment_lists_may_be_comma_separated_or_toml() {
        for text in ["a, b", "a,b,", r#"["a", "b"]"#, r#" ["a","b"]"#] {
            assert_eq!(RawSetting::Env(text).list().unwrap(), ["a", "b"], "{text}");
        }
        assert!(RawSetting::Env("").list().unwrap().is_empty());
        assert!(RawSetting::Env("[1]").list().is_none());
        assert!(RawSetting::Env("[\"a\"").list().is_none());
    }

    #[test]
    fn file_values_are_not_coerced() {
        let number = Value::String("5".into());
        assert_eq!(RawSetting::File(&number).integer(), None);
        assert_eq!(RawSetting::Env("5").integer(), Some(5));
        assert_eq!(RawSetting::File(&number).list(), None);
        assert_eq!(RawSetting::Env("true").boolean(), Some(true));
        assert_eq!(RawSetting::Env("yes").boolean(), None);
    }
}
