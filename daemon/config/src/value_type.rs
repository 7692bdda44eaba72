//! Value types of settings: how each is parsed, displayed and described in errors.
//!
//! | module | value types |
//! |---|---|
//! | `channel` | channels, rooms and events |
//! | `login` | claims, tokens and forwarded logins |
//! | `mongo` | MongoDB connection strings, collections and fields |
//! | `web` | addresses, URLs and HTTP names |
//! | `units` | parsing and formatting of durations and sizes |

use std::borrow::Cow;
use std::fmt::Display;
use std::path::PathBuf;
use std::time::Duration;

use toml::Value;

use super::{AdminUiMode, AuthMode, ClusterKeySource, LogFormat, Secret, source::RawSetting};
use crate::passwords;

/// Builds the value type of a list whose items are parsed with `$read`.
macro_rules! list_value_type {
    ($allowed:expr, $read:expr $(,)?) => {
        $crate::value_type::ValueType {
            category: $crate::value_type::ValueCategory::Other,
            allowed_values: $allowed,
            parse_raw: |raw| $crate::value_type::parse_each_item(raw, $read),
            to_toml: |value| $crate::value_type::list_to_toml(value),
        }
    };
}

/// Builds the value type of a printable ASCII string that satisfies a predicate.
macro_rules! parse_validated_string {
    ($allowed:expr, $is_one:expr $(,)?) => {
        $crate::value_type::ValueType::new_text($allowed, |raw| {
            $crate::value_type::parse_validated_string(raw, $is_one)
        })
    };
}

/// Builds the value type of an optional value, where `""` means `None`.
macro_rules! optional_value_type {
    ($allowed:expr, $read:expr $(,)?) => {
        $crate::value_type::ValueType {
            category: $crate::value_type::ValueCategory::Other,
            allowed_values: $allowed,
            parse_raw: |raw| $crate::value_type::parse_unless_empty(raw, $read),
            to_toml: $crate::value_type::optional_to_toml,
        }
    };
}

/// Builds the value type of a setting that overrides another one, and is `None` unless it is given.
macro_rules! override_value_type {
    ($inner:expr) => {
        ValueType {
            category: $inner.category,
            allowed_values: $inner.allowed_values,
            parse_raw: |raw| ($inner.parse_raw)(raw).map(Some),
            to_toml: |value| ($inner.to_toml)(&value.unwrap_or_default()),
        }
    };
}

mod channel;
mod login;
mod mongo;
pub(super) mod units;
mod web;

pub(super) use channel::{
    CASE_CONVERSION_TYPE, CHARACTER_SET_OVERRIDE_TYPE, CHARACTER_SET_TYPE, CLIENT_EVENT_LIST_TYPE,
    DELIVERY_CLASS_TYPE, EVENT_NAME_TYPE, EVENT_PATTERN_LIST_TYPE, NAMESPACE_NAME_TYPE,
    ROOM_TEMPLATE_LIST_TYPE,
};
pub(super) use login::{
    ALGORITHM_LIST_TYPE, CLAIM_NAME_LIST_TYPE, CLAIM_NAME_TYPE, COOKIE_NAME_LIST_TYPE,
    HEADER_NAME_LIST_TYPE, HEADER_TABLE_TYPE, OPTIONAL_COOKIE_NAME_TYPE, OPTIONAL_TEXT_TYPE,
    OPTIONAL_URL_TYPE, PUBLIC_KEY_TYPE, REQUIRED_CLAIMS_TYPE, TEXT_OR_LIST_TYPE,
};
pub(super) use mongo::{
    CHANGE_OPERATION_LIST_TYPE, COLLECTION_NAME_TYPE, DATABASE_NAME_TYPE, DOCUMENT_FIELD_LIST_TYPE,
    DOCUMENT_FIELD_TYPE, DOCUMENT_ID_TEMPLATE_TYPE, FIELD_PATH_TYPE, FILTER_CONDITION_LIST_TYPE,
    OPTIONAL_COLLECTION_NAME_TYPE, OPTIONAL_MONGODB_URI_TYPE, OPTIONAL_PASSPHRASE_TYPE,
    OPTIONAL_ROOM_TEMPLATE_TYPE, SORT_FIELD_LIST_TYPE, STREAM_NAME_TYPE, TOP_LEVEL_FIELD_LIST_TYPE,
};
pub(super) use web::{
    CLIENT_IP_HEADER_TYPE, COOKIE_NAME_TYPE, DOMAIN_LIST_TYPE, EMAIL_LIST_TYPE, HOST_NAME_TYPE,
    HTTP_OR_HTTPS_URL_TYPE, HTTPS_URL_TYPE, IP_NETWORK_LIST_TYPE, OPTIONAL_HOST_TYPE,
    OPTIONAL_SOCKET_ADDRESS_TYPE, OPTIONAL_URL_PATH_TYPE, ORIGIN_LIST_TYPE, SEED_HOST_LIST_TYPE,
    SOCKET_ADDRESS_TYPE, TRANSPORT_LIST_TYPE, URL_PATH_TYPE,
};

