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
        /// Name of the event sent to clients.
        event: String = String::new(), EVENT_NAME_TYPE;
        /// Room to which the event is sent. {FIELD} is replaced by a field of the document, {a.b}
        /// by a nested field.
        room: Option<RoomTemplate> = None, OPTIONAL_ROOM_TEMPLATE_TYPE;
        /// Namespace of the room.
        namespace: String = MAIN_NAMESPACE.into(), NAMESPACE_NAME_TYPE;
        /// Document fields to send. If empty, all fields are sent.
        fields: Vec<String> = Vec::new(), TOP_LEVEL_FIELD_LIST_TYPE;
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
        if stream.event.is_empty() {
            missing("event", value_type::EVENT_NAME_TYPE.allowed_values);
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
        let mut filter = stream.filter.iter();
        if let Some(condition) = filter.find(|it| it.variables().next().is_some()) {
            let message =
                "must not contain variables, because a stream is not read for a particular user";
            let value = quoted(&condition.to_string());
            problems.add_conflict("mongodb.streams.filter", value, &[], message);
        }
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
