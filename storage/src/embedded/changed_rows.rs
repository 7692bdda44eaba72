//! Tracks the rows written since a backup began. Owned by the storage thread, the only writer.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use crate::embedded::tables::TableName;

/// Maximum number of tracked rows. A backup normally drains them far faster than they are written;
/// beyond this limit it fails.
const MAX_TRACKED_ROWS: usize = 1 << 20;

/// A table and a key in it.
pub(crate) type RowKey = (TableName, Vec<u8>);

/// The set of changed rows, while a backup is in progress.
#[derive(Default)]
pub(crate) struct ChangedRowTracker(RefCell<Option<TrackingState>>);

struct TrackingState {
    changed_keys: BTreeSet<RowKey>,
    /// Weak reference to the backup's guard, which shows when the backup has been dropped.
    backup_guard: Weak<()>,
    has_overflowed: bool,
}

impl ChangedRowTracker {
    /// Starts tracking. Returns `false` if another backup is in progress.
    pub(crate) fn start_tracking(&self, guard: &Arc<()>) -> bool {
        let mut tracker = self.0.borrow_mut();
        if tracker.as_ref().is_some_and(TrackingState::is_active) {
            return false;
        }
        *tracker = Some(TrackingState {
            changed_keys: BTreeSet::new(),
            backup_guard: Arc::downgrade(guard),
            has_overflowed: false,
        });
        true
    }

    /// Returns whether a backup is in progress, and discards the state of a dropped one.
    pub(crate) fn is_tracking(&self) -> bool {
        let mut tracker = self.0.borrow_mut();
        if tracker.as_ref().is_some_and(|tracker| !tracker.is_active()) {
            *tracker = None;
        }
        tracker.is_some()
    }

    /// Records a write to a row, if a backup is in progress.
    pub(crate) fn record_write(&self, table: TableName, key: &[u8]) {
        if !self.is_tracking() {
            return;
        }
        if let Some(tracker) = self.0.borrow_mut().as_mut() {
            if tracker.changed_keys.len() < MAX_TRACKED_ROWS {
                tracker.changed_keys.insert((table, key.to_vec()));
            } else {
                tracker.has_overflowed = true;
            }
        }
    }

    /// Takes up to `limit` changed rows, and returns whether they were the last. Returns `None` if
    /// the tracker overflowed.
    pub(crate) fn take_batch(&self, limit: usize) -> Option<(Vec<RowKey>, bool)> {
        let mut tracker = self.0.borrow_mut();
        let tracker = tracker.as_mut().filter(|tracker| !tracker.has_overflowed)?;
        let mut taken = Vec::new();
        while taken.len() < limit
            && let Some(key) = tracker.changed_keys.pop_first()
        {
            taken.push(key);
        }
        Some((taken, tracker.changed_keys.is_empty()))
    }

    /// Stops tracking.
    pub(crate) fn stop_tracking(&self) {
        *self.0.borrow_mut() = None;
    }
}

impl TrackingState {
    fn is_active(&self) -> bool {
        self.backup_guard.strong_count() > 0
    }
}
