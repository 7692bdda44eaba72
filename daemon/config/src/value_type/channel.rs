//! What channels and events are made of.

use toml::Value;

use super::super::{CharSet, Class, RoomTemplate};
use super::{Kind, OrDefault as _, WrongValue, not, one_of};
use crate::protocol::socket::RESERVED_NAMES;

pub(crate) const NAMESPACE: Kind<String> = such!(
    "a name that starts with / and has no space, comma or question mark",
    is_namespace
);

pub(crate) const EVENT_NAME: Kind<String> = such!(
    "an event's name, such as \"trade:executed\", and none of Socket.IO's own",
    |name| !RESERVED_NAMES.contains(&name)
);

pub(crate) const EVENTS: Kind<Vec<String>> = list!(
    "a list of events such as [\"connect\", \"subscribe:orders\", \"order:*\"]",
    |text| {
        let is_visible = !text.is_empty() && text.chars().all(|c| c.is_ascii_graphic());
        let is_end = text.find('*').is_none_or(|at| at + 1 == text.len());
        match is_visible && is_end {
            true => Ok(text.to_owned()),
            false => Err(not(text, "an event's name with at most a * at its end")),
        }
    }
);

pub(crate) const ROOMS: Kind<Vec<RoomTemplate>> = list!(
    "a list of room names with variables, such as [\"quote:{symbol}\"]",
    |text| { RoomTemplate::parse(text).map_err(|error| format!("{text:?} {error}")) }
);

pub(crate) const CLASS: Kind<Class> = Kind {
    allowed: "\"live\", \"conflated\" or \"recoverable\"",
    read: |raw| one_of(raw, &Class::NAMES),
    show: |value| Value::from(value.name()),
};

pub(crate) const CHARS: Kind<CharSet> = Kind::text(
    "ranges and single characters, such as \"A-Z0-9._-\", or \"any text\"",
    |raw| {
        let text = raw.text().ok_or_default()?;
        CharSet::parse(text).map_err(|error| WrongValue(Some(format!("{text:?} {error}"))))
    },
);

/// Whether a parameter is upper-cased.
pub(crate) const CASE: Kind<bool> = Kind {
    allowed: "\"keep\" or \"upper\"",
    read: |raw| one_of(raw, &[("keep", false), ("upper", true)]),
    show: |upper| Value::from(if *upper { "upper" } else { "keep" }),
};

fn is_namespace(name: &str) -> bool {
    name.starts_with('/') && !name.contains([',', '?'])
}
