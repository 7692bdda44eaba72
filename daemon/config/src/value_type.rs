//! Value types of settings: how each is parsed, displayed and described in errors.
//!
//! | module | value types |
//! |---|---|
//! | `channel` | channels, rooms and events |
//! | `mongo` | MongoDB connection strings, collections and fields |
//! | `web` | addresses, URLs and HTTP names |
//! | `units` | parsing and formatting of durations and sizes |

use std::borrow::Cow;
use std::fmt::Display;
use std::path::PathBuf;
use std::time::Duration;

use toml::Value;

use super::{AdminUiMode, AuthMode, KeySource, LogFormat, Secret, source::RawSetting};
use crate::passwords;

/// Builds the value type of a list whose items are parsed with `$read`.
macro_rules! list {
    ($allowed:expr, $read:expr $(,)?) => {
        $crate::value_type::ValueType {
            category: $crate::value_type::Category::Other,
            allowed: $allowed,
            read: |raw| $crate::value_type::each(raw, $read),
            show: |value| $crate::value_type::show_list(value),
        }
    };
}

/// Builds the value type of a printable ASCII string that satisfies a predicate.
macro_rules! such {
    ($allowed:expr, $is_one:expr $(,)?) => {
        $crate::value_type::ValueType::text($allowed, |raw| $crate::value_type::such(raw, $is_one))
    };
}

/// Builds the value type of an optional value, where `""` means `None`.
macro_rules! optional {
    ($allowed:expr, $read:expr $(,)?) => {
        $crate::value_type::ValueType {
            category: $crate::value_type::Category::Other,
            allowed: $allowed,
            read: |raw| $crate::value_type::unless_empty(raw, $read),
            show: $crate::value_type::show_optional,
        }
    };
}

mod channel;
mod mongo;
pub(super) mod units;
mod web;

pub(super) use channel::{CASE, CHARS, CLASS, EVENT_NAME, EVENTS, NAMESPACE, ROOMS};
pub(super) use mongo::{
    COLLECTION, CONDITIONS, DATABASE, DOCUMENT_ID, FIELD, FIELD_PATH, FIELDS, OPERATIONS,
    OPTIONAL_PASSPHRASE, OPTIONAL_ROOM, OPTIONAL_URI, REQUIRED_COLLECTION, SORT, STREAM_NAME,
    TOP_LEVEL_FIELDS,
};
pub(super) use web::{
    ADDRESS, CLIENT_IP_HEADER, CONTACT, COOKIE, DOMAINS, HOST_NAME, HTTPS_URL, NETWORKS,
    OPTIONAL_ADDRESS, OPTIONAL_HOST, ORIGINS, SEEDS, TRANSPORTS, URL, URL_PATH,
};

/// Parser, formatter and description for one type of setting.
pub(super) struct ValueType<T> {
    pub(super) category: Category,
    /// Description of the valid values, worded to follow "must be".
    pub(super) allowed: &'static str,
    pub(super) read: fn(RawSetting<'_>) -> Result<T, InvalidValue>,
    pub(super) show: fn(&T) -> Value,
}

/// Category of a value type. Selects the checks for likely mistakes in a value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Category {
    /// A value that may be a file or directory path, checked for unexpanded shell syntax.
    Path,
    /// A duration, checked for `M` (months) in place of `m` (minutes).
    Duration,
    /// Any other value.
    Other,
}

