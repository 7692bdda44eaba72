//! The size limit of one message.

use super::SlotSettings;

/// What is left of a message: some entries or the like, and their bytes. The first always fits.
#[derive(Clone, Copy, Debug)]
pub(super) struct ChunkBudget {
    items_left: usize,
    bytes_left: usize,
    is_empty: bool,
}

impl ChunkBudget {
    /// An empty message.
    pub(super) fn new(settings: &SlotSettings) -> Self {
        Self {
            items_left: settings.max_chunk_entries,
            bytes_left: settings.max_chunk_bytes,
            is_empty: true,
        }
    }

    /// One that at most so many may go into.
    pub(super) fn with_max_items(settings: &SlotSettings, count: usize) -> Self {
        Self {
            items_left: settings.max_chunk_entries.min(count),
            ..Self::new(settings)
        }
    }

    /// Takes one that is so large, unless it must wait for the next message.
    pub(super) fn try_add(&mut self, size: usize) -> bool {
        let fits = self.is_empty || (self.items_left > 0 && self.bytes_left >= size);
        if fits {
            self.is_empty = false;
            self.items_left = self.items_left.saturating_sub(1);
            self.bytes_left = self.bytes_left.saturating_sub(size);
        }
        fits
    }

    /// Leaves less for others.
    pub(super) fn reserve(&mut self, size: usize) {
        self.bytes_left = self.bytes_left.saturating_sub(size);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn budget(items_left: usize, bytes_left: usize) -> ChunkBudget {
        ChunkBudget {
            items_left,
            bytes_left,
            is_empty: true,
        }
    }

    #[test]
    fn first_item_always_fits() {
        let mut chunk = budget(2, 10);
        assert!(chunk.try_add(50) && !chunk.try_add(1));
    }

    #[test]
    fn item_and_byte_limits_both_apply() {
        let mut few = budget(2, 10);
        assert!(few.try_add(4) && few.try_add(4) && !few.try_add(1));
        let mut small = budget(9, 10);
        assert!(small.try_add(4) && !small.try_add(7) && small.try_add(6));
    }
}
