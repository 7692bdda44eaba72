//! PURE: the one check of whether a member of an emit's rooms gets it, be it live, as a last value
//! or in a replay.

use crate::event::split_exclusions;

/// The rooms whose members an emit skips.
pub(crate) struct Exclusions<'a, T> {
    /// The emitter's `except`.
    pub(crate) except: &'a [T],
    /// The emit's other rooms, whose members get it there.
    pub(crate) other_rooms: &'a [T],
}

impl<'a, T: AsRef<str>> Exclusions<'a, T> {
    pub(crate) fn new(excluded_rooms: &'a [T]) -> Self {
        let (except, other_rooms) = split_exclusions(excluded_rooms);
        Self {
            except,
            other_rooms,
        }
    }

    /// Returns whether a socket gets the emit. `is_served_by` tells whether another room gives it
    /// the same emit.
    pub(crate) fn allow(
        &self,
        is_member: impl Fn(&str) -> bool,
        is_served_by: impl Fn(&str) -> bool,
    ) -> bool {
        !self.except.iter().any(|room| is_member(room.as_ref()))
            && !self
                .other_rooms
                .iter()
                .any(|room| is_served_by(room.as_ref()))
    }
}
