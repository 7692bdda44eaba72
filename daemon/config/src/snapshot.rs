//! Settings of `[channels.NAME.snapshot]`: the MongoDB query whose result a new subscriber
//! receives.

use std::fmt;

use tidings_mongo::FieldValue;

use super::{
    RoomTemplate, USER_TEMPLATE_VARIABLE,
    channels::Channel,
    keys::settings,
    problem::{ProblemCollector, SettingProblem},
    value_type,
};

/// Default maximum number of documents in a snapshot.
const DEFAULT_DOCUMENT_LIMIT: usize = 100;

settings! {
    /// MongoDB query whose result is returned with a subscription.
    SnapshotQuery {
        /// Collection to query.
        collection: String = String::new(), COLLECTION_NAME_TYPE;
        /// Conditions that documents must meet. {user} and the channel's other variables are
        /// substituted as values, never as operators. A value matches a string, or the ObjectId or
        /// integer with the same spelling.
        filter: Vec<FilterCondition> = Vec::new(), FILTER_CONDITION_LIST_TYPE;
        /// Whether subscribers share the documents. Otherwise the filter must use each private value
        /// of the rooms: {user}, and the variables that a claim or a hook restricts.
        shared: bool = false, BOOLEAN_TYPE;
        /// Fields sent to clients. If empty, all fields are sent, including _id.
        fields: Vec<String> = Vec::new(), DOCUMENT_FIELD_LIST_TYPE;
        /// Sort order, applied before the limit.
        sort: Vec<SortField> = Vec::new(), SORT_FIELD_LIST_TYPE;
        /// Maximum number of documents.
        limit: usize = DEFAULT_DOCUMENT_LIMIT, POSITIVE_INTEGER_TYPE;
        /// Whether the snapshot is a single document (the first match, or null) instead of a list.
        single: bool = false, BOOLEAN_TYPE;
    }
}

/// An equality condition on a field: `userId={user}`, `open:bool=true`.
#[derive(Clone, PartialEq)]
pub struct FilterCondition {
    source_text: String,
    /// Dotted path of the field.
    pub field: String,
    /// Value that the field must have.
    pub value: FilterValue,
}

/// The value of a [`FilterCondition`].
#[derive(Clone, Debug, PartialEq)]
pub enum FilterValue {
    /// A template that matches a string, or the ObjectId or integer with the same spelling.
    StringObjectIdOrInt(RoomTemplate),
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
    pub is_descending: bool,
}

impl SnapshotQuery {
    /// Returns a query for the documents in `collection` whose `userId` is the subscriber.
    pub(super) fn for_user(collection: &str) -> Self {
        let filter = FilterCondition::parse("userId={user}").expect("the built-in filter is valid");
        Self {
            collection: collection.into(),
            filter: vec![filter],
            ..Self::default()
        }
    }

    /// Validates the query against the variables of its channel's rooms.
    pub(super) fn validate(&self, name: &str, draft: &Channel, problems: &mut ProblemCollector) {
        let table = format!("channels.{name}.snapshot");
        if self.collection.is_empty() {
            let message = format!(
                "must be {}",
                value_type::COLLECTION_NAME_TYPE.allowed_values
            );
            problems.add_conflict(&format!("{table}.collection"), "\"\"", &[], message);
        }
        let known = draft.client_supplied_variables();
        for condition in &self.filter {
            let unknown = condition
                .variables()
                .find(|variable| *variable != USER_TEMPLATE_VARIABLE && !known.contains(variable));
            if let Some(variable) = unknown {
                problems.add_error(SettingProblem {
                    key: format!("{table}.filter"),
                    value: Some(format!("{:?}", condition.source_text)),
                    source: None,
                    message: format!("{{{variable}}} is not a variable of the channel's rooms"),
                });
            }
        }
    }
}

impl FilterCondition {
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
            None => FilterValue::StringObjectIdOrInt(template()?),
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
            source_text: source.to_owned(),
            field: field.to_owned(),
            value,
        })
    }

    /// Returns the field path and the value with its variables substituted.
    pub fn substitute_variables(&self, variable: impl Fn(&str) -> String) -> (String, FieldValue) {
        let value = match &self.value {
            FilterValue::StringObjectIdOrInt(template) => {
                FieldValue::StringOrObjectIdOrInt(template.expand(variable))
            }
            FilterValue::Text(template) => FieldValue::String(template.expand(variable)),
            FilterValue::ObjectId(template) => FieldValue::ObjectId(template.expand(variable)),
            FilterValue::Int(number) => FieldValue::Int(*number),
            FilterValue::Bool(truth) => FieldValue::Bool(*truth),
        };
        (self.field.clone(), value)
    }

    /// Returns the BSON types that this condition can match, by their `$type` names.
    pub fn matching_bson_types(&self) -> &'static [&'static str] {
        match self.value {
            FilterValue::StringObjectIdOrInt(_) => &["string", "objectId", "number"],
            FilterValue::Text(_) => &["string"],
            FilterValue::ObjectId(_) => &["objectId"],
            FilterValue::Int(_) => &["number"],
            FilterValue::Bool(_) => &["bool"],
        }
    }

    /// Returns the variables that occur in the value.
    pub fn variables(&self) -> impl Iterator<Item = &str> {
        let template = match &self.value {
            FilterValue::StringObjectIdOrInt(template)
            | FilterValue::Text(template)
            | FilterValue::ObjectId(template) => Some(template),
            FilterValue::Int(_) | FilterValue::Bool(_) => None,
        };
        template.into_iter().flat_map(RoomTemplate::variables)
    }
}

impl fmt::Display for FilterCondition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.source_text)
    }
}

impl fmt::Debug for FilterCondition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Condition({})", self.source_text)
    }
}

impl SortField {
    /// Parses a field path with an optional leading `-` for descending order.
    pub(super) fn parse(source: &str) -> Option<Self> {
        let field = source.strip_prefix('-').unwrap_or(source);
        is_field_path(field).then(|| Self {
            field: field.to_owned(),
            is_descending: field != source,
        })
    }
}

impl fmt::Display for SortField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_descending { "-" } else { "" })?;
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
        let value =
            |source: &str| FilterCondition::parse(source).map(|read| (read.field, read.value));
        let template = |text: &str| RoomTemplate::parse(text).unwrap();
        for (source, field, expected) in [
            (
                "userId={user}",
                "userId",
                FilterValue::StringObjectIdOrInt(template("{user}")),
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
