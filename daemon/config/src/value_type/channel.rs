//! Value types for channel, room and event settings.

use toml::Value;

use super::super::{CharSet, DeliveryClass, RoomTemplate, source::RawSetting};
use super::{
    InvalidValue, OrInvalidValue as _, ValueCategory, ValueType, parse_enum_choice,
    unexpected_value_message,
};
use crate::protocol::socket::RESERVED_EVENT_NAMES;

pub(crate) const NAMESPACE_NAME_TYPE: ValueType<String> = parse_validated_string!(
    "a name that starts with / and has no space, comma or question mark",
    is_valid_namespace_name
);

pub(crate) const EVENT_NAME_TYPE: ValueType<String> = parse_validated_string!(
    "an event name such as \"trade:executed\" that is not reserved by Socket.IO",
    |name| !RESERVED_EVENT_NAMES.contains(&name)
);

pub(crate) const EVENT_PATTERN_LIST_TYPE: ValueType<Vec<String>> = list_value_type!(
    "a list of events such as [\"connect\", \"subscribe:orders\", \"order:*\"]",
    |text| {
        let is_visible = !text.is_empty() && text.chars().all(|c| c.is_ascii_graphic());
        let wildcard_is_last = text.find('*').is_none_or(|at| at + 1 == text.len());
        match is_visible && wildcard_is_last {
            true => Ok(text.to_owned()),
            false => Err(unexpected_value_message(
                text,
                "an event name with an optional trailing *",
            )),
        }
    }
);

/// Prefixes of the events that the node itself sends or handles.
const NODE_EVENT_PREFIXES: [&str; 6] = [
    "subscribe:",
    "unsubscribe:",
    "subscribed:",
    "presence:",
    "auth:",
    "tidings:",
];

/// The other events that the node itself sends or handles.
const NODE_EVENT_NAMES: [&str; 3] = ["error", "rooms:lost", "rooms:leave"];

pub(crate) const CLIENT_EVENT_LIST_TYPE: ValueType<Vec<String>> = list_value_type!(
    "a list of event names such as [\"typing\", \"cursor\"], without wildcards",
    |text| {
        let is_reserved = NODE_EVENT_NAMES.contains(&text)
            || NODE_EVENT_PREFIXES.iter().any(|it| text.starts_with(it));
        (EVENT_NAME_TYPE.parse_raw)(RawSetting::EnvString(text))
            .ok()
            .filter(|_| !is_reserved && !text.contains('*'))
            .ok_or_else(|| unexpected_value_message(text, "a name that clients may use"))
    }
);

pub(crate) const ROOM_TEMPLATE_LIST_TYPE: ValueType<Vec<RoomTemplate>> = list_value_type!(
    "a list of room names with variables, such as [\"quote:{symbol}\"]",
    |text| { RoomTemplate::parse(text).map_err(|error| format!("{text:?} {error}")) }
);

pub(crate) const DELIVERY_CLASS_TYPE: ValueType<DeliveryClass> = ValueType {
    category: ValueCategory::Other,
    allowed_values: "\"live\", \"conflated\" or \"recoverable\"",
    parse_raw: |raw| parse_enum_choice(raw, &DeliveryClass::CONFIG_NAMES),
    to_toml: |value| Value::from(value.name()),
};

pub(crate) const CHARACTER_SET_TYPE: ValueType<CharSet> = ValueType::new_text(
    "ranges and single characters, such as \"A-Z0-9._-\", or \"any text\"",
    |raw| {
        let text = raw.as_text().ok_or_invalid_value()?;
        CharSet::parse(text).map_err(|error| InvalidValue(Some(format!("{text:?} {error}"))))
    },
);

pub(crate) const CHARACTER_SET_OVERRIDE_TYPE: ValueType<Option<CharSet>> = ValueType {
    category: CHARACTER_SET_TYPE.category,
    allowed_values: CHARACTER_SET_TYPE.allowed_values,
    parse_raw: |raw| (CHARACTER_SET_TYPE.parse_raw)(raw).map(Some),
    to_toml: super::optional_to_toml,
};

/// Case conversion of a parameter; `true` means upper-case.
pub(crate) const CASE_CONVERSION_TYPE: ValueType<bool> = ValueType {
    category: ValueCategory::Other,
    allowed_values: "\"keep\" or \"upper\"",
    parse_raw: |raw| parse_enum_choice(raw, &[("keep", false), ("upper", true)]),
    to_toml: |upper| Value::from(if *upper { "upper" } else { "keep" }),
};

fn is_valid_namespace_name(name: &str) -> bool {
    name.starts_with('/') && !name.contains([',', '?'])
}
