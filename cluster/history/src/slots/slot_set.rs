//! A set of slots that never allocates.

use super::SlotNo;

/// A bit for each slot. Iterating removes the slots in ascending order.
#[derive(Clone, Debug, Default)]
pub(super) struct SlotSet([u64; 4]);

impl SlotSet {
    pub(super) fn insert(&mut self, slot: SlotNo) {
        self.0[usize::from(slot / 64)] |= 1 << (slot % 64);
    }

    pub(super) fn contains(&self, slot: SlotNo) -> bool {
        self.0[usize::from(slot / 64)] & (1 << (slot % 64)) != 0
    }
}

impl Iterator for SlotSet {
    type Item = SlotNo;

    fn next(&mut self) -> Option<SlotNo> {
        let (index, word) = (0..).zip(&mut self.0).find(|(_, word)| **word != 0)?;
        let bit = word.trailing_zeros() as SlotNo;
        *word &= *word - 1;
        Some(index * 64 + bit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_come_out_once_and_in_order() {
        let mut set = SlotSet::default();
        for slot in [255, 64, 0, 63, 64] {
            set.insert(slot);
        }
        assert_eq!(set.collect::<Vec<_>>(), [0, 63, 64, 255]);
    }
}
