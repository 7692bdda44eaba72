//! PURE: the name of a room, for all who join rooms and all who emit to them.

use std::{fmt, ops::Deref, sync::Arc};

/// The longest name of a room, in bytes: what channels make of a user's id and a client's values fits.
pub const MAX_ROOM_NAME_BYTES: usize = 1024;

/// A recoverable room is kept under its name and its namespace's.
const _: () = assert!(MAX_ROOM_NAME_BYTES <= tidings_history::slots::MAX_NAME_BYTES / 2);

/// The name of a room that clients can be in and events can be sent to: 1 to [`MAX_ROOM`] bytes of any
/// text. Two names are one room if all their characters are the same: case, spaces at the ends and the
/// way in which an accent is written count.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RoomName(Arc<str>);

/// A text that is no room's name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a room's name has 1 to {MAX_ROOM_NAME_BYTES} bytes, {0:?} has not")]
pub struct InvalidRoomName(
    /// Its beginning.
    pub String,
);

impl RoomName {
    /// Takes a text for a name, if it can be one.
    pub fn new(name: impl Into<Arc<str>> + AsRef<str>) -> Result<Self, InvalidRoomName> {
        Self::check(name.as_ref())?;
        Ok(Self(name.into()))
    }

    /// Whether a text can be a name.
    pub fn check(name: &str) -> Result<(), InvalidRoomName> {
        match (1..=MAX_ROOM_NAME_BYTES).contains(&name.len()) {
            true => Ok(()),
            false => Err(InvalidRoomName(name.chars().take(64).collect())),
        }
    }
}

impl Deref for RoomName {
    type Target = Arc<str>;

    fn deref(&self) -> &Arc<str> {
        &self.0
    }
}

impl fmt::Display for RoomName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_any_nonempty_string_within_the_limit() {
        for name in [
            "a",
            " ",
            "\n",
            "a:b/c#",
            "é",
            "e\u{301}",
            &"x".repeat(MAX_ROOM_NAME_BYTES),
        ] {
            assert_eq!(&**RoomName::new(name).unwrap(), name);
        }
        assert_eq!(RoomName::new(""), Err(InvalidRoomName(String::new())));
        let long = "é".repeat(MAX_ROOM_NAME_BYTES / 2 + 1);
        let refused = RoomName::new(long).unwrap_err();
        assert_eq!(refused, InvalidRoomName("é".repeat(64)));
    }
}
