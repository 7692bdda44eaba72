//! PURE: room names with a special meaning for linked servers. `docs/link.md` lists them.

use super::application::split_key;

/// The room to which a server subscribes for all events of its application in a namespace. The
/// events for all applications are sent to it, and the others to `application_events_room`.
pub(crate) const ALL_EVENTS_ROOM: &str = "\u{1}\u{1}all";

/// The room whose subscribers get the actions of a namespace, but none of its events.
pub(crate) const ALL_ACTIONS_ROOM: &str = "\u{1}\u{1}actions";

/// The room to which a named application's server subscribes for the events of the node's own
/// rooms, such as those of channels. It omits the emits of the unnamed application's servers.
pub(crate) const NODE_EVENTS_ROOM: &str = "\u{1}\u{1}node-events";

/// Prefix of a room that a JavaScript server named by a number.
const NUMBER_PREFIX: &str = "\u{2}number:";

pub(crate) fn application_events_room(application: &str) -> String {
    format!("{ALL_EVENTS_ROOM}:{application}")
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
    fn only_numbers_have_a_numeric_alias() {
        for room in ["42", "-1", "0.5", "1e+21"] {
            assert_eq!(numeric_alias(room), Some(format!("\u{2}number:{room}")));
        }
        for room in ["", "-", "42a", "room:42", "inf", "-inf", "NaN"] {
            assert_eq!(numeric_alias(room), None, "{room}");
        }
    }
}
