//! PURE: the rooms of named applications. A room's key on a node starts with the name of its
//! application, as `packaging/socket.io/src/room-names.ts` writes it.

use super::reserved_rooms::{self, ALL_EVENTS_ROOM};
use crate::event::{ApplicationScope, NAMED_APPLICATIONS_ROOM};

/// Surrounds the application's name in a key.
const MARK: &str = "\u{1}";

/// The name of an application; empty for the unnamed one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ApplicationName<'a>(&'a str);

impl<'a> ApplicationName<'a> {
    /// The application of servers without a name, which shares the node's own rooms.
    pub const UNNAMED: Self = Self("");

    /// Returns `None` for a name with control characters, whose keys could be another's.
    pub fn new(name: &'a str) -> Option<Self> {
        (!name.contains(char::is_control)).then_some(Self(name))
    }

    /// Returns the name.
    pub fn as_str(self) -> &'a str {
        self.0
    }

    /// Replaces the names of rooms with their keys.
    pub fn qualify(self, rooms: &mut [String]) {
        if self != Self::UNNAMED {
            for room in rooms {
                *room = format!("{MARK}{}{MARK}{room}", self.0);
            }
        }
    }

    /// Restricts a target to this application. Empty `rooms` stand for the whole namespace.
    pub fn restrict(self, rooms: &mut Vec<String>, excluded_rooms: &mut Vec<String>) {
        match (rooms.is_empty(), self) {
            (_, Self::UNNAMED) => excluded_rooms.push(NAMED_APPLICATIONS_ROOM.to_owned()),
            (true, _) => rooms.push(MARK.to_owned()),
            (false, _) => {}
        }
        self.qualify(rooms);
        self.qualify(excluded_rooms);
    }
}

/// Splits a key into the name of its application and the name of the room.
pub(crate) fn split_key(key: &str) -> (&str, &str) {
    let parts = key.strip_prefix(MARK).and_then(|it| it.split_once(MARK));
    parts.unwrap_or(("", key))
}

/// Returns the reserved rooms of the namespace subscribers that may hold sockets of a target.
pub(crate) fn subscriber_rooms(rooms: &[String], scope: ApplicationScope) -> Vec<String> {
    let mut names: Vec<&str> = rooms.iter().map(|key| split_key(key).0).collect();
    if names.is_empty() {
        match scope {
            ApplicationScope::All => return vec![ALL_EVENTS_ROOM.to_owned()],
            ApplicationScope::Unnamed => names.push(""),
        }
    }
    names.dedup();
    names
        .into_iter()
        .map(reserved_rooms::application_events_room)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restricted_target_reaches_only_the_subscribers_of_its_application() {
        for name in ["", "shop"] {
            for mut rooms in [vec![], vec!["a".to_owned(), "b".to_owned()]] {
                let mut except = vec!["c".to_owned()];
                ApplicationName::new(name)
                    .unwrap()
                    .restrict(&mut rooms, &mut except);
                let expected = reserved_rooms::application_events_room(name);
                assert_eq!(
                    subscriber_rooms(&rooms, ApplicationScope::from_except(&except)),
                    [expected]
                );
                assert_eq!(split_key(&except[0]), (name, "c"));
            }
        }
        assert_eq!(
            subscriber_rooms(&[], ApplicationScope::from_except(&[])),
            [ALL_EVENTS_ROOM]
        );
        assert_eq!(ApplicationName::new("shop\u{1}a"), None);
    }
}
