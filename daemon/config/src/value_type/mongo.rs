//! Value types for MongoDB settings.

use tidings_storage::mongo::parse_uri;
use tidings_storage::mongo::session::{DocumentIdTemplate, FieldPath};

use super::super::channels::is_channel_name;
use super::super::snapshot::{Condition, SortField, is_field_path};
use super::super::{RoomTemplate, Secret};
use super::{
    Category, InvalidValue, OrInvalid as _, ValueType, each, not_a, printable_ascii, show_list,
    show_optional,
};

/// <https://www.mongodb.com/docs/manual/reference/limits/#naming-restrictions>
const FORBIDDEN_DATABASE_CHARS: [char; 11] =
    ['/', '\\', '.', '"', '$', '*', '<', '>', ':', '|', '?'];

/// A secret chosen by the application, so no minimum length applies.
pub(crate) const OPTIONAL_PASSPHRASE: ValueType<Option<Secret>> =
    optional!("a secret, or \"\" for none", |text| Ok(Secret::new(text)));

pub(crate) const FIELD_PATH: ValueType<FieldPath> =
    ValueType::text("a path such as \"userId\" or \"passport.user\"", |raw| {
        let text = raw.text().or_invalid()?;
        FieldPath::parse(text).map_err(|error| InvalidValue(Some(error.to_string())))
    });

pub(crate) const DOCUMENT_ID: ValueType<DocumentIdTemplate> = ValueType::text(
    "a template that contains {sid} or {sha256} exactly once, such as \"{sid}\" or \"sess:{sid}\"",
    |raw| {
        let text = raw.text().or_invalid()?;
        DocumentIdTemplate::parse(text).map_err(|error| InvalidValue(Some(error.to_string())))
    },
);

pub(crate) const OPTIONAL_URI: ValueType<Option<Secret>> = optional!(
    "a connection string such as \
     \"mongodb://user:password@db-1,db-2/app?replicaSet=rs0\", or \"\" for none",
    |text| match parse_uri(text) {
        Ok(_) => Ok(Secret::new(text)),
        Err(error) => Err(InvalidValue(Some(error.to_string()))),
    }
);

pub(crate) const DATABASE: ValueType<String> = ValueType::text(
    "a database name of 1 to 63 printable ASCII characters, none of /\\.\"$*<>:|?, or \"\"",
    |raw| match raw.text() {
        Some("") => Ok(String::new()),
        _ => printable_ascii(raw)
            .filter(|name| name.len() < 64 && !name.contains(FORBIDDEN_DATABASE_CHARS))
            .or_invalid(),
    },
);

pub(crate) const REQUIRED_COLLECTION: ValueType<String> = ValueType {
    category: Category::Other,
    allowed: "a collection name of 1 to 120 printable ASCII characters, without $ or the prefix \
         \"system.\"",
    read: |raw| match raw.text() {
        Some("") => Err(InvalidValue(None)),
        _ => (COLLECTION.read)(raw),
    },
    show: COLLECTION.show,
};

pub(crate) const STREAM_NAME: ValueType<String> =
    such!("1 to 64 letters, digits, `_` or `-`", is_channel_name);

pub(crate) const OPTIONAL_ROOM: ValueType<Option<RoomTemplate>> = ValueType {
    category: Category::Other,
    allowed: "a room name in which braces insert document fields, such as \"trades:{userId}\"",
    read: |raw| {
        let text = raw.text().or_invalid()?;
        let read = RoomTemplate::parse_paths(text);
        read.map(Some)
            .map_err(|error| InvalidValue(Some(format!("{text:?} {error}"))))
    },
    show: show_optional,
};

pub(crate) const OPERATIONS: ValueType<Vec<String>> = ValueType {
    category: Category::Other,
    allowed: "a non-empty list of \"insert\", \"update\" and \"replace\"",
    read: |raw| {
        let known = |text: &str| match text {
            "insert" | "update" | "replace" => Ok(text.to_owned()),
            other => Err(not_a(other, "a supported operation")),
        };
        let read = each(raw, known)?;
        Some(read).filter(|read| !read.is_empty()).or_invalid()
    },
    show: |value| show_list(value),
};

pub(crate) const CONDITIONS: ValueType<Vec<Condition>> = list!(
    "a list of fields and values such as [\"userId={user}\", \"open:bool=true\"]",
    |text| { Condition::parse(text).map_err(|reason| format!("{text:?} {reason}")) }
);

pub(crate) const FIELD: ValueType<String> = such!(
    "a field such as \"symbols\" or \"items.symbol\"",
    is_field_path
);

pub(crate) const TOP_LEVEL_FIELDS: ValueType<Vec<String>> = ValueType {
    allowed: "a list of fields without dots, such as [\"symbol\", \"price\"]",
    ..FIELDS
};

pub(crate) const FIELDS: ValueType<Vec<String>> = list!(
    "a list of fields such as [\"symbol\", \"price.bid\"]",
    |text| match is_field_path(text) {
        true => Ok(text.to_owned()),
        false => Err(not_a(text, "a field")),
    }
);

pub(crate) const SORT: ValueType<Vec<SortField>> = list!(
    "a list of fields such as [\"-createdAt\"], where a leading - means descending",
    |text| { SortField::parse(text).ok_or_else(|| not_a(text, "a field")) }
);

pub(crate) const COLLECTION: ValueType<String> = ValueType::text(
    "a collection name of 1 to 120 printable ASCII characters, without $ or the prefix \
     \"system.\", or \"\" for none",
    |raw| match raw.text() {
        Some("") => Ok(String::new()),
        _ => printable_ascii(raw)
            .filter(|name| name.len() <= 120 && !name.contains('$'))
            .filter(|name| !name.starts_with("system."))
            .or_invalid(),
    },
);
