//! Settings of `[[mongodb.streams]]`: MongoDB change streams that are turned into events.

use super::defaults::MAIN_NAMESPACE;
use super::keys::settings;
use super::problem::ProblemCollector;
use super::value_type;
use super::{Config, FilterCondition, RoomTemplate};

settings! {
    /// A change stream on one collection, and the event that each change becomes.
    ChangeStreamSettings {
        /// Unique name of the stream, under which its position is stored in MongoDB. A renamed
        /// stream starts again from the present.
        name: String = String::new(), STREAM_NAME_TYPE;
        /// Collection to watch.
        collection: String = String::new(), COLLECTION_NAME_TYPE;
        /// Operations to watch. For an update, the document is sent as it is at the time the change
        /// is read.
        operations: Vec<String> = vec!["insert".into()], CHANGE_OPERATION_LIST_TYPE;
        /// Conditions that the document must meet after the change. Variables are not allowed.
        filter: Vec<FilterCondition> = Vec::new(), FILTER_CONDITION_LIST_TYPE;
        /// Name of the event for changes that match no entry of `events`. Without it, they are not
        /// sent. Required if there are no `events`.
        event: String = String::new(), EVENT_NAME_TYPE;
        /// Room to which the event is sent. {FIELD} is replaced by a field of the document, {a.b}
        /// by a nested field.
        room: Option<RoomTemplate> = None, OPTIONAL_ROOM_TEMPLATE_TYPE;
        /// Namespace of the room.
        namespace: String = MAIN_NAMESPACE.into(), NAMESPACE_NAME_TYPE;
        /// Document fields to send. If empty, all fields are sent.
        fields: Vec<String> = Vec::new(), TOP_LEVEL_FIELD_LIST_TYPE;
    } and {
        /// Event names for particular changes. The first match applies.
        events: Vec<StreamEvent> = Vec::new();
    }
}

settings! {
    /// An event name for some of a stream's changes.
    StreamEvent {
        /// Name of the event sent to clients.
        name: String = String::new(), EVENT_NAME_TYPE;
        /// Operations that match, out of the stream's. If unset, all of those match.
        operations: Vec<String> = Vec::new(), CHANGE_OPERATION_LIST_TYPE;
        /// Conditions that the document must meet, besides the stream's. Variables are not allowed.
        filter: Vec<FilterCondition> = Vec::new(), FILTER_CONDITION_LIST_TYPE;
    }
}

impl ChangeStreamSettings {
    /// Returns the event name for changes that match no entry of `events`.
    pub fn default_event_name(&self) -> Option<&str> {
        (!self.event.is_empty()).then_some(self.event.as_str())
    }
}

/// Validates the `[[mongodb.streams]]` entries.
pub(super) fn validate_mongodb_streams(config: &Config, problems: &mut ProblemCollector) {
    let streams = &config.mongodb.streams;
    for (at, stream) in streams.iter().enumerate() {
        let mut missing = |key: &str, allowed: &str| {
            let key = format!("mongodb.streams.{key}");
            problems.add_conflict(&key, "\"\"", &[], format!("must be {allowed}"));
        };
        if stream.name.is_empty() {
            missing("name", value_type::STREAM_NAME_TYPE.allowed_values);
        }
        if stream.collection.is_empty() {
            missing(
                "collection",
                value_type::COLLECTION_NAME_TYPE.allowed_values,
            );
        }
        if stream.event.is_empty() && stream.events.is_empty() {
            missing("event", value_type::EVENT_NAME_TYPE.allowed_values);
        }
        if stream.events.iter().any(|event| event.name.is_empty()) {
            missing("events.name", value_type::EVENT_NAME_TYPE.allowed_values);
        }
        if stream.room.is_none() {
            missing(
                "room",
                value_type::OPTIONAL_ROOM_TEMPLATE_TYPE.allowed_values,
            );
        }
        let quoted = |text: &str| format!("{text:?}");
        if streams[..at].iter().any(|other| other.name == stream.name) {
            let message = "is used by two streams";
            problems.add_conflict("mongodb.streams.name", quoted(&stream.name), &[], message);
        }
        let mut known = config.namespaces.iter();
        if !known.any(|namespace| namespace.name == stream.namespace) {
            let key = "mongodb.streams.namespace";
            let message = "is not listed in [[namespaces]]";
            let others = ["namespaces", "namespaces.name"];
            problems.add_conflict(key, quoted(&stream.namespace), &others, message);
        }
        reject_variables("mongodb.streams.filter", &stream.filter, problems);
        validate_events(stream, problems);
        if let Some(field) = stream.fields.iter().find(|field| field.contains('.')) {
            let message = "must be a top-level field of the document";
            problems.add_conflict("mongodb.streams.fields", quoted(field), &[], message);
        }
    }
    if !streams.is_empty() && config.mongodb.uri.is_none() {
        let message = "requires mongodb.uri";
        let others = ["mongodb.uri", "mongodb.uri_file"];
        problems.add_conflict("mongodb.streams", "[…]", &others, message);
    }
}

fn validate_events(stream: &ChangeStreamSettings, problems: &mut ProblemCollector) {
    for event in &stream.events {
        reject_variables("mongodb.streams.events.filter", &event.filter, problems);
        let mut operations = event.operations.iter();
        if let Some(unwatched) = operations.find(|it| !stream.operations.contains(it)) {
            problems.add_conflict(
                "mongodb.streams.events.operations",
                format!("{unwatched:?}"),
                &["mongodb.streams.operations"],
                format!(
                    "must also be in the operations of the stream {}",
                    stream.name
                ),
            );
        }
    }
}

fn reject_variables(key: &str, filter: &[FilterCondition], problems: &mut ProblemCollector) {
    if let Some(condition) = filter.iter().find(|it| it.variables().next().is_some()) {
        let message =
            "must not contain variables, because a stream is not read for a particular user";
        problems.add_conflict(key, format!("{:?}", condition.to_string()), &[], message);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_events_are_rejected() {
        for (line, expected) in [
            ("events = []", "mongodb.streams.event = "),
            ("events = ['e']", "[[mongodb.streams.events]]"),
            ("events = [{}]", "mongodb.streams.events.name"),
            ("events = [{ name = 'connect' }]", "not reserved"),
            ("events = [{ name = 'e', room = 'r' }]", "events.room"),
            ("events = [{ name = 'e', filter = ['a={b}'] }]", "variables"),
            (
                "events = [{ name = 'e', operations = ['update'] }]",
                "must also be in the operations",
            ),
        ] {
            let text = format!(
                "[mongodb]\nuri = 'mongodb://db/app'
                 [[mongodb.streams]]\nname = 's'\ncollection = 'c'\nroom = 'r'\n{line}"
            );
            let error = Config::from_toml_and_env(&text, &Default::default()).unwrap_err();
            assert!(error.to_string().contains(expected), "{line}: {error}");
        }
    }
}
