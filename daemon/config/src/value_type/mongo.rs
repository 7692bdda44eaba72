//! Value types for MongoDB settings.

use tidings_mongo::parse_uri;
use tidings_mongo::session::{DocumentIdTemplate, FieldPath};

use super::super::channels::is_valid_channel_name;
use super::super::snapshot::{FilterCondition, SortField, is_field_path};
use super::super::{RoomTemplate, Secret};
use super::{
    InvalidValue, OrInvalidValue as _, ValueCategory, ValueType, list_to_toml, optional_to_toml,
    parse_each_item, parse_printable_ascii, unexpected_value_message,
};

/// Characters that MongoDB forbids in database names:
/// <https://www.mongodb.com/docs/manual/reference/limits/#naming-restrictions>
const FORBIDDEN_DATABASE_CHARS: [char; 11] =
    ['/', '\\', '.', '"', '$', '*', '<', '>', ':', '|', '?'];

/// Value type of an optional secret that the application chooses, so no minimum length applies.
pub(crate) const OPTIONAL_PASSPHRASE_TYPE: ValueType<Option<Secret>> =
    optional_value_type!("a secret, or \"\" for none", |text| Ok(Secret::new(text)));

pub(crate) const FIELD_PATH_TYPE: ValueType<FieldPath> =
    ValueType::new_text("a path such as \"userId\" or \"passport.user\"", |raw| {
        let text = raw.as_text().ok_or_invalid_value()?;
        FieldPath::parse(text).map_err(|error| InvalidValue(Some(error.to_string())))
    });

pub(crate) const DOCUMENT_ID_TEMPLATE_TYPE: ValueType<DocumentIdTemplate> = ValueType::new_text(
    "a template that contains {sid} or {sha256} exactly once, such as \"{sid}\" or \"sess:{sid}\"",
    |raw| {
        let text = raw.as_text().ok_or_invalid_value()?;
        DocumentIdTemplate::parse(text).map_err(|error| InvalidValue(Some(error.to_string())))
    },
);

pub(crate) const OPTIONAL_MONGODB_URI_TYPE: ValueType<Option<Secret>> = optional_value_type!(
    "a connection string such as \
     \"mongodb://user:password@db-1,db-2/app?replicaSet=rs0\", or \"\" for none",
    |text| match parse_uri(text) {
        Ok(_) => Ok(Secret::new(text)),
        Err(error) => Err(InvalidValue(Some(error.to_string()))),
    }
);

pub(crate) const DATABASE_NAME_TYPE: ValueType<String> = ValueType::new_text(
    "a database name of 1 to 63 printable ASCII characters, none of /\\.\"$*<>:|?, or \"\"",
    |raw| match raw.as_text() {
        Some("") => Ok(String::new()),
        _ => parse_printable_ascii(raw)
            .filter(|name| name.len() < 64 && !name.contains(FORBIDDEN_DATABASE_CHARS))
            .ok_or_invalid_value(),
    },
);

pub(crate) const COLLECTION_NAME_TYPE: ValueType<String> = ValueType {
    category: ValueCategory::Other,
    allowed_values: "a collection name of 1 to 120 printable ASCII characters, without $ or the prefix \
         \"system.\"",
    parse_raw: |raw| match raw.as_text() {
        Some("") => Err(InvalidValue(None)),
        _ => (OPTIONAL_COLLECTION_NAME_TYPE.parse_raw)(raw),
    },
    to_toml: OPTIONAL_COLLECTION_NAME_TYPE.to_toml,
};

pub(crate) const STREAM_NAME_TYPE: ValueType<String> =
    parse_validated_string!("1 to 64 letters, digits, `_` or `-`", is_valid_channel_name);

pub(crate) const OPTIONAL_ROOM_TEMPLATE_TYPE: ValueType<Option<RoomTemplate>> = ValueType {
    category: ValueCategory::Other,
    allowed_values: "a room name in which braces insert document fields, such as \"trades:{userId}\"",
    parse_raw: |raw| {
        let text = raw.as_text().ok_or_invalid_value()?;
        let read = RoomTemplate::parse_with_field_paths(text);
        read.map(Some)
            .map_err(|error| InvalidValue(Some(format!("{text:?} {error}"))))
    },
    to_toml: optional_to_toml,
};

pub(crate) const CHANGE_OPERATION_LIST_TYPE: ValueType<Vec<String>> = ValueType {
    category: ValueCategory::Other,
    allowed_values: "a non-empty list of \"insert\", \"update\" and \"replace\"",
    parse_raw: |raw| {
        let known = |text: &str| match text {
            "insert" | "update" | "replace" => Ok(text.to_owned()),
            other => Err(unexpected_value_message(other, "a supported operation")),
        };
        let read = parse_each_item(raw, known)?;
        Some(read)
            .filter(|read| !read.is_empty())
            .ok_or_invalid_value()
    },
    to_toml: |value| list_to_toml(value),
};

pub(crate) const FILTER_CONDITION_LIST_TYPE: ValueType<Vec<FilterCondition>> = list_value_type!(
    "a list of fields and values such as [\"userId={user}\", \"open:bool=true\"]",
    |text| { FilterCondition::parse(text).map_err(|reason| format!("{text:?} {reason}")) }
);

pub(crate) const DOCUMENT_FIELD_TYPE: ValueType<String> = parse_validated_string!(
    "a field such as \"symbols\" or \"items.symbol\"",
    is_field_path
);

pub(crate) const TOP_LEVEL_FIELD_LIST_TYPE: ValueType<Vec<String>> = ValueType {
    allowed_values: "a list of fields without dots, such as [\"symbol\", \"price\"]",
    ..DOCUMENT_FIELD_LIST_TYPE
};

pub(crate) const DOCUMENT_FIELD_LIST_TYPE: ValueType<Vec<String>> = list_value_type!(
    "a list of fields such as [\"symbol\", \"price.bid\"]",
    |text| match is_field_path(text) {
        true => Ok(text.to_owned()),
        false => Err(unexpected_value_message(text, "a field")),
    }
);

pub(crate) const SORT_FIELD_LIST_TYPE: ValueType<Vec<SortField>> = list_value_type!(
    "a list of fields such as [\"-createdAt\"], where a leading - means descending",
    |text| { SortField::parse(text).ok_or_else(|| unexpected_value_message(text, "a field")) }
);

pub(crate) const OPTIONAL_COLLECTION_NAME_TYPE: ValueType<String> = ValueType::new_text(
    "a collection name of 1 to 120 printable ASCII characters, without $ or the prefix \
     \"system.\", or \"\" for none",
    |raw| match raw.as_text() {
        Some("") => Ok(String::new()),
        _ => parse_printable_ascii(raw)
            .filter(|name| name.len() <= 120 && !name.contains('$'))
            .filter(|name| !name.starts_with("system."))
            .ok_or_invalid_value(),
    },
);
