//! PURE: sets of recoverable rooms, as nodes store them and tell them to each other.
//!
//! A namespace's *implicit* rooms are its broadcasts and its users' rooms, in which sockets are
//! without a subscription. They are recoverable if any of its channels is, unless a channel gives
//! them another class.

use std::{collections::BTreeMap, fmt};

use super::{Channel, DeliveryClass, RoomTemplate, room_access::USER_ROOM};

/// Starts the text of the implicit rooms, and separates its templates. No template contains it, so
/// the previous version ignores such a set.
const SEPARATOR: &str = "{}";

/// Some rooms of one namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RoomSet {
    /// The rooms of a template.
    Template(RoomTemplate),
    /// The implicit rooms.
    Implicit {
        /// The templates that give users' rooms another class.
        except: Vec<RoomTemplate>,
    },
}

impl RoomSet {
    /// Returns the implicit rooms that are recoverable with `channels`, if the namespace has any.
    pub fn implicit(channels: &BTreeMap<String, Channel>, namespace: &str) -> Option<Self> {
        let (recoverable, others): (Vec<_>, Vec<_>) = channels
            .values()
            .filter(|it| it.namespace == namespace)
            .partition(|it| it.class == DeliveryClass::Recoverable);
        let templates = others.iter().flat_map(|it| &it.rooms);
        let except = templates.filter(|it| it.overlaps(&USER_ROOM)).cloned();
        (!recoverable.is_empty()).then(|| Self::Implicit {
            except: except.collect(),
        })
    }

    /// Parses the text that `Display` writes.
    pub fn parse(text: &str) -> Option<Self> {
        let template = |text| RoomTemplate::parse(text).ok();
        let Some(except) = text.strip_prefix(SEPARATOR) else {
            return template(text).map(Self::Template);
        };
        let except = except.split_terminator(SEPARATOR).map(template);
        Some(Self::Implicit {
            except: except.collect::<Option<_>>()?,
        })
    }

    /// Returns whether `room` is in the set.
    pub fn contains(&self, room: &str) -> bool {
        match self {
            Self::Template(template) => template.matches(room),
            Self::Implicit { except } => {
                is_implicit_room(room) && !except.iter().any(|it| it.matches(room))
            }
        }
    }
}

impl fmt::Display for RoomSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Template(template) => template.fmt(f),
            Self::Implicit { except } => {
                let except: Vec<_> = except.iter().map(RoomTemplate::to_string).collect();
                write!(f, "{SEPARATOR}{}", except.join(SEPARATOR))
            }
        }
    }
}

/// Returns whether `room` is a user's, or the empty name that stands for a broadcast.
pub fn is_implicit_room(room: &str) -> bool {
    room.is_empty() || USER_ROOM.matches(room)
}

#[cfg(test)]
mod tests {
    use proptest::{
        collection::vec,
        prelude::{prop_assert, prop_assert_eq, proptest},
    };

    use super::*;

    fn implicit_rooms(channels: &[(&str, DeliveryClass)]) -> Option<RoomSet> {
        let channels = channels.iter().map(|&(room, class)| {
            let channel = Channel {
                rooms: vec![RoomTemplate::parse(room).unwrap()],
                class,
                ..Channel::default()
            };
            (room.to_owned(), channel)
        });
        RoomSet::implicit(&channels.collect(), "/")
    }

    #[test]
    fn implicit_rooms_need_a_recoverable_channel_and_yield_to_other_classes() {
        let typing = ("user:{user}:typing", DeliveryClass::Live);
        assert_eq!(implicit_rooms(&[typing]), None);
        let set = implicit_rooms(&[typing, ("news", DeliveryClass::Recoverable)]).unwrap();
        let rooms = ["", "user:ann", "user:ann:typing", "user:", "news"];
        assert_eq!(
            rooms.map(|it| set.contains(it)),
            [true, true, false, false, false]
        );
    }

    proptest! {
        #[test]
        fn implicit_set_round_trips_and_is_no_template(texts in vec(r"(\{a\})?[a:]{1,3}(\{b\})?", 0..4)) {
            let except = texts.iter().map(|it| RoomTemplate::parse(it).unwrap()).collect();
            let set = RoomSet::Implicit { except };
            prop_assert!(RoomTemplate::parse(&set.to_string()).is_err());
            prop_assert_eq!(RoomSet::parse(&set.to_string()), Some(set));
        }

        #[test]
        fn parsed_text_is_written_back(text in "[{}a:]{0,9}") {
            if let Some(set) = RoomSet::parse(&text) {
                prop_assert_eq!(RoomSet::parse(&set.to_string()), Some(set));
            }
        }
    }
}
