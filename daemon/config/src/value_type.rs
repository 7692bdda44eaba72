//! The kinds of value that settings have: how each is read, shown and described.
//!
//! | module | holds the kinds |
//! |---|---|
//! | `channel` | of channels and events |
//! | `mongo` | of what an application keeps in MongoDB |
//! | `web` | of addresses, and of what HTTP is made of |
//! | `units` | durations and sizes as texts |

use std::borrow::Cow;
use std::fmt::Display;
use std::path::PathBuf;
use std::time::Duration;

use toml::Value;

use super::{AdminUiMode, AuthMode, KeySource, LogFormat, Secret, source::Raw};
use crate::passwords;

/// A kind of lists whose items are read one by one.
macro_rules! list {
    ($allowed:expr, $read:expr $(,)?) => {
        $crate::value_type::Kind {
            allowed: $allowed,
            read: |raw| $crate::value_type::each(raw, $read),
            show: |value| $crate::value_type::show_list(value),
        }
    };
}

/// A kind of visible texts that pass a test.
macro_rules! such {
    ($allowed:expr, $is_one:expr $(,)?) => {
        $crate::value_type::Kind::text($allowed, |raw| $crate::value_type::such(raw, $is_one))
    };
}

/// A kind of what may be there or not, for which "" stands.
macro_rules! optional {
    ($allowed:expr, $read:expr $(,)?) => {
        $crate::value_type::Kind {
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
    COLLECTION, CONDITIONS, DATABASE, DOCUMENT_ID, FIELD, FIELD_PATH, FIELDS, NAMED_COLLECTION,
    OPERATIONS, OPTIONAL_PASSPHRASE, OPTIONAL_ROOM, OPTIONAL_URI, SORT, STREAM_NAME,
    TOP_LEVEL_FIELDS,
};
pub(super) use web::{
    ADDRESS, CLIENT_IP_HEADER, CONTACT, COOKIE, DOMAINS, HOST_NAME, HTTPS_URL, NETWORKS,
    OPTIONAL_ADDRESS, OPTIONAL_HOST, ORIGINS, SEEDS, TRANSPORTS, URL, URL_PATH,
};

/// A kind of value.
pub(super) struct Kind<T> {
    /// What is allowed, as the end of "must be …".
    pub(super) allowed: &'static str,
    pub(super) read: fn(Raw<'_>) -> Result<T, WrongValue>,
    pub(super) show: fn(&T) -> Value,
}

impl<T: Display> Kind<T> {
    /// One whose values are shown as texts.
    const fn text(allowed: &'static str, read: fn(Raw<'_>) -> Result<T, WrongValue>) -> Self {
        Self {
            allowed,
            read,
            show: show_text,
        }
    }
}

/// A value is not of its kind; sometimes there is more to say about why.
#[derive(Debug, Default, PartialEq)]
pub(super) struct WrongValue(pub(super) Option<String>);

const SHORTEST_SECRET: usize = 16;

impl<T: Copy + TryFrom<i64> + TryInto<i64>> Kind<T> {
    const fn number(allowed: &'static str) -> Self {
        Self {
            allowed,
            read: number,
            show: show_number,
        }
    }
}

pub(super) const COUNT: Kind<usize> = Kind::number("a whole number, 0 or more");

pub(super) const LIMIT: Kind<u32> = Kind::number("a whole number, 0 for no limit");

pub(super) const CONNECTIONS: Kind<usize> = Kind::number(LIMIT.allowed);

pub(super) const LIMIT_OR_AUTO: Kind<Option<u32>> = Kind {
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

pub(super) const POSITIVE: Kind<usize> = Kind {
    allowed: "a whole number above 0",
    read: positive,
    show: show_number,
};

pub(super) const SIZE: Kind<usize> = Kind {
    allowed: "a size above 0 such as \"1MB\" (1,000,000) or \"1MiB\" (1,048,576), or bytes",
    read: size,
    show: show_size,
};

/// hyper needs 8 KiB to read a head.
pub(super) const HEADER: Kind<usize> = Kind {
    allowed: "a size from \"8KiB\" to \"1MiB\", or bytes",
    read: |raw| {
        let size = size(raw)?;
        Some(size)
            .filter(|size| (8 << 10..=1 << 20).contains(size))
            .ok_or_default()
    },
    show: show_size,
};

pub(super) const DURATION: Kind<Duration> = Kind {
    allowed: "a duration above 0, such as \"25s\", \"250ms\" or \"2m\"",
    read: |raw| {
        duration(raw)
            .filter(|value| !value.is_zero())
            .ok_or_default()
    },
    show: show_duration,
};

pub(super) const DURATION_OR_OFF: Kind<Duration> = Kind {
    allowed: "a duration such as \"120s\", \"250ms\" or \"2m\", or \"0s\" for none",
    read: |raw| duration(raw).ok_or_default(),
    show: show_duration,
};

pub(super) const BOOLEAN: Kind<bool> = Kind {
    allowed: "true or false",
    read: |raw| raw.boolean().ok_or_default(),
    show: |value| Value::Boolean(*value),
};

pub(super) const LOG_LEVEL: Kind<String> = such!(
    "off, error, warn, info, debug or trace, or directives such as \
              \"info,tidings::shard=debug\"",
    is_log_filter
);

pub(super) const OPTIONAL_NAME: Kind<String> = Kind::text(
    "1 to 255 visible characters, or \"\" for none",
    |raw| match raw.text() {
        Some("") => Ok(String::new()),
        _ => named(raw),
    },
);

pub(super) const NAME: Kind<String> = Kind::text("1 to 255 visible characters", named);

pub(super) const FOLDER: Kind<PathBuf> = Kind {
    allowed: "a folder's path",
    read: |raw| {
        raw.text()
            .filter(|text| !text.is_empty())
            .map(PathBuf::from)
            .ok_or_default()
    },
    show: |value| Value::String(value.display().to_string()),
};

pub(super) const FILE: Kind<PathBuf> = Kind {
    allowed: "the path of a PEM file, or \"\" for none",
    read: |raw| Ok(optional_path(raw)?.unwrap_or_default()),
    show: |value| Value::String(value.display().to_string()),
};

pub(super) const OPTIONAL_FOLDER: Kind<Option<PathBuf>> = Kind {
    allowed: "a folder's path, or \"\" for none",
    read: optional_path,
    show: show_optional_path,
};

pub(super) const OPTIONAL_FILE: Kind<Option<PathBuf>> = Kind {
    allowed: "a file's path, or \"\" for none",
    read: optional_path,
    show: show_optional_path,
};

fn optional_path(raw: Raw<'_>) -> Result<Option<PathBuf>, WrongValue> {
    let text = raw.text().ok_or_default()?;
    if text.contains("-----BEGIN") {
        return Err(WrongValue(Some("not the file's text".to_owned())));
    }
    Ok((!text.is_empty()).then(|| PathBuf::from(text)))
}

fn show_optional_path(path: &Option<PathBuf>) -> Value {
    let path = path.as_deref().map(std::path::Path::display);
    Value::String(path.map(|path| path.to_string()).unwrap_or_default())
}

pub(super) const CLUSTER_KEY: Kind<Option<KeySource>> = optional!(
    "a key file's path, its text, a secret of 32 or more letters and digits, or \"\" for none",
    |text| Ok(KeySource::new(text))
);

pub(super) const SECRETS: Kind<Vec<Secret>> = Kind {
    allowed: "a list of secrets of 16 characters or more",
    read: |raw| {
        let items = raw.list().ok_or_default()?;
        items.iter().map(|text| long_enough(text)).collect()
    },
    show: |value| show_list(value),
};

pub(super) const OPTIONAL_SECRET: Kind<Option<Secret>> = optional!(
    "a secret of 16 characters or more, or \"\" for none",
    long_enough
);

pub(super) const AUTH_MODE: Kind<AuthMode> = Kind {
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

pub(super) const OPTIONAL_PASSWORD_HASH: Kind<Option<Secret>> = optional!(
    "an argon2id hash that begins with \"$argon2id$v=19$\", or \"\" for none",
    |text| passwords::is_hash(text)
        .then(|| Secret::new(text))
        .ok_or_default()
);

pub(super) const ADMIN_UI_MODE: Kind<AdminUiMode> = Kind {
    allowed: "\"production\" or \"development\"",
    read: |raw| one_of(raw, &ADMIN_UI_MODES),
    show: |value| name_of(value, &ADMIN_UI_MODES),
};

const ADMIN_UI_MODES: [(&str, AdminUiMode); 2] = [
    ("production", AdminUiMode::Production),
    ("development", AdminUiMode::Development),
];

pub(super) const LOG_FORMAT: Kind<LogFormat> = Kind {
    allowed: "\"text\" or \"json\"",
    read: |raw| one_of(raw, &LOG_FORMATS),
    show: |value| name_of(value, &LOG_FORMATS),
};

const LOG_FORMATS: [(&str, LogFormat); 2] = [("text", LogFormat::Text), ("json", LogFormat::Json)];

fn number<T: TryFrom<i64>>(raw: Raw<'_>) -> Result<T, WrongValue> {
    raw.integer()
        .and_then(|number| T::try_from(number).ok())
        .ok_or_default()
}

fn positive(raw: Raw<'_>) -> Result<usize, WrongValue> {
    number(raw).and_then(|number| Some(number).filter(|n| *n > 0).ok_or_default())
}

fn show_number<T: Copy + TryInto<i64>>(value: &T) -> Value {
    Value::Integer((*value).try_into().unwrap_or(i64::MAX))
}

fn size(raw: Raw<'_>) -> Result<usize, WrongValue> {
    if raw.integer().is_some() {
        return positive(raw);
    }
    raw.text()
        .and_then(units::size)
        .filter(|bytes| *bytes > 0)
        .ok_or_default()
}

fn show_size(bytes: &usize) -> Value {
    units::size_text(*bytes).map_or_else(|| show_number(bytes), Value::String)
}

fn duration(raw: Raw<'_>) -> Option<Duration> {
    units::duration(raw.text()?)
}

fn show_duration(value: &Duration) -> Value {
    Value::String(units::duration_text(*value))
}

fn visible(raw: Raw<'_>) -> Option<String> {
    let text = raw.text()?;
    let legal = (1..=255).contains(&text.len()) && text.chars().all(|c| c.is_ascii_graphic());
    legal.then(|| text.to_owned())
}

fn such(raw: Raw<'_>, is_one: impl Fn(&str) -> bool) -> Result<String, WrongValue> {
    visible(raw).filter(|text| is_one(text)).ok_or_default()
}

fn unless_empty<T>(
    raw: Raw<'_>,
    read: impl Fn(&str) -> Result<T, WrongValue>,
) -> Result<Option<T>, WrongValue> {
    match raw.text().ok_or_default()? {
        "" => Ok(None),
        text => read(text).map(Some),
    }
}

/// A name, or which of its characters it may not have.
fn named(raw: Raw<'_>) -> Result<String, WrongValue> {
    let odd = |text: &str| text.chars().find(|c| !c.is_ascii_graphic());
    let odd = raw.text().and_then(odd);
    let why = odd.map(|c| format!("{c:?} is a space or beyond ASCII"));
    visible(raw).ok_or(WrongValue(why))
}

fn is_log_filter(text: &str) -> bool {
    let is_level = |level: &str| level.parse::<tracing::level_filters::LevelFilter>().is_ok();
    text.split(',')
        .all(|directive| match directive.rsplit_once('=') {
            Some((target, level)) => !target.is_empty() && is_level(level),
            None => is_level(directive),
        })
}

fn long_enough(text: &str) -> Result<Secret, WrongValue> {
    let is_long = text.chars().count() >= SHORTEST_SECRET;
    is_long.then(|| Secret::new(text)).ok_or_default()
}

fn each<T>(raw: Raw<'_>, read: fn(&str) -> Result<T, String>) -> Result<Vec<T>, WrongValue> {
    let items: Vec<Cow<'_, str>> = raw.list().ok_or_default()?;
    items
        .iter()
        .map(|item| read(item).map_err(|why| WrongValue(Some(why))))
        .collect()
}

fn not(text: &str, what: &str) -> String {
    format!("{text:?} is not {what}")
}

fn one_of<T: Copy>(raw: Raw<'_>, choices: &[(&str, T)]) -> Result<T, WrongValue> {
    let text = raw.text().ok_or_default()?;
    choices
        .iter()
        .find(|(name, _)| *name == text)
        .map(|(_, value)| *value)
        .ok_or_default()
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

trait OrDefault<T> {
    /// The value, or a refusal with nothing to add.
    fn ok_or_default(self) -> Result<T, WrongValue>;
}

impl<T> OrDefault<T> for Option<T> {
    fn ok_or_default(self) -> Result<T, WrongValue> {
        self.ok_or_else(WrongValue::default)
    }
}
