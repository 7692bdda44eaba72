//! Counts clients' attempts to recover, by outcome and reason.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// How an attempt to recover ended. `docs/operations.md` explains each case.
#[derive(Clone, Copy, Debug)]
pub(super) enum AttemptResult {
    Recovered,
    NoRecord,
    OtherUser,
    Removed,
    ClassChanged,
    InvalidOffset,
    HistoryIncomplete,
    ReplayTooLarge,
    StorageFailed,
    Unavailable,
    MemoryShort,
}

/// The outcome and reason labels of each result.
const LABELS: [(AttemptResult, [&str; 2]); 11] = [
    (AttemptResult::Recovered, ["recovered", "none"]),
    (AttemptResult::NoRecord, ["failed", "no_record"]),
    (AttemptResult::OtherUser, ["failed", "other_user"]),
    (AttemptResult::Removed, ["failed", "removed"]),
    (AttemptResult::ClassChanged, ["failed", "class_changed"]),
    (AttemptResult::InvalidOffset, ["failed", "invalid_offset"]),
    (
        AttemptResult::HistoryIncomplete,
        ["failed", "history_incomplete"],
    ),
    (AttemptResult::ReplayTooLarge, ["failed", "memory"]),
    (AttemptResult::StorageFailed, ["failed", "storage"]),
    (AttemptResult::Unavailable, ["deferred", "unavailable"]),
    (AttemptResult::MemoryShort, ["deferred", "memory"]),
];

/// The number of attempts with each result.
#[derive(Debug, Default)]
pub struct RecoveryMetrics([AtomicU64; LABELS.len()]);

impl RecoveryMetrics {
    pub(super) fn record(&self, result: AttemptResult) {
        self.0[result as usize].fetch_add(1, Relaxed);
    }

    /// Returns each outcome and reason with its count.
    pub fn samples(&self) -> impl IntoIterator<Item = ([&'static str; 2], f64)> {
        LABELS.map(|(result, labels)| (labels, self.0[result as usize].load(Relaxed) as f64))
    }
}
