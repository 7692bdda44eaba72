//! PURE: the entries that a socket was spared, because they exclude it or repeat an emit (rule *skip*).
//!
//! The socket's cursor passes them, but the client learns that only with its next event. Until then,
//! the record notes that the client's cursor stands for the socket's.

use serde::{Deserialize, Serialize};

use crate::cursor::{Cursor, chain::CursorChain, slot::LogOffset};

/// Number of notes in a record. The older ones serve a client whose last events were lost in transit.
const MAX_NOTES: usize = 4;

/// Number of skips in a row after which the record is written at once, well before a room of the
/// default size trims the first.
const MAX_UNSAVED_SKIPS: u32 = 128;

/// A record's view of its socket's cursor.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedCursor {
    /// The socket's cursor at the time of the write.
    at_write: Cursor,
    /// The fingerprint of a cursor that the client was sent, and the cursor that it stands for. Oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    notes: Vec<(u64, Cursor)>,
}

/// The skips of a connected socket.
#[derive(Debug, Default)]
pub(crate) struct SkipLog {
    notes: CursorChain,
    /// The fingerprint of the cursor in the client's last event, if the socket's has moved since.
    last_sent: Option<u64>,
    unsaved_count: u32,
    /// Whether a sweep has found the unsaved skips before.
    was_swept: bool,
    /// Whether the socket is in its shard's list for the sweep.
    pub(crate) is_listed: bool,
}

impl SavedCursor {
    /// Returns the notes, followed by the cursor at the write.
    pub(super) fn into_chain(mut self) -> CursorChain {
        self.notes.push((0, self.at_write));
        CursorChain::new(&self.notes)
    }

    /// Reverses `into_chain`. Returns `None` if the chain is empty or too long.
    pub(super) fn from_chain(chain: &CursorChain) -> Option<Self> {
        let mut notes: Vec<_> = chain.iter().take(MAX_NOTES + 2).collect();
        let (_, at_write) = notes.pop()?;
        (notes.len() <= MAX_NOTES).then_some(Self { at_write, notes })
    }

    /// Returns the cursor up to which a client that presents `presented` has all its events.
    pub(super) fn resolve(&self, presented: Cursor) -> Cursor {
        let fingerprint = presented.fingerprint();
        self.notes
            .iter()
            .find(|(sent, _)| *sent == fingerprint)
            .map_or(presented, |(_, cursor)| cursor.clone())
    }

    /// Returns whether an entry had reached the socket when the record was written.
    pub(super) fn had_passed(&self, offset: LogOffset) -> bool {
        self.at_write.slot_position(offset.slot) >= Some(offset.position)
    }
}

impl SkipLog {
    pub(crate) fn restore(saved: &SavedCursor) -> Self {
        Self {
            notes: CursorChain::new(&saved.notes),
            ..Self::default()
        }
    }

    /// Records that the socket's cursor is about to move on from `cursor`, past `count` skipped entries.
    pub(super) fn record_skips(&mut self, cursor: &Cursor, count: u32) {
        self.last_sent.get_or_insert_with(|| cursor.fingerprint());
        self.unsaved_count = self.unsaved_count.saturating_add(count);
    }

    /// Records that an event carries the socket's cursor.
    pub(super) fn on_cursor_sent(&mut self) {
        (self.last_sent, self.unsaved_count, self.was_swept) = (None, 0, false);
    }

    /// Records an event that the cursor does not cover. No cursor proves that the client has it, so the
    /// notes up to the next event must match none.
    pub(crate) fn on_uncovered_event(&mut self) {
        self.last_sent = Some(0);
    }

    pub(crate) fn has_unsaved(&self) -> bool {
        self.unsaved_count > 0
    }

    pub(crate) fn is_full(&self) -> bool {
        self.unsaved_count >= MAX_UNSAVED_SKIPS
    }

    /// Returns whether no event has followed the unsaved skips since the previous call.
    pub(crate) fn sweep(&mut self) -> bool {
        std::mem::replace(&mut self.was_swept, true)
    }

    /// Returns the state to write, given the socket's cursor.
    pub(super) fn save(&mut self, cursor: &Cursor) -> SavedCursor {
        let at_write: Cursor = cursor.iter().collect();
        let mut notes: Vec<_> = self.notes.iter().collect();
        if let Some(sent) = self.last_sent.filter(|it| *it != cursor.fingerprint()) {
            notes.retain(|note| note.0 != sent);
            notes.drain(..notes.len().saturating_sub(MAX_NOTES - 1));
            notes.push((sent, at_write.clone()));
            self.notes = CursorChain::new(&notes);
        }
        (self.unsaved_count, self.was_swept) = (0, false);
        SavedCursor { at_write, notes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cursor::slot::Position;

    fn cursor(seqs: [u64; 2]) -> Cursor {
        (0..)
            .zip(seqs.map(|seq| Position {
                seq,
                ..Position::default()
            }))
            .collect()
    }

    #[test]
    fn note_applies_only_to_a_client_with_the_event_before_it() {
        let mut log = SkipLog::default();
        log.record_skips(&cursor([2, 1]), 1);
        log.save(&cursor([2, 2]));
        log.record_skips(&cursor([2, 2]), 1);
        log.save(&cursor([2, 3]));
        log.on_cursor_sent();
        log.record_skips(&cursor([3, 3]), 1);
        let json = serde_json::to_string(&log.save(&cursor([3, 4]))).unwrap();
        let saved: SavedCursor = serde_json::from_str(&json).unwrap();
        for (presented, resolved) in [
            ([1, 1], [1, 1]),
            ([2, 1], [2, 3]),
            ([3, 3], [3, 4]),
            ([4, 4], [4, 4]),
        ] {
            assert_eq!(saved.resolve(cursor(presented)), cursor(resolved));
        }
    }

    #[test]
    fn skips_that_an_event_follows_need_no_write() {
        let mut log = SkipLog::default();
        for seq in 0..1000 {
            log.on_cursor_sent();
            log.record_skips(&cursor([seq, 0]), 1);
            assert!(!log.is_full() && !log.sweep());
        }
        assert!(log.sweep());
    }
}
