//! PURE: a list of similar cursors, each stored as its difference from the one before.

use serde::{Deserialize, Serialize};

use super::{Cursor, slot::SlotNo};

/// Cursors without their record positions, each with a key.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct CursorChain(Box<[Difference]>);

/// A cursor's key, its changed positions, and the slots that it lacks.
type Difference = (u64, Cursor, Vec<SlotNo>);

impl CursorChain {
    pub(crate) fn new(cursors: &[(u64, Cursor)]) -> Self {
        let mut previous = &Cursor::new();
        let differences = cursors.iter().map(|(key, cursor)| {
            let before = std::mem::replace(&mut previous, cursor);
            let changed = cursor
                .iter()
                .filter(|(slot, at)| before.slot_position(*slot) != Some(*at));
            let dropped = before
                .iter()
                .map(|(slot, _)| slot)
                .filter(|slot| cursor.slot_position(*slot).is_none());
            (*key, changed.collect(), dropped.collect())
        });
        Self(differences.collect())
    }

    /// Returns the cursors that were passed to `new`.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, Cursor)> {
        self.0
            .iter()
            .scan(Cursor::new(), |cursor, (key, changed, dropped)| {
                let kept = cursor.iter().filter(|(slot, _)| !dropped.contains(slot));
                *cursor = kept.chain(changed.iter()).collect();
                Some((*key, cursor.clone()))
            })
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::proptest};

    use super::*;
    use crate::cursor::slot::Position;

    fn cursor(entries: Vec<(SlotNo, u64)>) -> Cursor {
        let at = |seq| Position {
            seq,
            ..Position::default()
        };
        entries
            .into_iter()
            .map(|(slot, seq)| (slot, at(seq)))
            .collect()
    }

    proptest! {
        #[test]
        fn cursors_round_trip(lists in vec(vec((0..6_u8, 0..3_u64), 0..8), 0..5)) {
            let cursors: Vec<_> = (0..).zip(lists.into_iter().map(cursor)).collect();
            assert!(CursorChain::new(&cursors).iter().eq(cursors));
        }
    }
}
