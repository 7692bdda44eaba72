//! PURE: the members of an emit's rooms that do not get it.

use std::sync::{Arc, LazyLock};

/// The room of sockets whose server forwards live events to them itself.
pub(crate) const SERVER_DELIVERY_ROOM: &str = "\u{1}\u{1}server-delivery";

/// The rooms whose members an emit skips.
#[derive(Clone, Debug, Default)]
pub(crate) struct ExcludedRooms {
    /// Rooms whose members must not get the event.
    pub(crate) except: Vec<Arc<str>>,
    /// Rooms whose members get the event from another part of the emit.
    pub(crate) served: Vec<Arc<str>>,
    /// A room whose members alone may get the event. Only for a live emit that stays on this node.
    pub(crate) required: Option<Arc<str>>,
}

/// The exclusions of one part of an emit. Each part skips the rooms of the parts before it, so they
/// share their lists, and differ in how many of the served rooms apply.
#[derive(Clone, Debug, Default)]
pub(crate) struct Exclusions {
    /// `None` instead of empty lists, which saves an allocation.
    rooms: Option<Arc<ExcludedRooms>>,
    served_count: u32,
    /// Whether the members of `SERVER_DELIVERY_ROOM` are left to their server.
    pub(crate) skips_server_delivery: bool,
}

impl Exclusions {
    /// Returns the rooms whose members must not get the event.
    pub(crate) fn except(&self) -> &[Arc<str>] {
        self.rooms.as_ref().map_or(&[], |it| &it.except)
    }

    /// Returns the rooms whose members get the event from an earlier part.
    pub(crate) fn served(&self) -> &[Arc<str>] {
        self.rooms
            .as_ref()
            .map_or(&[], |it| &it.served[..self.served_count as usize])
    }

    /// Returns the room that a recipient must also be in.
    pub(crate) fn required(&self) -> Option<&Arc<str>> {
        self.rooms.as_ref()?.required.as_ref()
    }

    /// Iterates over the rooms whose members are skipped even if they want a copy from each room.
    pub(crate) fn unconditional(&self) -> impl Iterator<Item = &Arc<str>> {
        self.except().iter().chain(self.server_delivery_room())
    }

    /// Iterates over all rooms, in the order in which linked servers get them.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<str>> {
        self.except()
            .iter()
            .chain(self.served())
            .chain(self.server_delivery_room())
    }

    pub(crate) fn is_empty(&self) -> bool {
        let skips_nobody = |it: &Arc<ExcludedRooms>| it.except.is_empty() && it.required.is_none();
        self.rooms.as_ref().is_none_or(skips_nobody)
            && self.served_count == 0
            && !self.skips_server_delivery
    }

    /// Returns whether a socket gets the emit. `is_served_by` tells whether another room gives it
    /// the same emit.
    pub(crate) fn allow(
        &self,
        is_member: impl Fn(&str) -> bool,
        is_served_by: impl Fn(&str) -> bool,
    ) -> bool {
        !self.unconditional().any(|room| is_member(room))
            && !self.served().iter().any(|room| is_served_by(room))
            && self.required().is_none_or(|room| is_member(room))
    }

    /// Returns the exclusions of the part that follows `served_count` of the emit's rooms.
    pub(crate) fn for_part(&self, served_count: usize) -> Self {
        let max_count = self.rooms.as_ref().map_or(0, |it| it.served.len());
        Self {
            served_count: served_count.min(max_count) as u32,
            ..self.clone()
        }
    }

    /// Returns the exclusions of the emit's last part, which include those of the others.
    pub(crate) fn for_last_part(&self) -> Self {
        self.for_part(usize::MAX)
    }

    /// Returns a copy that also skips the served rooms `more`.
    pub(crate) fn with_served(&self, mut more: Vec<Arc<str>>) -> Self {
        if more.is_empty() {
            return self.clone();
        }
        more.splice(..0, self.served().iter().cloned());
        let rooms = ExcludedRooms {
            except: self.except().to_vec(),
            served: more,
            required: self.required().cloned(),
        };
        Self {
            skips_server_delivery: self.skips_server_delivery,
            ..rooms.into()
        }
    }

    fn server_delivery_room(&self) -> Option<&Arc<str>> {
        static ROOM: LazyLock<Arc<str>> = LazyLock::new(|| SERVER_DELIVERY_ROOM.into());
        self.skips_server_delivery.then(|| &*ROOM)
    }
}

impl From<ExcludedRooms> for Exclusions {
    fn from(rooms: ExcludedRooms) -> Self {
        let is_empty =
            rooms.except.is_empty() && rooms.served.is_empty() && rooms.required.is_none();
        Self {
            served_count: rooms.served.len() as u32,
            rooms: (!is_empty).then(|| Arc::new(rooms)),
            skips_server_delivery: false,
        }
    }
}

impl PartialEq for Exclusions {
    fn eq(&self, other: &Self) -> bool {
        self.unconditional().eq(other.unconditional()) && self.served() == other.served()
    }
}

impl ExcludedRooms {
    /// Returns an emitter's `except`, without duplicates.
    pub(crate) fn from_except(rooms: &[String]) -> Self {
        let except = match rooms {
            [] => Vec::new(),
            rooms => super::unique_rooms_or_broadcast(rooms),
        };
        Self {
            except,
            ..Self::default()
        }
    }
}

#[cfg(test)]
impl Exclusions {
    pub(crate) fn for_test(except: &[&str]) -> Self {
        let except = except.iter().map(|room| Arc::from(*room)).collect();
        ExcludedRooms {
            except,
            ..ExcludedRooms::default()
        }
        .into()
    }
}
