//! PURE: room names with a special meaning for linked servers. `docs/link.md` lists them.

use std::sync::Arc;

use super::application::split_key;
use crate::event::EncodingOptions;

/// Prefix of exclusions that name no sockets, but mark a property of a linked server's emit. As
/// exclusions, they pass unchanged through peers of any version.
const MARKER_PREFIX: &str = "\u{1}\u{1}emit:";

/// Prefix of the marker with the id of the server that sent the emit.
const SENDER_PREFIX: &str = "\u{1}\u{1}emit:from:";

/// Marks an event whose name is a number rather than a string.
pub(crate) const NUMERIC_NAME_MARKER: &str = "\u{1}\u{1}emit:numeric-name";

/// Marks an event that must not be compressed.
const UNCOMPRESSED_MARKER: &str = "\u{1}\u{1}emit:uncompressed";

/// Marks an emit or action of an adapter.
pub(crate) const ADAPTER_MARKER: &str = "\u{1}\u{1}emit:adapter";

/// The room to which a server subscribes for all events of its application in a namespace. The
/// events for all applications are sent to it, and the others to `application_events_room`.
pub(crate) const ALL_EVENTS_ROOM: &str = "\u{1}\u{1}all";

/// The room in which the servers of protocol 3 find each other.
const ROLL_CALL_ROOM: &str = "\u{2}servers";

/// The room of sockets whose server forwards live events to them itself.
pub(crate) const SERVER_DELIVERY_ROOM: &str = "\u{1}\u{1}server-delivery";

/// Prefix of a room that a JavaScript server named by a number.
const NUMBER_PREFIX: &str = "\u{2}number:";

pub(crate) fn application_events_room(application: &str) -> String {
    format!("{ALL_EVENTS_ROOM}:{application}")
}

pub(crate) fn is_roll_call_room(key: &str) -> bool {
    split_key(key).1 == ROLL_CALL_ROOM
}

/// Returns whether an exclusion is a marker that only nodes read.
pub(crate) fn is_node_marker(room: &str) -> bool {
    room.starts_with(MARKER_PREFIX) && room != UNCOMPRESSED_MARKER
}

/// Returns the exclusion that marks an emit as sent by the server with this id.
pub(crate) fn sender_marker(server_id: &str) -> String {
    format!("{SENDER_PREFIX}{server_id}")
}

/// Returns the id of the linked server that sent an emit with these exclusions, if any did.
pub(crate) fn find_sender(excluded_rooms: &[impl AsRef<str>]) -> Option<&str> {
    let mut rooms = excluded_rooms.iter();
    rooms.find_map(|room| room.as_ref().strip_prefix(SENDER_PREFIX))
}

/// Returns the encoding that the markers among an emit's exclusions ask for.
pub(crate) fn encoding_options(excluded_rooms: &[Arc<str>]) -> EncodingOptions {
    let has = |marker: &str| excluded_rooms.iter().any(|room| **room == *marker);
    EncodingOptions {
        has_numeric_name: has(NUMERIC_NAME_MARKER),
        is_uncompressed: has(UNCOMPRESSED_MARKER),
    }
}

/// Removes the markers, which shards need not look up.
pub(crate) fn remove_markers(excluded_rooms: &mut Vec<Arc<str>>) {
    excluded_rooms.retain(|room| !room.starts_with(MARKER_PREFIX));
}

/// Returns the room of the number that `key` spells, if it spells one. Backends name rooms only by
/// text, so their `"42"` also means a server's room `42`.
pub(crate) fn numeric_alias(key: &str) -> Option<String> {
    /// Length of the longest text that JavaScript writes for a number.
    const MAX_NUMBER_LEN: usize = 25;
    let (application_prefix, room) = key.split_at(key.len() - split_key(key).1.len());
    let is_number = room.len() <= MAX_NUMBER_LEN
        && room.starts_with(|first: char| first.is_ascii_digit() || first == '-')
        && room.parse::<f64>().is_ok_and(f64::is_finite);
    is_number.then(|| format!("{application_prefix}{NUMBER_PREFIX}{room}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sender_marker_is_found_and_removed() {
        let mut rooms: Vec<Arc<str>> = vec!["a".into(), sender_marker("s1").into()];
        assert_eq!(find_sender(&rooms), Some("s1"));
        remove_markers(&mut rooms);
        assert_eq!(rooms, ["a".into()]);
        assert_eq!(find_sender(&rooms), None);
    }

    #[test]
    fn only_numbers_have_a_numeric_alias() {
        for room in ["42", "-1", "0.5", "1e+21"] {
            assert_eq!(numeric_alias(room), Some(format!("\u{2}number:{room}")));
        }
        for room in ["", "-", "42a", "room:42", "inf", "-inf", "NaN"] {
            assert_eq!(numeric_alias(room), None, "{room}");
        }
    }
}
