//! Rows that were written since a backup began. Held by the storage thread, which alone writes.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use crate::embedded::tables::TableName;

/// Rows that may be noted at once. They are taken far faster than rows are written; beyond it
/// something is wrong with whoever takes the backup, and it fails.
const MAX_TRACKED_ROWS: usize = 1 << 20;

/// A table and a key in it.
pub(crate) type RowKey = (TableName, Vec<u8>);

/// The rows, while there is a backup.
#[derive(Default)]
pub(crate) struct ChangedRows(RefCell<Option<Tracker>>);

struct Tracker {
    keys: BTreeSet<RowKey>,
    /// Gone with whoever takes the backup.
    guard: Weak<()>,
    has_overflowed: bool,
}

impl ChangedRows {
    /// Begins to note, unless somebody else has a backup taken.
    pub(crate) fn begin(&self, guard: &Arc<()>) -> bool {
        let mut tracker = self.0.borrow_mut();
        if tracker.as_ref().is_some_and(Tracker::is_active) {
            return false;
        }
        *tracker = Some(Tracker {
            keys: BTreeSet::new(),
            guard: Arc::downgrade(guard),
            has_overflowed: false,
        });
        true
    }

    /// Whether rows must be noted now.
    pub(crate) fn is_tracking(&self) -> bool {
        let mut tracker = self.0.borrow_mut();
        if tracker.as_ref().is_some_and(|tracker| !tracker.is_active()) {
            *tracker = None;
        }
        tracker.is_some()
    }

    /// A row is being written.
    pub(crate) fn record(&self, table: TableName, key: &[u8]) {
        if !self.is_tracking() {
            return;
        }
        if let Some(tracker) = self.0.borrow_mut().as_mut() {
            if tracker.keys.len() < MAX_TRACKED_ROWS {
                tracker.keys.insert((table, key.to_vec()));
            } else {
                tracker.has_overflowed = true;
            }
        }
    }

    /// Takes some rows that were written, and says whether these are all. Nothing if not all rows
    /// could be noted.
    pub(crate) fn take(&self, limit: usize) -> Option<(Vec<RowKey>, bool)> {
        let mut tracker = self.0.borrow_mut();
        let tracker = tracker.as_mut().filter(|tracker| !tracker.has_overflowed)?;
        let mut taken = Vec::new();
        while taken.len() < limit
            && let Some(key) = tracker.keys.pop_first()
        {
            taken.push(key);
        }
        Some((taken, tracker.keys.is_empty()))
    }

    /// The backup has all.
    pub(crate) fn end(&self) {
        *self.0.borrow_mut() = None;
    }
}

impl Tracker {
    fn is_active(&self) -> bool {
        self.guard.strong_count() > 0
    }
}
