//! Settings of `[channels.NAME.snapshot]`: the MongoDB query whose result a new subscriber
//! receives.

use std::fmt;

use tidings_storage::mongo::FieldValue;

use super::channels::ChannelBuilder;
use super::keys::settings;
use super::problem::{Problem, Problems};
use super::value_type;
use super::{RoomTemplate, USER_VARIABLE};

/// Default maximum number of documents in a snapshot.
const DEFAULT_LIMIT: usize = 100;

settings! {
    /// MongoDB query whose result is returned with a subscription.
    Snapshot {
        /// Collection to query.
        collection: String = String::new(), REQUIRED_COLLECTION;
        /// Conditions that documents must meet. {user} and the channel's other variables are
        /// substituted as values, never as operators. A value matches a string, or the ObjectId or
        /// integer with the same spelling.
        filter: Vec<Condition> = Vec::new(), CONDITIONS;
        /// Fields sent to clients. If empty, all fields are sent, including _id.
        fields: Vec<String> = Vec::new(), FIELDS;
        /// Sort order, applied before the limit.
        sort: Vec<SortField> = Vec::new(), SORT;
        /// Maximum number of documents.
        limit: usize = DEFAULT_LIMIT, POSITIVE;
        /// Whether the snapshot is a single document (the first match, or null) instead of a list.
        single: bool = false, BOOLEAN;
    }
}

/// An equality condition on a field: `userId={user}`, `open:bool=true`.
#[derive(Clone, PartialEq)]
pub struct Condition {
    source: String,
    /// Dotted path of the field.
    pub field: String,
    /// Value that the field must have.
    pub value: FilterValue,
}

/// The value of a [`Condition`].
#[derive(Clone, Debug, PartialEq)]
pub enum FilterValue {
    /// A template that matches a string, or the ObjectId or integer with the same spelling.
    Untyped(RoomTemplate),
    /// A template that matches only strings.
    Text(RoomTemplate),
    /// A template that expands to the hex digits of an ObjectId.
    ObjectId(RoomTemplate),
    /// An integer.
    Int(i64),
    /// A boolean.
    Bool(bool),
}

/// A field to sort by. A leading `-`, as in `-createdAt`, means descending.
#[derive(Clone, Debug, PartialEq)]
pub struct SortField {
    /// Dotted path of the field.
    pub field: String,
    /// Whether larger values come first.
    pub descending: bool,
}

impl Snapshot {
    /// Returns a query for the documents in `collection` whose `userId` is the subscriber.
    pub(super) fn for_user(collection: &str) -> Self {
        let filter = Condition::parse("userId={user}").expect("the built-in filter is valid");
        Self {
            collection: collection.into(),
            filter: vec![filter],
            ..Self::default()
        }
    }

    /// Validates the query against the variables of its channel's rooms.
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
                    message: format!("{{{variable}}} is not a variable of the channel's rooms"),
                });
            }
        }
    }
}

impl Condition {
    /// Parses `FIELD=VALUE` or `FIELD:KIND=VALUE`. The error is a message for the operator.
    pub fn parse(source: &str) -> Result<Self, String> {
        let (left, right) = source.split_once('=').ok_or("is missing =")?;
        let (field, kind) = match left.split_once(':') {
            Some((field, kind)) => (field, Some(kind)),
            None => (left, None),
        };
        if !is_field_path(field) {
            return Err("needs a field name without $ before the =".to_owned());
        }
        let template = || RoomTemplate::parse(right).map_err(|error| format!("value {error}"));
        let value = match kind {
            None => FilterValue::Untyped(template()?),
            Some("string") => FilterValue::Text(template()?),
            Some("objectId") => FilterValue::ObjectId(template()?),
            Some("int") => FilterValue::Int(right.parse().map_err(|_| "value is not an integer")?),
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

    /// Returns the field path and the value with its variables substituted.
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

    /// Returns the BSON types that this condition can match, by their `$type` names.
    pub fn bson_types(&self) -> &'static [&'static str] {
        match self.value {
            FilterValue::Untyped(_) => &["string", "objectId", "number"],
            FilterValue::Text(_) => &["string"],
            FilterValue::ObjectId(_) => &["objectId"],
            FilterValue::Int(_) => &["number"],
            FilterValue::Bool(_) => &["bool"],
        }
    }

    /// Returns the variables that occur in the value.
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
    /// Parses a field path with an optional leading `-` for descending order.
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

/// Returns whether `path` is a field path that MongoDB cannot mistake for an operator.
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
