//! `[channels.NAME.snapshot]`: what of an application's MongoDB a subscription is answered with.

use std::fmt;

use tidings_storage::mongo::FieldValue;

use super::channels::ChannelBuilder;
use super::keys::settings;
use super::problem::{Problem, Problems};
use super::value_type;
use super::{RoomTemplate, USER_VARIABLE};

/// Documents in a snapshot unless its channel says otherwise.
const DEFAULT_LIMIT: usize = 100;

settings! {
    /// What a subscription is answered with.
    Snapshot {
        /// The collection in which the documents are.
        collection: String = String::new(), REQUIRED_COLLECTION;
        /// What they must be like. {user} and the channel's other variables stand for values, never for
        /// operators. A value matches a text, or the ObjectId or whole number that is written so.
        filter: Vec<Condition> = Vec::new(), CONDITIONS;
        /// The fields that clients get; all of them, _id too, if none is named.
        fields: Vec<String> = Vec::new(), FIELDS;
        /// Their order. Of more documents than the limit the first are given.
        sort: Vec<SortField> = Vec::new(), SORT;
        /// The most documents.
        limit: usize = DEFAULT_LIMIT, POSITIVE;
        /// Whether the snapshot is the first document, or null, and not a list.
        single: bool = false, BOOLEAN;
    }
}

/// A field and the value that it must have: `userId={user}`, `open:bool=true`.
#[derive(Clone, PartialEq)]
pub struct Condition {
    source: String,
    /// The field, by its path.
    pub field: String,
    /// The value.
    pub value: FilterValue,
}

/// The value of a [`Condition`].
#[derive(Clone, Debug, PartialEq)]
pub enum FilterValue {
    /// A text with variables, which also matches the ObjectId or whole number that it spells.
    Untyped(RoomTemplate),
    /// A text with variables; a text in any case.
    Text(RoomTemplate),
    /// A text with variables whose outcome is the digits of an id.
    ObjectId(RoomTemplate),
    /// A whole number.
    Int(i64),
    /// A truth value.
    Bool(bool),
}

/// A field to sort by: `-createdAt` descends.
#[derive(Clone, Debug, PartialEq)]
pub struct SortField {
    /// The field, by its path.
    pub field: String,
    /// Whether large values come first.
    pub descending: bool,
}

impl Snapshot {
    /// The documents of the subscriber in a collection that names users by `userId`.
    pub(super) fn for_user(collection: &str) -> Self {
        let filter = Condition::parse("userId={user}").expect("the profile's filter is legal");
        Self {
            collection: collection.into(),
            filter: vec![filter],
            ..Self::default()
        }
    }

    /// Reports what cannot be, given the rooms of its channel.
    pub(super) fn check(&self, name: &str, draft: &ChannelBuilder, problems: &mut Problems) {
        let table = format!("channels.{name}.snapshot");
        if self.collection.is_empty() {
            let message = format!("must be {}", value_type::REQUIRED_COLLECTION.allowed);
            problems.add_conflict(&format!("{table}.collection"), "\"\"", &[], message);
        }
        let known = draft.client_variables();
        for condition in &self.filter {
            let unknown = condition
                .variables()
                .find(|variable| *variable != USER_VARIABLE && !known.contains(variable));
            if let Some(variable) = unknown {
                problems.add(Problem {
                    key: format!("{table}.filter"),
                    value: Some(format!("{:?}", condition.source)),
                    source: None,
                    message: format!("{{{variable}}} is no variable of the channel's rooms"),
                });
            }
        }
    }
}

