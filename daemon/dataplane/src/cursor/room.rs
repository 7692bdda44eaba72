//! PURE: a room's key in the log: namespace, NUL, room name. Only the room name determines the
//! slot.

use bytes::{BufMut, Bytes, BytesMut};
use tidings_history::slots::Room;

/// Builds the log key of a room.
pub fn room_log_key(namespace: &str, room: &str) -> Room {
    let mut key = BytesMut::with_capacity(namespace.len() + 1 + room.len());
    key.put_slice(namespace.as_bytes());
    key.put_u8(0);
    key.put_slice(room.as_bytes());
    key.freeze()
}

/// Splits a [`room_log_key`] into namespace and room name.
pub fn split_room_log_key(key: &Bytes) -> Option<(&str, &str)> {
    std::str::from_utf8(key).ok()?.split_once('\0')
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{prop_assert_eq, proptest};

    use super::*;

    proptest! {
        #[test]
        fn key_round_trips(namespace in "/[a-z]{0,9}", room in "\\PC{0,9}") {
            let key = room_log_key(&namespace, &room);
            prop_assert_eq!(split_room_log_key(&key), Some((&*namespace, &*room)));
        }

        #[test]
        fn parse_never_panics(bytes: Vec<u8>) {
            let _ = split_room_log_key(&bytes.into());
        }
    }
}
