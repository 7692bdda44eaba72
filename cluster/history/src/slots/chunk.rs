//! Limits the number and size of the items in one message.

use super::SlotSettings;

/// The remaining capacity of a message, in items and bytes. The first item always fits.
#[derive(Clone, Copy, Debug)]
pub(super) struct ChunkBudget {
    items_left: usize,
    bytes_left: usize,
    is_chunk_empty: bool,
}

impl ChunkBudget {
    /// Returns the budget of an empty message.
    pub(super) fn new(settings: &SlotSettings) -> Self {
        Self {
            items_left: settings.max_chunk_entries,
            bytes_left: settings.max_chunk_bytes,
            is_chunk_empty: true,
        }
    }

    /// Returns a budget that allows at most `count` items.
    pub(super) fn with_max_items(settings: &SlotSettings, count: usize) -> Self {
        Self {
            items_left: settings.max_chunk_entries.min(count),
            ..Self::new(settings)
        }
    }

    /// Charges an item of `size` bytes to the budget. Returns false if it must wait for the next
    /// message.
    pub(super) fn try_add_item(&mut self, size: usize) -> bool {
        let fits = self.is_chunk_empty || (self.items_left > 0 && self.bytes_left >= size);
        if fits {
            self.is_chunk_empty = false;
            self.items_left = self.items_left.saturating_sub(1);
            self.bytes_left = self.bytes_left.saturating_sub(size);
        }
        fits
    }

    /// Returns a budget of at most `bytes`, which even the first item must not exceed.
    pub(super) fn strictly_within(self, bytes: usize) -> Self {
        Self {
            bytes_left: self.bytes_left.min(bytes),
            is_chunk_empty: false,
            ..self
        }
    }

    /// Sets aside `size` bytes for other content.
    pub(super) fn reserve_bytes(&mut self, size: usize) {
        self.bytes_left = self.bytes_left.saturating_sub(size);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn budget_with_limits(items_left: usize, bytes_left: usize) -> ChunkBudget {
        ChunkBudget {
            items_left,
            bytes_left,
            is_chunk_empty: true,
        }
    }

    #[test]
    fn first_item_always_fits() {
        let mut chunk = budget_with_limits(2, 10);
        assert!(chunk.try_add_item(50) && !chunk.try_add_item(1));
    }

    #[test]
    fn item_and_byte_limits_both_apply() {
        let mut few = budget_with_limits(2, 10);
        assert!(few.try_add_item(4) && few.try_add_item(4) && !few.try_add_item(1));
        let mut small = budget_with_limits(9, 10);
        assert!(small.try_add_item(4) && !small.try_add_item(7) && small.try_add_item(6));
    }
}
