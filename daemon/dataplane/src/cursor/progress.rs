//! PURE: the end of an offset that says how far a socket has got in catching up on rooms.
//!
//! A room's earlier events lie behind the cursor if another room shares its slot, so the cursor cannot
//! track them. Instead, a socket numbers its catch-ups and replays them in that order:
//!
//! ```text
//! offset   = cursor [ "*" number [ ( "~" / "!" ) cursor ] ]
//! ```
//!
//! The second cursor is the location of a replayed event: after `!` for the room's last one, and after
//! `~` for the others.

use super::{
    Cursor, CursorError, CursorFormat, encode_to_string, parse_base64url_number,
    push_base64url_number,
    slot::{LogOffset, Position, SlotNo},
};

const PREFIX: char = '*';
const UNFINISHED_PREFIX: char = '~';
const FINISHED_PREFIX: char = '!';

/// The catch-ups that a client has received.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CatchUpProgress {
    /// Number of the latest catch-up that has begun; 0 if none has. All earlier ones are finished.
    pub number: u64,
    /// The replayed event that this offset came with, and whether it was the catch-up's last.
    pub event: Option<(LogOffset, bool)>,
}

/// An offset as clients get it with an event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientOffset {
    /// The positions of the events since the socket joined its rooms.
    pub cursor: Cursor,
    /// The position among the events from before that.
    pub progress: CatchUpProgress,
}

impl CatchUpProgress {
    /// Returns the progress after the catch-up `number`.
    pub fn finished(number: u64) -> Self {
        Self {
            number,
            event: None,
        }
    }

    fn encode_with(self, cursor: &Cursor, format: CursorFormat) -> String {
        encode_to_string(|text| self.write_with(cursor, format, text))
    }

    /// Appends the offset that consists of `cursor` and this progress.
    pub(crate) fn write_with(self, cursor: &Cursor, format: CursorFormat, text: &mut Vec<u8>) {
        cursor.write_to(format, text);
        if self.number > 0 {
            text.push(PREFIX as u8);
            push_base64url_number(self.number, text);
            if let Some((offset, is_last)) = self.event {
                let prefix = if is_last {
                    FINISHED_PREFIX
                } else {
                    UNFINISHED_PREFIX
                };
                text.push(prefix as u8);
                offset.write_to(text);
            }
        }
    }
}

impl ClientOffset {
    /// Decodes an offset from an event, from an emit's response or from a room's history.
    pub fn decode(text: &str) -> Result<Self, CursorError> {
        let Some((cursor, progress)) = text.split_once(PREFIX) else {
            return Ok(Self {
                cursor: Cursor::decode(text)?,
                ..Self::default()
            });
        };
        let (number, event) = match progress.split_once([UNFINISHED_PREFIX, FINISHED_PREFIX]) {
            Some((number, event)) => (
                number,
                Some((
                    LogOffset::decode(event)?,
                    progress.contains(FINISHED_PREFIX),
                )),
            ),
            None => (progress, None),
        };
        let number = parse_base64url_number(number).ok_or(CursorError::Malformed)?;
        let (cursor, progress) = (Cursor::decode(cursor)?, CatchUpProgress { number, event });
        let is_canonical = progress.encode_with(&cursor, CursorFormat::of(text)) == text;
        is_canonical
            .then_some(Self { cursor, progress })
            .ok_or(CursorError::Malformed)
    }

    /// Returns the position of the event that this offset came with, or else of the latest one in `slot`.
    pub fn position_in(&self, slot: SlotNo) -> Option<Position> {
        match self.progress.event {
            Some((offset, _)) if offset.slot == slot => Some(offset.position),
            _ => self.cursor.slot_position(slot),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn offsets_round_trip(number in 1..u64::MAX, slot: u8, seq: u64, is_last: Option<bool>) {
            let offset = LogOffset { slot, position: Position { seq, ..Position::default() } };
            let progress = CatchUpProgress { number, event: is_last.map(|it| (offset, it)) };
            let two_slots = Cursor::from_iter([slot, !slot].map(|it| (it, offset.position)));
            for (cursor, format) in [
                (Cursor::new(), CursorFormat::Compact),
                (Cursor::from_offset(offset), CursorFormat::Compact),
                (two_slots.clone(), CursorFormat::Compact),
                (two_slots, CursorFormat::Plain),
            ] {
                let decoded = ClientOffset::decode(&progress.encode_with(&cursor, format));
                prop_assert_eq!(decoded, Ok(ClientOffset { cursor, progress }));
            }
        }

        #[test]
        fn only_canonical_offsets_are_accepted(text in "1(AAB.B.B)?[*][AB]{0,2}[~!*é]?(1AAB.B.B)?[!.B]{0,2}") {
            if let Ok(offset) = ClientOffset::decode(&text) {
                prop_assert_eq!(offset.progress.encode_with(&offset.cursor, CursorFormat::Plain), text);
            }
        }
    }
}
