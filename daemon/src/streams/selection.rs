//! PURE: selects the changes that a stream sends, and their event names.

use tidings_config::{ChangeStreamSettings, FilterCondition, StreamEvent};
use tidings_mongo::{ChangedDocument, FieldValue, WatchSpec};

/// Returns the changes to read for a stream.
pub(super) fn build_watch_spec(stream: &ChangeStreamSettings) -> WatchSpec {
    WatchSpec {
        collection: stream.collection.clone(),
        operation_types: stream.operations.clone(),
        filter: field_values(&stream.filter),
    }
}

/// Returns the event name for a change, or `None` if the stream does not send it.
pub(super) fn choose_event_name<'a>(
    stream: &'a ChangeStreamSettings,
    operation: &str,
    document: &ChangedDocument,
) -> Option<&'a str> {
    let is_match = |event: &&StreamEvent| {
        (event.operations.is_empty() || event.operations.iter().any(|it| it == operation))
            && document.matches(&field_values(&event.filter))
    };
    match stream.events.iter().find(is_match) {
        Some(event) => Some(&event.name),
        None => stream.default_event_name(),
    }
}

fn field_values(filter: &[FilterCondition]) -> Vec<(String, FieldValue)> {
    // A stream's conditions have no variables.
    filter
        .iter()
        .map(|it| it.substitute_variables(|_| String::new()))
        .collect()
}