impl Condition {
    /// Reads `FIELD=VALUE` or `FIELD:KIND=VALUE`; the error says what is wrong with it.
    pub fn parse(source: &str) -> Result<Self, String> {
        let (left, right) = source.split_once('=').ok_or("has no =")?;
        let (field, kind) = match left.split_once(':') {
            Some((field, kind)) => (field, Some(kind)),
            None => (left, None),
        };
        if !is_field_path(field) {
            return Err("has no field before =, or one with $".to_owned());
        }
        let template = || RoomTemplate::parse(right).map_err(|error| format!("value {error}"));
        let value = match kind {
            None => FilterValue::Untyped(template()?),
            Some("string") => FilterValue::Text(template()?),
            Some("objectId") => FilterValue::ObjectId(template()?),
            Some("int") => FilterValue::Int(right.parse().map_err(|_| "value is no whole number")?),
            Some("bool") => FilterValue::Bool(
                right
                    .parse()
                    .map_err(|_| "value is neither true nor false")?,
            ),
            Some(other) => return Err(format!("{other:?} is not string, objectId, int or bool")),
        };
        Ok(Self {
            source: source.to_owned(),
            field: field.to_owned(),
            value,
        })
    }

    /// The field and its value, given the values of the variables.
    pub fn expand(&self, variable: impl Fn(&str) -> String) -> (String, FieldValue) {
        let value = match &self.value {
            FilterValue::Untyped(template) => FieldValue::Untyped(template.expand(variable)),
            FilterValue::Text(template) => FieldValue::String(template.expand(variable)),
            FilterValue::ObjectId(template) => FieldValue::ObjectId(template.expand(variable)),
            FilterValue::Int(number) => FieldValue::Int(*number),
            FilterValue::Bool(truth) => FieldValue::Bool(*truth),
        };
        (self.field.clone(), value)
    }

    /// The types that the field can match with, as MongoDB's `$type` names them.
    pub fn bson_types(&self) -> &'static [&'static str] {
        match self.value {
            FilterValue::Untyped(_) => &["string", "objectId", "number"],
            FilterValue::Text(_) => &["string"],
            FilterValue::ObjectId(_) => &["objectId"],
            FilterValue::Int(_) => &["number"],
            FilterValue::Bool(_) => &["bool"],
        }
    }

    /// The variables in the value.
    pub fn variables(&self) -> impl Iterator<Item = &str> {
        let template = match &self.value {
            FilterValue::Untyped(template)
            | FilterValue::Text(template)
            | FilterValue::ObjectId(template) => Some(template),
            FilterValue::Int(_) | FilterValue::Bool(_) => None,
        };
        template.into_iter().flat_map(RoomTemplate::variables)
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.source)
    }
}

impl fmt::Debug for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Condition({})", self.source)
    }
}

impl SortField {
    /// Reads a field's name, with `-` before it if large values come first.
    pub(super) fn parse(source: &str) -> Option<Self> {
        let field = source.strip_prefix('-').unwrap_or(source);
        is_field_path(field).then(|| Self {
            field: field.to_owned(),
            descending: field != source,
        })
    }
}

impl fmt::Display for SortField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.descending { "-" } else { "" })?;
        f.write_str(&self.field)
    }
}

/// Whether a text is a field's path: nothing that MongoDB could take for an operator.
pub(super) fn is_field_path(path: &str) -> bool {
    let is_segment = |step: &str| !step.is_empty() && !step.starts_with('$');
    path.len() <= 255
        && path.split('.').all(is_segment)
        && path.chars().all(|c| c.is_ascii_graphic())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_field_and_typed_value() {
        let value = |source: &str| Condition::parse(source).map(|read| (read.field, read.value));
        let template = |text: &str| RoomTemplate::parse(text).unwrap();
        for (source, field, expected) in [
            (
                "userId={user}",
                "userId",
                FilterValue::Untyped(template("{user}")),
            ),
            (
                "a.b:string=x={c}",
                "a.b",
                FilterValue::Text(template("x={c}")),
            ),
            (
                "owner:objectId={user}",
                "owner",
                FilterValue::ObjectId(template("{user}")),
            ),
            ("n:int=-5", "n", FilterValue::Int(-5)),
            ("open:bool=true", "open", FilterValue::Bool(true)),
        ] {
            assert_eq!(value(source), Ok((field.to_owned(), expected)), "{source}");
        }
        for source in [
            "",
            "a",
            "=a",
            "$where=1",
            "a.$b=1",
            "a:x=1",
            "a:int={user}",
            "a=",
            "a={",
        ] {
            assert!(value(source).is_err(), "{source}");
        }
    }
}
