//! Value types for channel, room and event settings.

use toml::Value;

use super::super::{CharSet, Class, RoomTemplate};
use super::{Category, InvalidValue, OrInvalid as _, ValueType, not_a, one_of};
use crate::protocol::socket::RESERVED_NAMES;

pub(crate) const NAMESPACE: ValueType<String> = such!(
    "a name that starts with / and has no space, comma or question mark",
    is_namespace
);

pub(crate) const EVENT_NAME: ValueType<String> = such!(
    "an event name such as \"trade:executed\" that is not reserved by Socket.IO",
    |name| !RESERVED_NAMES.contains(&name)
);

pub(crate) const EVENTS: ValueType<Vec<String>> = list!(
    "a list of events such as [\"connect\", \"subscribe:orders\", \"order:*\"]",
    |text| {
        let is_visible = !text.is_empty() && text.chars().all(|c| c.is_ascii_graphic());
        let wildcard_is_last = text.find('*').is_none_or(|at| at + 1 == text.len());
        match is_visible && wildcard_is_last {
            true => Ok(text.to_owned()),
            false => Err(not_a(text, "an event name with an optional trailing *")),
        }
    }
);

pub(crate) const ROOMS: ValueType<Vec<RoomTemplate>> = list!(
    "a list of room names with variables, such as [\"quote:{symbol}\"]",
    |text| { RoomTemplate::parse(text).map_err(|error| format!("{text:?} {error}")) }
);

pub(crate) const CLASS: ValueType<Class> = ValueType {
    category: Category::Other,
    allowed: "\"live\", \"conflated\" or \"recoverable\"",
    read: |raw| one_of(raw, &Class::NAMES),
    show: |value| Value::from(value.name()),
};

pub(crate) const CHARS: ValueType<CharSet> = ValueType::text(
    "ranges and single characters, such as \"A-Z0-9._-\", or \"any text\"",
    |raw| {
        let text = raw.text().or_invalid()?;
        CharSet::parse(text).map_err(|error| InvalidValue(Some(format!("{text:?} {error}"))))
    },
);

/// Case conversion of a parameter; `true` means upper-case.
pub(crate) const CASE: ValueType<bool> = ValueType {
    category: Category::Other,
    allowed: "\"keep\" or \"upper\"",
    read: |raw| one_of(raw, &[("keep", false), ("upper", true)]),
    show: |upper| Value::from(if *upper { "upper" } else { "keep" }),
};

fn is_namespace(name: &str) -> bool {
    name.starts_with('/') && !name.contains([',', '?'])
}
