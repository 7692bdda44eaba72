//! What an application keeps in MongoDB, and where that is.

use tidings_storage::mongo::read_uri;
use tidings_storage::mongo::session::{DocumentId, FieldPath};

use super::super::channels::is_channel_name;
use super::super::snapshot::{Condition, Order, is_field};
use super::super::{RoomTemplate, Secret};
use super::{Kind, OrDefault as _, WrongValue, each, not, show_list, show_optional, visible};

/// <https://www.mongodb.com/docs/manual/reference/limits/#naming-restrictions>
const NOT_IN_DATABASE: [char; 11] = ['/', '\\', '.', '"', '$', '*', '<', '>', ':', '|', '?'];

/// A secret that an application chose.
pub(crate) const OPTIONAL_PASSPHRASE: Kind<Option<Secret>> =
    optional!("a secret, or \"\" for none", |text| Ok(Secret::new(text)));

pub(crate) const FIELD_PATH: Kind<FieldPath> =
    Kind::text("a path such as \"userId\" or \"passport.user\"", |raw| {
        let text = raw.text().ok_or_default()?;
        FieldPath::parse(text).map_err(|error| WrongValue(Some(error.to_string())))
    });

pub(crate) const DOCUMENT_ID: Kind<DocumentId> = Kind::text(
    "a text with {sid} or {sha256} once, such as \"{sid}\" or \"sess:{sid}\"",
    |raw| {
        let text = raw.text().ok_or_default()?;
        DocumentId::parse(text).map_err(|error| WrongValue(Some(error.to_string())))
    },
);

pub(crate) const OPTIONAL_URI: Kind<Option<Secret>> = optional!(
    "a connection string such as \
     \"mongodb://user:password@db-1,db-2/app?replicaSet=rs0\", or \"\" for none",
    |text| match read_uri(text) {
        Ok(_) => Ok(Secret::new(text)),
        Err(error) => Err(WrongValue(Some(error.to_string()))),
    }
);

pub(crate) const DATABASE: Kind<String> = Kind::text(
    "a database's name: 1 to 63 visible characters, none of /\\.\"$*<>:|?, or \"\"",
    |raw| match raw.text() {
        Some("") => Ok(String::new()),
        _ => visible(raw)
            .filter(|name| name.len() < 64 && !name.contains(NOT_IN_DATABASE))
            .ok_or_default(),
    },
);

pub(crate) const NAMED_COLLECTION: Kind<String> = Kind {
    allowed: "a collection's name: 1 to 120 visible characters without $, not a system.… one",
    read: |raw| match raw.text() {
        Some("") => Err(WrongValue(None)),
        _ => (COLLECTION.read)(raw),
    },
    show: COLLECTION.show,
};

pub(crate) const STREAM_NAME: Kind<String> =
    such!("1 to 64 letters, digits, `_` or `-`", is_channel_name);

pub(crate) const OPTIONAL_ROOM: Kind<Option<RoomTemplate>> = Kind {
    allowed: "a room's name with fields of the document, such as \"trades:{userId}\"",
    read: |raw| {
        let text = raw.text().ok_or_default()?;
        let read = RoomTemplate::parse_paths(text);
        read.map(Some)
            .map_err(|error| WrongValue(Some(format!("{text:?} {error}"))))
    },
    show: show_optional,
};

pub(crate) const OPERATIONS: Kind<Vec<String>> = Kind {
    allowed: "a list of \"insert\", \"update\" and \"replace\", with at least one of them",
    read: |raw| {
        let known = |text: &str| match text {
            "insert" | "update" | "replace" => Ok(text.to_owned()),
            other => Err(not(other, "such an operation")),
        };
        let read = each(raw, known)?;
        Some(read).filter(|read| !read.is_empty()).ok_or_default()
    },
    show: |value| show_list(value),
};

pub(crate) const CONDITIONS: Kind<Vec<Condition>> = list!(
    "a list of fields and values such as [\"userId={user}\", \"open:bool=true\"]",
    |text| { Condition::parse(text).map_err(|why| format!("{text:?} {why}")) }
);

pub(crate) const FIELD: Kind<String> =
    such!("a field such as \"symbols\" or \"items.symbol\"", is_field);

pub(crate) const TOP_LEVEL_FIELDS: Kind<Vec<String>> = Kind {
    allowed: "a list of fields without dots, such as [\"symbol\", \"price\"]",
    ..FIELDS
};

pub(crate) const FIELDS: Kind<Vec<String>> = list!(
    "a list of fields such as [\"symbol\", \"price.bid\"]",
    |text| match is_field(text) {
        true => Ok(text.to_owned()),
        false => Err(not(text, "a field")),
    }
);

pub(crate) const SORT: Kind<Vec<Order>> = list!(
    "a list of fields such as [\"-createdAt\"], with - where large values come first",
    |text| { Order::parse(text).ok_or_else(|| not(text, "a field")) }
);

pub(crate) const COLLECTION: Kind<String> = Kind::text(
    "a collection's name: 1 to 120 visible characters without $, not a system.… one, or \
              \"\" for none",
    |raw| match raw.text() {
        Some("") => Ok(String::new()),
        _ => visible(raw)
            .filter(|name| name.len() <= 120 && !name.contains('$'))
            .filter(|name| !name.starts_with("system."))
            .ok_or_default(),
    },
);
