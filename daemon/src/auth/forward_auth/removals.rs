//! Orders the application's answers and the backend's removals, to tell which answers are outdated.

use std::{
    hash::{BuildHasher, RandomState},
    sync::atomic::{AtomicU64, Ordering::SeqCst},
};

/// Number of entries that all users share. A collision only costs a needless request.
const TABLE_SIZE: usize = 1 << 15;

/// The subject of a removal.
#[derive(Clone, Copy, Hash)]
pub(crate) enum Removed<'a> {
    /// A user, who has lost rooms or connections.
    User(&'a str),
    /// Users whom the removal does not name. Their sockets may be on other nodes.
    Anyone,
}

/// Numbers requests and removals in one sequence, and keeps the last removal of each subject.
pub(crate) struct RemovalClock {
    last_number: AtomicU64,
    last_removals: Box<[AtomicU64]>,
    hasher: RandomState,
}

impl RemovalClock {
    pub(super) fn new() -> Self {
        Self {
            last_number: AtomicU64::new(0),
            last_removals: (0..TABLE_SIZE).map(|_| AtomicU64::new(0)).collect(),
            hasher: RandomState::new(),
        }
    }

    /// Returns a number above all earlier ones.
    pub(crate) fn next_number(&self) -> u64 {
        self.last_number.fetch_add(1, SeqCst) + 1
    }

    pub(crate) fn record(&self, subject: Removed<'_>) {
        self.entry(subject).fetch_max(self.next_number(), SeqCst);
    }

    /// Returns at least the number of the subject's last removal.
    pub(crate) fn last_removal(&self, subject: Removed<'_>) -> u64 {
        self.entry(subject).load(SeqCst)
    }

    fn entry(&self, subject: Removed<'_>) -> &AtomicU64 {
        &self.last_removals[self.hasher.hash_one(subject) as usize % TABLE_SIZE]
    }
}