impl<T: Display> ValueType<T> {
    /// Creates a value type that is displayed as a TOML string.
    const fn text(
        allowed: &'static str,
        read: fn(RawSetting<'_>) -> Result<T, InvalidValue>,
    ) -> Self {
        Self {
            category: Category::Other,
            allowed,
            read,
            show: show_text,
        }
    }
}

/// Error for a value that does not fit its type, with optional detail.
#[derive(Debug, Default, PartialEq)]
pub(super) struct InvalidValue(pub(super) Option<String>);

const MIN_SECRET_CHARS: usize = 16;

impl<T: Copy + TryFrom<i64> + TryInto<i64>> ValueType<T> {
    const fn number(allowed: &'static str) -> Self {
        Self {
            category: Category::Other,
            allowed,
            read: number,
            show: show_number,
        }
    }
}

pub(super) const COUNT: ValueType<usize> = ValueType::number("a whole number, 0 or more");

pub(super) const LIMIT: ValueType<u32> = ValueType::number("a whole number, 0 for no limit");

pub(super) const CONNECTIONS: ValueType<usize> = ValueType::number(LIMIT.allowed);

pub(super) const LIMIT_OR_AUTO: ValueType<Option<u32>> = ValueType {
    category: Category::Other,
    allowed: "\"auto\", or a whole number, 0 for no limit",
    read: |raw| match raw.text() {
        Some("auto") => Ok(None),
        _ => number(raw).map(Some),
    },
    show: |limit| match limit {
        Some(limit) => show_number(limit),
        None => Value::String("auto".into()),
    },
};

pub(super) const POSITIVE: ValueType<usize> = ValueType {
    category: Category::Other,
    allowed: "a whole number above 0",
    read: positive,
    show: show_number,
};

pub(super) const SIZE: ValueType<usize> = ValueType {
    category: Category::Other,
    allowed: "a size above 0 such as \"1MB\" (1,000,000) or \"1MiB\" (1,048,576), or bytes",
    read: size,
    show: show_size,
};

/// The lower bound is hyper's minimum buffer size for request headers, 8 KiB.
pub(super) const HEADER_SIZE: ValueType<usize> = ValueType {
    category: Category::Other,
    allowed: "a size from \"8KiB\" to \"1MiB\", or bytes",
    read: |raw| {
        let size = size(raw)?;
        Some(size)
            .filter(|size| (8 << 10..=1 << 20).contains(size))
            .or_invalid()
    },
    show: show_size,
};

pub(super) const DURATION: ValueType<Duration> = ValueType {
    category: Category::Duration,
    allowed: "a duration above 0, such as \"25s\", \"250ms\" or \"2m\"",
    read: |raw| duration(raw).filter(|value| !value.is_zero()).or_invalid(),
    show: show_duration,
};

pub(super) const DURATION_OR_OFF: ValueType<Duration> = ValueType {
    category: Category::Duration,
    allowed: "a duration such as \"120s\", \"250ms\" or \"2m\", or \"0s\" for none",
    read: |raw| duration(raw).or_invalid(),
    show: show_duration,
};

pub(super) const BOOLEAN: ValueType<bool> = ValueType {
    category: Category::Other,
    allowed: "true or false",
    read: |raw| raw.boolean().or_invalid(),
    show: |value| Value::Boolean(*value),
};

pub(super) const LOG_LEVEL: ValueType<String> = such!(
    "off, error, warn, info, debug or trace, or directives such as \
              \"info,tidings::shard=debug\"",
    is_log_filter
);

pub(super) const OPTIONAL_NAME: ValueType<String> = ValueType::text(
    "1 to 255 printable ASCII characters without spaces, or \"\" for none",
    |raw| match raw.text() {
        Some("") => Ok(String::new()),
        _ => parse_name(raw),
    },
);

pub(super) const NAME: ValueType<String> = ValueType::text(
    "1 to 255 printable ASCII characters without spaces",
    parse_name,
);

pub(super) const DIR: ValueType<PathBuf> = ValueType {
    category: Category::Path,
    allowed: "a directory path",
    read: |raw| {
        raw.text()
            .filter(|text| !text.is_empty())
            .map(PathBuf::from)
            .or_invalid()
    },
    show: |value| Value::String(value.display().to_string()),
};

pub(super) const FILE: ValueType<PathBuf> = ValueType {
    category: Category::Path,
    allowed: "the path of a PEM file, or \"\" for none",
    read: |raw| Ok(optional_path(raw)?.unwrap_or_default()),
    show: |value| Value::String(value.display().to_string()),
};

pub(super) const OPTIONAL_DIR: ValueType<Option<PathBuf>> = ValueType {
    category: Category::Path,
    allowed: "a directory path, or \"\" for none",
    read: optional_path,
    show: show_optional_path,
};

pub(super) const OPTIONAL_FILE: ValueType<Option<PathBuf>> = ValueType {
    category: Category::Path,
    allowed: "a file path, or \"\" for none",
    read: optional_path,
    show: show_optional_path,
};

fn optional_path(raw: RawSetting<'_>) -> Result<Option<PathBuf>, InvalidValue> {
    let text = raw.text().or_invalid()?;
    if text.contains("-----BEGIN") {
        return Err(InvalidValue(Some(
            "expected a path, not the file's contents".to_owned(),
        )));
    }
    Ok((!text.is_empty()).then(|| PathBuf::from(text)))
}

fn show_optional_path(path: &Option<PathBuf>) -> Value {
    let path = path.as_deref().map(std::path::Path::display);
    Value::String(path.map(|path| path.to_string()).unwrap_or_default())
}

pub(super) const CLUSTER_KEY: ValueType<Option<KeySource>> = ValueType {
    category: Category::Path,
    allowed: "a key file path, the file's contents, a secret of 32 or more letters and digits, or \
              \"\" for none",
    read: |raw| unless_empty(raw, |text| Ok(KeySource::new(text))),
    show: show_optional,
};

pub(super) const SECRETS: ValueType<Vec<Secret>> = ValueType {
    category: Category::Other,
    allowed: "a list of secrets of 16 characters or more",
    read: |raw| {
        let items = raw.list().or_invalid()?;
        items.iter().map(|text| parse_secret(text)).collect()
    },
    show: |value| show_list(value),
};

pub(super) const OPTIONAL_SECRET: ValueType<Option<Secret>> = optional!(
    "a secret of 16 characters or more, or \"\" for none",
    parse_secret
);

pub(super) const AUTH_MODE: ValueType<AuthMode> = ValueType {
    category: Category::Other,
    allowed: "\"auto\", \"session\", \"backend\" or \"none\"",
    read: |raw| one_of(raw, &AUTH_MODES),
    show: |value| name_of(value, &AUTH_MODES),
};

const AUTH_MODES: [(&str, AuthMode); 4] = [
    ("auto", AuthMode::Auto),
    ("session", AuthMode::Session),
    ("backend", AuthMode::Backend),
    ("none", AuthMode::None),
];

pub(super) const OPTIONAL_PASSWORD_HASH: ValueType<Option<Secret>> = optional!(
    "an argon2id hash that begins with \"$argon2id$v=19$\", or \"\" for none",
    |text| passwords::is_valid_hash(text)
        .then(|| Secret::new(text))
        .or_invalid()
);

pub(super) const ADMIN_UI_MODE: ValueType<AdminUiMode> = ValueType {
    category: Category::Other,
    allowed: "\"production\" or \"development\"",
    read: |raw| one_of(raw, &ADMIN_UI_MODES),
    show: |value| name_of(value, &ADMIN_UI_MODES),
};

const ADMIN_UI_MODES: [(&str, AdminUiMode); 2] = [
    ("production", AdminUiMode::Production),
    ("development", AdminUiMode::Development),
];

pub(super) const LOG_FORMAT: ValueType<LogFormat> = ValueType {
    category: Category::Other,
    allowed: "\"text\" or \"json\"",
    read: |raw| one_of(raw, &LOG_FORMATS),
    show: |value| name_of(value, &LOG_FORMATS),
};

const LOG_FORMATS: [(&str, LogFormat); 2] = [("text", LogFormat::Text), ("json", LogFormat::Json)];

fn number<T: TryFrom<i64>>(raw: RawSetting<'_>) -> Result<T, InvalidValue> {
    raw.integer()
        .and_then(|number| T::try_from(number).ok())
        .or_invalid()
}

fn positive(raw: RawSetting<'_>) -> Result<usize, InvalidValue> {
    number(raw).and_then(|number| Some(number).filter(|n| *n > 0).or_invalid())
}

fn show_number<T: Copy + TryInto<i64>>(value: &T) -> Value {
    Value::Integer((*value).try_into().unwrap_or(i64::MAX))
}

fn size(raw: RawSetting<'_>) -> Result<usize, InvalidValue> {
    if raw.integer().is_some() {
        return positive(raw);
    }
    raw.text()
        .and_then(units::parse_size)
        .filter(|bytes| *bytes > 0)
        .or_invalid()
}

fn show_size(bytes: &usize) -> Value {
    units::format_size(*bytes).map_or_else(|| show_number(bytes), Value::String)
}

fn duration(raw: RawSetting<'_>) -> Option<Duration> {
    units::parse_duration(raw.text()?)
}

fn show_duration(value: &Duration) -> Value {
    Value::String(units::format_duration(*value))
}

fn printable_ascii(raw: RawSetting<'_>) -> Option<String> {
    let text = raw.text()?;
    let is_printable =
        (1..=255).contains(&text.len()) && text.chars().all(|c| c.is_ascii_graphic());
    is_printable.then(|| text.to_owned())
}

fn such(raw: RawSetting<'_>, is_valid: impl Fn(&str) -> bool) -> Result<String, InvalidValue> {
    printable_ascii(raw)
        .filter(|text| is_valid(text))
        .or_invalid()
}

fn unless_empty<T>(
    raw: RawSetting<'_>,
    read: impl Fn(&str) -> Result<T, InvalidValue>,
) -> Result<Option<T>, InvalidValue> {
    match raw.text().or_invalid()? {
        "" => Ok(None),
        text => read(text).map(Some),
    }
}

/// Parses a printable ASCII name. The error identifies the first invalid character.
fn parse_name(raw: RawSetting<'_>) -> Result<String, InvalidValue> {
    let bad_char = |text: &str| text.chars().find(|c| !c.is_ascii_graphic());
    let bad_char = raw.text().and_then(bad_char);
    let reason = bad_char.map(|c| format!("{c:?} is not allowed"));
    printable_ascii(raw).ok_or(InvalidValue(reason))
}

fn is_log_filter(text: &str) -> bool {
    let is_level = |level: &str| level.parse::<tracing::level_filters::LevelFilter>().is_ok();
    text.split(',')
        .all(|directive| match directive.rsplit_once('=') {
            Some((target, level)) => !target.is_empty() && is_level(level),
            None => is_level(directive),
        })
}

fn parse_secret(text: &str) -> Result<Secret, InvalidValue> {
    let is_long = text.chars().count() >= MIN_SECRET_CHARS;
    is_long.then(|| Secret::new(text)).or_invalid()
}

fn each<T>(
    raw: RawSetting<'_>,
    read: fn(&str) -> Result<T, String>,
) -> Result<Vec<T>, InvalidValue> {
    let items: Vec<Cow<'_, str>> = raw.list().or_invalid()?;
    items
        .iter()
        .map(|item| read(item).map_err(|reason| InvalidValue(Some(reason))))
        .collect()
}

fn not_a(text: &str, expected: &str) -> String {
    format!("{text:?} is not {expected}")
}

fn one_of<T: Copy>(raw: RawSetting<'_>, choices: &[(&str, T)]) -> Result<T, InvalidValue> {
    let text = raw.text().or_invalid()?;
    choices
        .iter()
        .find(|(name, _)| *name == text)
        .map(|(_, value)| *value)
        .or_invalid()
}

fn name_of<T: PartialEq>(value: &T, choices: &[(&str, T)]) -> Value {
    let found = choices.iter().find(|(_, choice)| choice == value);
    Value::from(found.map(|(name, _)| *name).unwrap_or_default())
}

fn show_text<T: Display>(value: &T) -> Value {
    Value::String(value.to_string())
}

fn show_optional<T: Display>(value: &Option<T>) -> Value {
    Value::String(value.as_ref().map(T::to_string).unwrap_or_default())
}

fn show_list<T: Display>(values: &[T]) -> Value {
    Value::Array(values.iter().map(show_text).collect())
}

trait OrInvalid<T> {
    /// Converts `None` into an `InvalidValue` without detail.
    fn or_invalid(self) -> Result<T, InvalidValue>;
}

impl<T> OrInvalid<T> for Option<T> {
    fn or_invalid(self) -> Result<T, InvalidValue> {
        self.ok_or_else(InvalidValue::default)
    }
}
