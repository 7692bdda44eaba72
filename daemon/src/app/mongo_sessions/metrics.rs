//! What was asked of an application's logins and what ended, counted; and how ends are noticed.

use std::sync::atomic::AtomicU64;

/// How ends of sessions are noticed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum WatchMode {
    /// Not yet, or MongoDB cannot be reached: open connections go on, and are looked at afterwards.
    #[default]
    Waiting,
    /// MongoDB tells of changes.
    ChangeStream,
    /// It cannot; sessions of connected clients are looked at again and again.
    Polling {
        /// Why there is no change stream.
        reason: String,
        /// How many sessions the last round looked at.
        sessions: usize,
        /// How long it took, milliseconds.
        took_ms: u64,
    },
}

/// Counts since the start.
#[derive(Default)]
pub(crate) struct Metrics {
    /// Logins that were known.
    pub(crate) cache_hits: AtomicU64,
    /// Reads of a session from MongoDB.
    pub(crate) reads: AtomicU64,
    /// Logins that were known, but not as fresh as wished, while MongoDB could not be read.
    pub(crate) stale_hits: AtomicU64,
    /// Questions that could not be answered.
    pub(crate) unavailable: AtomicU64,
    /// Documents that could not be read.
    pub(crate) malformed: AtomicU64,
    /// Sessions that were seen to end.
    pub(crate) ended: AtomicU64,
    /// Change streams that were opened.
    pub(crate) streams_opened: AtomicU64,
    /// Rounds in which the sessions of all connected clients were looked at.
    pub(crate) full_scans: AtomicU64,
}
