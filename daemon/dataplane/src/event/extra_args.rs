//! PURE: the arguments that one client gets after those of an event.

use std::io::Write;

use super::BROADCAST_ROOM;
use crate::cursor::{Cursor, progress::CatchUpProgress};

/// Encoded arguments, each preceded by a comma. One buffer serves many deliveries.
#[derive(Debug, Default)]
pub(crate) struct ExtraArgs(Vec<u8>);

impl ExtraArgs {
    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Appends the rooms through which an event came, if it came through any that has a name.
    pub(crate) fn push_rooms<'a>(&mut self, rooms: impl IntoIterator<Item = &'a str>) {
        let start = self.0.len();
        let mut separator: &[u8] = br#",{"$rooms":["#;
        for room in rooms.into_iter().filter(|room| *room != BROADCAST_ROOM) {
            self.0.extend_from_slice(separator);
            serde_json::to_writer(&mut self.0, room).expect("writing to a Vec cannot fail");
            separator = b",";
        }
        if self.0.len() > start {
            self.0.extend_from_slice(b"]}");
        }
    }

    /// Adds a number to the object that `push_rooms` has just appended, if it did.
    pub(crate) fn add_mark(&mut self, name: &str, value: u64) {
        if self.0.pop().is_some() {
            write!(self.0, r#","${name}":{value}}}"#).expect("writing to a Vec cannot fail");
        }
    }

    /// Appends an offset, which must be the last argument.
    pub(crate) fn push_offset(&mut self, cursor: &Cursor, progress: CatchUpProgress) {
        // An offset never needs escaping.
        self.0.extend_from_slice(b",\"");
        progress.write_with(cursor, &mut self.0);
        self.0.push(b'"');
    }

    /// Returns the parts that replace the closing bracket of an event's packet.
    pub(super) fn as_suffix(&self) -> [&[u8]; 2] {
        [&self.0, b"]"]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_continue_a_json_array() {
        let mut extra = ExtraArgs::default();
        extra.push_rooms([BROADCAST_ROOM]);
        assert!(extra.is_empty());
        extra.push_rooms(["a", "b\""]);
        extra.push_offset(&Cursor::new(), CatchUpProgress::finished(1));
        assert_eq!(
            extra.as_suffix().concat(),
            br#",{"$rooms":["a","b\""]},"1*B"]"#
        );
    }
}
