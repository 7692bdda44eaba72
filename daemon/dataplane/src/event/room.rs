//! PURE: validation of room names, for both joins and emits.

use std::{fmt, ops::Deref, sync::Arc};

/// Maximum length of a room name. Fits any name that channels build from a user id and a client's
/// values.
pub const MAX_ROOM_NAME_BYTES: usize = 1024;

/// The log key of a recoverable room must fit both room name and namespace.
const _: () = assert!(MAX_ROOM_NAME_BYTES <= tidings_history::slots::MAX_ROOM_KEY_BYTES / 2);

/// A valid room name: 1 to `MAX_ROOM_NAME_BYTES` bytes of UTF-8. Names are compared exactly,
/// without case folding, trimming or Unicode normalization.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RoomName(Arc<str>);

/// Error for a room name that is empty or too long.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a room name must be 1 to {MAX_ROOM_NAME_BYTES} bytes long, but got {0:?}")]
pub struct InvalidRoomName(
    /// The first 64 characters of the name.
    pub String,
);

impl RoomName {
    /// Validates and wraps a name.
    pub fn new(name: impl Into<Arc<str>> + AsRef<str>) -> Result<Self, InvalidRoomName> {
        Self::validate(name.as_ref())?;
        Ok(Self(name.into()))
    }

    /// Validates a name without wrapping it.
    pub fn validate(name: &str) -> Result<(), InvalidRoomName> {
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
