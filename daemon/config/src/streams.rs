//! `[[mongodb.streams]]`: changes in an application's MongoDB that become events.

use super::defaults::MAIN_NAMESPACE;
use super::keys::settings;
use super::problem::Problems;
use super::value_type;
use super::{Condition, Config, RoomTemplate};

settings! {
    /// Changes of a collection that become events.
    Stream {
        /// Tells it from others, in MongoDB too: under another name it begins anew.
        name: String = String::new(), STREAM_NAME;
        /// The collection whose changes are read.
        collection: String = String::new(), REQUIRED_COLLECTION;
        /// Which changes. Of an update the document is sent as it is when the update is read.
        operations: Vec<String> = vec!["insert".into()], OPERATIONS;
        /// What the document must be like after the change; without variables.
        filter: Vec<Condition> = Vec::new(), CONDITIONS;
        /// The event that clients get.
        event: String = String::new(), EVENT_NAME;
        /// The room that it is sent to; {FIELD} is a field of the document, {a.b} one of a field.
        room: Option<RoomTemplate> = None, OPTIONAL_ROOM;
        /// The room's namespace.
        namespace: String = MAIN_NAMESPACE.into(), NAMESPACE;
        /// The fields of the document that are sent; all of them if none is named.
        fields: Vec<String> = Vec::new(), TOP_LEVEL_FIELDS;
    }
}

/// Reports streams that cannot be.
pub(super) fn check(config: &Config, problems: &mut Problems) {
    let streams = &config.mongodb.streams;
    for (at, stream) in streams.iter().enumerate() {
        let mut missing = |key: &str, allowed: &str| {
            let key = format!("mongodb.streams.{key}");
            problems.add_conflict(&key, "\"\"", &[], format!("must be {allowed}"));
        };
        if stream.name.is_empty() {
            missing("name", value_type::STREAM_NAME.allowed);
        }
        if stream.collection.is_empty() {
            missing("collection", value_type::REQUIRED_COLLECTION.allowed);
        }
        if stream.event.is_empty() {
            missing("event", value_type::EVENT_NAME.allowed);
        }
        if stream.room.is_none() {
            missing("room", value_type::OPTIONAL_ROOM.allowed);
        }
        let quoted = |text: &str| format!("{text:?}");
        if streams[..at].iter().any(|other| other.name == stream.name) {
            let message = "is the name of two streams";
            problems.add_conflict("mongodb.streams.name", quoted(&stream.name), &[], message);
        }
        let mut known = config.namespaces.iter();
        if !known.any(|namespace| namespace.name == stream.namespace) {
            let key = "mongodb.streams.namespace";
            let message = "is not among [[namespaces]]";
            let others = ["namespaces", "namespaces.name"];
            problems.add_conflict(key, quoted(&stream.namespace), &others, message);
        }
        let mut filter = stream.filter.iter();
        if let Some(condition) = filter.find(|it| it.variables().next().is_some()) {
            let message = "has a variable: a stream is read for nobody in particular";
            let value = quoted(&condition.to_string());
            problems.add_conflict("mongodb.streams.filter", value, &[], message);
        }
        if let Some(field) = stream.fields.iter().find(|field| field.contains('.')) {
            let message = "is no field of the document itself";
            problems.add_conflict("mongodb.streams.fields", quoted(field), &[], message);
        }
    }
    if !streams.is_empty() && config.mongodb.uri.is_none() {
        let message = "of no use without mongodb.uri";
        let others = ["mongodb.uri", "mongodb.uri_file"];
        problems.add_conflict("mongodb.streams", "[…]", &others, message);
    }
}