/// Parser, formatter and description for one type of setting.
pub(super) struct ValueType<T> {
    pub(super) category: ValueCategory,
    /// Description of the valid values, worded to follow "must be".
    pub(super) allowed_values: &'static str,
    pub(super) parse_raw: fn(RawSetting<'_>) -> Result<T, InvalidValue>,
    pub(super) to_toml: fn(&T) -> Value,
}

/// Category of a value type. Selects the checks for likely mistakes in a value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ValueCategory {
    /// A value that may be a file or directory path, checked for unexpanded shell syntax.
    Path,
    /// A duration, checked for `M` (months) in place of `m` (minutes).
    Duration,
    /// Any other value.
    Other,
}

impl<T: Display> ValueType<T> {
    /// Creates a value type that is displayed as a TOML string.
    const fn new_text(
        allowed_values: &'static str,
        parse_raw: fn(RawSetting<'_>) -> Result<T, InvalidValue>,
    ) -> Self {
        Self {
            category: ValueCategory::Other,
            allowed_values,
            parse_raw,
            to_toml: text_to_toml,
        }
    }
}

/// Error for a value that does not fit its type, with optional detail.
#[derive(Debug, Default, PartialEq)]
pub(super) struct InvalidValue(pub(super) Option<String>);

const MIN_SECRET_CHARS: usize = 16;

impl<T: Copy + TryFrom<i64> + TryInto<i64>> ValueType<T> {
    const fn new_integer(allowed_values: &'static str) -> Self {
        Self {
            category: ValueCategory::Other,
            allowed_values,
            parse_raw: parse_integer,
            to_toml: integer_to_toml,
        }
    }
}

pub(super) const POSITIVE_DURATION_OVERRIDE_TYPE: ValueType<Option<Duration>> =
    override_value_type!(POSITIVE_DURATION_TYPE);

pub(super) const POSITIVE_INTEGER_OVERRIDE_TYPE: ValueType<Option<usize>> =
    override_value_type!(POSITIVE_INTEGER_TYPE);

pub(super) const BYTE_SIZE_OVERRIDE_TYPE: ValueType<Option<usize>> =
    override_value_type!(BYTE_SIZE_TYPE);

pub(super) const NON_NEGATIVE_INTEGER_TYPE: ValueType<usize> =
    ValueType::new_integer("a whole number, 0 or more");

pub(super) const LIMIT_OR_UNLIMITED_TYPE: ValueType<u32> =
    ValueType::new_integer("a whole number, 0 for no limit");

pub(super) const CONNECTION_LIMIT_TYPE: ValueType<usize> =
    ValueType::new_integer(LIMIT_OR_UNLIMITED_TYPE.allowed_values);

pub(super) const LIMIT_OR_AUTO_TYPE: ValueType<Option<u32>> = ValueType {
    category: ValueCategory::Other,
    allowed_values: "\"auto\", or a whole number, 0 for no limit",
    parse_raw: |raw| match raw.as_text() {
        Some("auto") => Ok(None),
        _ => parse_integer(raw).map(Some),
    },
    to_toml: |limit| match limit {
        Some(limit) => integer_to_toml(limit),
        None => Value::String("auto".into()),
    },
};

pub(super) const OPTIONAL_COUNT_TYPE: ValueType<Option<usize>> = ValueType {
    category: ValueCategory::Other,
    allowed_values: "a whole number, 0 for not set",
    parse_raw: |raw| parse_integer(raw).map(|count| Some(count).filter(|it| *it > 0)),
    to_toml: |count| integer_to_toml(&count.unwrap_or(0)),
};

pub(super) const BOOLEAN_OR_AUTO_TYPE: ValueType<Option<bool>> = ValueType {
    category: ValueCategory::Other,
    allowed_values: "true, false or \"auto\"",
    parse_raw: |raw| match raw.as_text() {
        Some("auto") => Ok(None),
        _ => (BOOLEAN_TYPE.parse_raw)(raw).map(Some),
    },
    to_toml: |value| value.map_or_else(|| Value::String("auto".into()), Value::Boolean),
};

pub(super) const POSITIVE_INTEGER_TYPE: ValueType<usize> = ValueType {
    category: ValueCategory::Other,
    allowed_values: "a whole number above 0",
    parse_raw: parse_positive_integer,
    to_toml: integer_to_toml,
};

pub(super) const BYTE_SIZE_TYPE: ValueType<usize> = ValueType {
    category: ValueCategory::Other,
    allowed_values: "a size above 0 such as \"1MB\" (1,000,000) or \"1MiB\" (1,048,576), or bytes",
    parse_raw: parse_byte_size,
    to_toml: size_to_toml,
};

pub(super) const BYTE_SIZE_OR_AUTO_TYPE: ValueType<Option<usize>> = ValueType {
    category: ValueCategory::Other,
    allowed_values: "\"auto\", or a size above 0 such as \"64MiB\", or bytes",
    parse_raw: |raw| match raw.as_text() {
        Some("auto") => Ok(None),
        _ => parse_byte_size(raw).map(Some),
    },
    to_toml: |size| match size {
        Some(size) => size_to_toml(size),
        None => Value::String("auto".into()),
    },
};

/// Value type of the request header size limit. The lower bound is hyper's minimum buffer size, 8
/// KiB.
pub(super) const HEADER_SIZE_LIMIT_TYPE: ValueType<usize> = ValueType {
    category: ValueCategory::Other,
    allowed_values: "a size from \"8KiB\" to \"1MiB\", or bytes",
    parse_raw: |raw| {
        let size = parse_byte_size(raw)?;
        Some(size)
            .filter(|size| (8 << 10..=1 << 20).contains(size))
            .ok_or_invalid_value()
    },
    to_toml: size_to_toml,
};

pub(super) const POSITIVE_DURATION_TYPE: ValueType<Duration> = ValueType {
    category: ValueCategory::Duration,
    allowed_values: "a duration above 0, such as \"25s\", \"250ms\" or \"2m\"",
    parse_raw: |raw| {
        parse_raw_duration(raw)
            .filter(|value| !value.is_zero())
            .ok_or_invalid_value()
    },
    to_toml: duration_to_toml,
};

pub(super) const DURATION_OR_OFF_TYPE: ValueType<Duration> = ValueType {
    category: ValueCategory::Duration,
    allowed_values: "a duration such as \"120s\", \"250ms\" or \"2m\", or \"0s\" for none",
    parse_raw: |raw| parse_raw_duration(raw).ok_or_invalid_value(),
    to_toml: duration_to_toml,
};

pub(super) const BOOLEAN_TYPE: ValueType<bool> = ValueType {
    category: ValueCategory::Other,
    allowed_values: "true or false",
    parse_raw: |raw| raw.as_bool().ok_or_invalid_value(),
    to_toml: |value| Value::Boolean(*value),
};

pub(super) const LOG_LEVEL_TYPE: ValueType<String> = ValueType::new_text(
    "off, error, warn, info, debug or trace, or directives such as \
     \"info,tidings::shard=debug\"",
    |raw| parse_validated_string(raw, is_log_filter),
);

pub(super) const OPTIONAL_ASCII_NAME_TYPE: ValueType<String> = ValueType::new_text(
    "1 to 255 printable ASCII characters without spaces, or \"\" for none",
    |raw| match raw.as_text() {
        Some("") => Ok(String::new()),
        _ => parse_ascii_name(raw),
    },
);

pub(super) const ASCII_NAME_TYPE: ValueType<String> = ValueType::new_text(
    "1 to 255 printable ASCII characters without spaces",
    parse_ascii_name,
);

pub(super) const DIR_PATH_TYPE: ValueType<PathBuf> = ValueType {
    category: ValueCategory::Path,
    allowed_values: "a directory path",
    parse_raw: |raw| {
        raw.as_text()
            .filter(|text| !text.is_empty())
            .map(PathBuf::from)
            .ok_or_invalid_value()
    },
    to_toml: |value| Value::String(value.display().to_string()),
};

pub(super) const PEM_FILE_PATH_TYPE: ValueType<PathBuf> = ValueType {
    category: ValueCategory::Path,
    allowed_values: "the path of a PEM file, or \"\" for none",
    parse_raw: |raw| Ok(parse_optional_path(raw)?.unwrap_or_default()),
    to_toml: |value| Value::String(value.display().to_string()),
};

pub(super) const OPTIONAL_DIR_PATH_TYPE: ValueType<Option<PathBuf>> = ValueType {
    category: ValueCategory::Path,
    allowed_values: "a directory path, or \"\" for none",
    parse_raw: parse_optional_path,
    to_toml: optional_path_to_toml,
};

pub(super) const OPTIONAL_FILE_PATH_TYPE: ValueType<Option<PathBuf>> = ValueType {
    category: ValueCategory::Path,
    allowed_values: "a file path, or \"\" for none",
    parse_raw: parse_optional_path,
    to_toml: optional_path_to_toml,
};

fn parse_optional_path(raw: RawSetting<'_>) -> Result<Option<PathBuf>, InvalidValue> {
    let text = raw.as_text().ok_or_invalid_value()?;
    if text.contains("-----BEGIN") {
        return Err(InvalidValue(Some(
            "expected a path, not the file's contents".to_owned(),
        )));
    }
    Ok((!text.is_empty()).then(|| PathBuf::from(text)))
}

fn optional_path_to_toml(path: &Option<PathBuf>) -> Value {
    let path = path.as_deref().map(std::path::Path::display);
    Value::String(path.map(|path| path.to_string()).unwrap_or_default())
}

pub(super) const CLUSTER_KEY_TYPE: ValueType<Option<ClusterKeySource>> = ValueType {
    category: ValueCategory::Path,
    allowed_values: "a key file path, the file's contents, a secret of 32 or more letters and digits, or \
              \"\" for none",
    parse_raw: |raw| parse_unless_empty(raw, |text| Ok(ClusterKeySource::new(text))),
    to_toml: optional_to_toml,
};

pub(super) const SECRET_LIST_TYPE: ValueType<Vec<Secret>> = ValueType {
    category: ValueCategory::Other,
    allowed_values: "a list of secrets of 16 characters or more",
    parse_raw: |raw| {
        let items = raw.to_list().ok_or_invalid_value()?;
        items.iter().map(|text| parse_secret(text)).collect()
    },
    to_toml: |value| list_to_toml(value),
};

pub(super) const OPTIONAL_SECRET_TYPE: ValueType<Option<Secret>> = optional_value_type!(
    "a secret of 16 characters or more, or \"\" for none",
    parse_secret
);

pub(super) const OPTIONAL_PROXY_TYPE: ValueType<Option<Secret>> = optional_value_type!(
    "a URL that begins with http://, https://, socks5:// or socks5h://, or \"\" for none",
    |text| tidings_common::http_client::is_proxy_url(text)
        .then(|| Secret::new(text))
        .ok_or_invalid_value()
);

pub(super) const AUTH_MODE_TYPE: ValueType<AuthMode> = ValueType {
    category: ValueCategory::Other,
    allowed_values: "\"auto\", \"session\", \"backend\" or \"none\"",
    parse_raw: |raw| parse_enum_choice(raw, &AUTH_MODE_NAMES),
    to_toml: |value| choice_to_toml(value, &AUTH_MODE_NAMES),
};

const AUTH_MODE_NAMES: [(&str, AuthMode); 4] = [
    ("auto", AuthMode::Auto),
    ("session", AuthMode::Session),
    ("backend", AuthMode::Backend),
    ("none", AuthMode::None),
];

pub(super) const OPTIONAL_PASSWORD_HASH_TYPE: ValueType<Option<Secret>> = optional_value_type!(
    "an argon2id hash that begins with \"$argon2id$v=19$\", or \"\" for none",
    |text| passwords::is_valid_hash(text)
        .then(|| Secret::new(text))
        .ok_or_invalid_value()
);

pub(super) const ADMIN_UI_MODE_TYPE: ValueType<AdminUiMode> = ValueType {
    category: ValueCategory::Other,
    allowed_values: "\"production\" or \"development\"",
    parse_raw: |raw| parse_enum_choice(raw, &ADMIN_UI_MODE_NAMES),
    to_toml: |value| choice_to_toml(value, &ADMIN_UI_MODE_NAMES),
};

const ADMIN_UI_MODE_NAMES: [(&str, AdminUiMode); 2] = [
    ("production", AdminUiMode::Production),
    ("development", AdminUiMode::Development),
];

pub(super) const LOG_FORMAT_TYPE: ValueType<LogFormat> = ValueType {
    category: ValueCategory::Other,
    allowed_values: "\"text\" or \"json\"",
    parse_raw: |raw| parse_enum_choice(raw, &LOG_FORMAT_NAMES),
    to_toml: |value| choice_to_toml(value, &LOG_FORMAT_NAMES),
};

const LOG_FORMAT_NAMES: [(&str, LogFormat); 2] =
    [("text", LogFormat::Text), ("json", LogFormat::Json)];

fn parse_integer<T: TryFrom<i64>>(raw: RawSetting<'_>) -> Result<T, InvalidValue> {
    raw.as_integer()
        .and_then(|number| T::try_from(number).ok())
        .ok_or_invalid_value()
}

fn parse_positive_integer(raw: RawSetting<'_>) -> Result<usize, InvalidValue> {
    parse_integer(raw).and_then(|number| Some(number).filter(|n| *n > 0).ok_or_invalid_value())
}

fn integer_to_toml<T: Copy + TryInto<i64>>(value: &T) -> Value {
    Value::Integer((*value).try_into().unwrap_or(i64::MAX))
}

fn parse_byte_size(raw: RawSetting<'_>) -> Result<usize, InvalidValue> {
    if raw.as_integer().is_some() {
        return parse_positive_integer(raw);
    }
    raw.as_text()
        .and_then(units::parse_size)
        .filter(|bytes| *bytes > 0)
        .ok_or_invalid_value()
}

fn size_to_toml(bytes: &usize) -> Value {
    units::format_size(*bytes).map_or_else(|| integer_to_toml(bytes), Value::String)
}

fn parse_raw_duration(raw: RawSetting<'_>) -> Option<Duration> {
    units::parse_duration(raw.as_text()?)
}

fn duration_to_toml(value: &Duration) -> Value {
    Value::String(units::format_duration(*value))
}

fn parse_printable_ascii(raw: RawSetting<'_>) -> Option<String> {
    let text = raw.as_text()?;
    let is_printable =
        (1..=255).contains(&text.len()) && text.chars().all(|c| c.is_ascii_graphic());
    is_printable.then(|| text.to_owned())
}

fn parse_validated_string(
    raw: RawSetting<'_>,
    is_valid: impl Fn(&str) -> bool,
) -> Result<String, InvalidValue> {
    parse_printable_ascii(raw)
        .filter(|text| is_valid(text))
        .ok_or_invalid_value()
}

fn parse_unless_empty<T>(
    raw: RawSetting<'_>,
    read: impl Fn(&str) -> Result<T, InvalidValue>,
) -> Result<Option<T>, InvalidValue> {
    match raw.as_text().ok_or_invalid_value()? {
        "" => Ok(None),
        text => read(text).map(Some),
    }
}

/// Parses a printable ASCII name. The error identifies the first invalid character.
fn parse_ascii_name(raw: RawSetting<'_>) -> Result<String, InvalidValue> {
    let bad_char = |text: &str| text.chars().find(|c| !c.is_ascii_graphic());
    let bad_char = raw.as_text().and_then(bad_char);
    let reason = bad_char.map(|c| format!("{c:?} is not allowed"));
    parse_printable_ascii(raw).ok_or(InvalidValue(reason))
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
    is_long.then(|| Secret::new(text)).ok_or_invalid_value()
}

fn parse_each_item<T>(
    raw: RawSetting<'_>,
    read: fn(&str) -> Result<T, String>,
) -> Result<Vec<T>, InvalidValue> {
    let items: Vec<Cow<'_, str>> = raw.to_list().ok_or_invalid_value()?;
    items
        .iter()
        .map(|item| read(item).map_err(|reason| InvalidValue(Some(reason))))
        .collect()
}

fn unexpected_value_message(text: &str, expected: &str) -> String {
    format!("{text:?} is not {expected}")
}

fn parse_enum_choice<T: Copy>(
    raw: RawSetting<'_>,
    choices: &[(&str, T)],
) -> Result<T, InvalidValue> {
    let text = raw.as_text().ok_or_invalid_value()?;
    choices
        .iter()
        .find(|(name, _)| *name == text)
        .map(|(_, value)| *value)
        .ok_or_invalid_value()
}

fn choice_to_toml<T: PartialEq>(value: &T, choices: &[(&str, T)]) -> Value {
    let found = choices.iter().find(|(_, choice)| choice == value);
    Value::from(found.map(|(name, _)| *name).unwrap_or_default())
}

fn text_to_toml<T: Display>(value: &T) -> Value {
    Value::String(value.to_string())
}

fn optional_to_toml<T: Display>(value: &Option<T>) -> Value {
    Value::String(value.as_ref().map(T::to_string).unwrap_or_default())
}

fn list_to_toml<T: Display>(values: &[T]) -> Value {
    Value::Array(values.iter().map(text_to_toml).collect())
}

trait OrInvalidValue<T> {
    /// Converts `None` into an `InvalidValue` without detail.
    fn ok_or_invalid_value(self) -> Result<T, InvalidValue>;
}

impl<T> OrInvalidValue<T> for Option<T> {
    fn ok_or_invalid_value(self) -> Result<T, InvalidValue> {
        self.ok_or_else(InvalidValue::default)
    }
}
